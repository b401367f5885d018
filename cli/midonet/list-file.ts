/** The reading of a list's file, for `midonet policy` and `midonet run`. */
import { createReadStream } from 'node:fs'
import { decodeText } from '../../text/decode.ts'
import { readFailure } from '../../text/error.ts'
import { EntryError } from '../../topology/policy/entry.ts'
import { CommandError } from './error.ts'

const bytesMax = 1024 * 1024

/** Reads and parses a file, or the standard input for `-`. @throws CommandError */
export async function readListFile<List>(
  file: string,
  parse: (text: string) => List,
): Promise<List> {
  const label = file === '-' ? 'standard input' : file
  const parts: Buffer[] = []
  let size = 0
  try {
    for await (const part of file === '-' ? process.stdin : createReadStream(file)) {
      size += part.length
      if (size > bytesMax) throw new CommandError('a list has at most 1 MiB')
      parts.push(part)
    }
  } catch (error) {
    throw new CommandError(`cannot read ${label}: ${readFailure(error)}`)
  }
  const text = decodeText(Buffer.concat(parts))
  // A failed command before a pipe must not empty a list.
  if (text.trim() === '') throw new CommandError(`${label} is empty; for an empty list, write none`)
  return asCommand(`${label}: `, () => parse(text))
}

/** Runs a parser of entries, and starts its error with `subject`. @throws CommandError */
export function asCommand<T>(subject: string, parse: () => T): T {
  try {
    return parse()
  } catch (error) {
    if (!(error instanceof EntryError)) throw error
    throw new CommandError(`${subject}${error.message}`)
  }
}
