/** The reading of a list's file, for `midonet policy` and `midonet run`. */

import { EntryError } from '../../topology/policy/entry.ts'
import { CommandError } from './error.ts'
import { labelOf, readArgument } from './input.ts'

/** Reads and parses a file, or the standard input for `-`. @throws CommandError */
export async function readListFile<List>(
  file: string,
  parse: (text: string) => List,
): Promise<List> {
  const label = labelOf(file)
  const text = await readArgument(file)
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
