/**
 * Parsing of pasted input. It may contain prompts, command output, `midonet cli` invocations from a shell,
 * several commands on one line, or one command on several lines.
 */
import { createInterface } from 'node:readline'
import { Readable } from 'node:stream'
import { InputSizeError } from '../../files/input.ts'
import { notUtf8 } from '../../text/decode.ts'
import { CliError } from '../error.ts'
import { splitWords } from '../words.ts'
import { verbWords } from './parse.ts'

const prompt = /^\s*(?:midonet(?:-cli)?>\s*)+/

/** Splits a line into commands, and each command into words. @throws CliError code `SYNTAX` */
export function commandsOf(line: string): readonly (readonly string[])[] {
  const words = splitWords(line.replace(prompt, ''))
  const typed = typedInShell(words)?.map(splitWords) ?? [words]
  return typed.flatMap(splitAtSemicolons).filter((words) => words.length > 0)
}

/** Extracts the commands from a shell invocation of `midonet cli`. Returns undefined for any other line. */
function typedInShell(words: readonly string[]): readonly string[] | undefined {
  const at = words.findIndex((word) => /^midonet(-cli)?$/.test(word))
  const isShell = words.slice(0, at).every((word) => word === 'sudo' || /[$#%]$/.test(word))
  const begins = words[at] === 'midonet-cli' ? at + 1 : at + 2
  if (at < 0 || !isShell || (words[at] === 'midonet' && words[at + 1] !== 'cli')) return undefined
  const commands: string[][] = []
  for (const word of words.slice(begins))
    if (word === '-e' || word === '--eval') commands.push([])
    else if (commands.length > 0 || !word.startsWith('-')) {
      if (commands.length === 0) commands.push([])
      commands.at(-1)?.push(word)
    }
  return commands.map((command) => command.join(' '))
}

/** Splits words into commands at trailing semicolons. A semicolon at the end of a password is literal. */
function splitAtSemicolons(words: readonly string[]): readonly (readonly string[])[] {
  const commands: string[][] = [[]]
  for (const [at, word] of words.entries()) {
    const isEnd = word.endsWith(';') && words[at - 1] !== 'password'
    const plain = isEnd ? word.slice(0, -1) : word
    if (!isEnd || plain !== '') commands.at(-1)?.push(plain)
    if (isEnd) commands.push([])
  }
  return commands
}

/** A logical line of a script. */
export interface ScriptLine {
  /** The line number, starting at 1. A continued command has the number of its last line. */
  readonly number: number
  readonly text: string
}

const lineMebibytes = 4

/** Decodes a stream, and fails before a line without an end fills the memory. */
async function* decodeLimited(input: AsyncIterable<Uint8Array>): AsyncGenerator<string> {
  const decoder = new TextDecoder()
  let length = 0
  for await (const chunk of input) {
    const piece = decoder.decode(chunk, { stream: true })
    length = /[\r\n]/.test(piece) ? 0 : length + piece.length
    if (length > lineMebibytes * 2 ** 20)
      throw new CliError(
        'REFUSED',
        `a line is too long: ${new InputSizeError(lineMebibytes).message}`,
      )
    yield piece
  }
  yield decoder.decode()
}

/** Yields the logical lines of a script as they arrive. @throws CliError */
export async function* readScript(input: AsyncIterable<Uint8Array>): AsyncGenerator<ScriptLine> {
  const lines = createInterface({
    input: Readable.from(decodeLimited(input)),
    crlfDelay: Infinity,
  })
  let number = 0
  let begun = ''
  let hasPrompts = false
  for await (const line of lines) {
    number++
    if (line.includes('\0')) throw new CliError('SYNTAX', `line ${number}: ${notUtf8}`)
    const isContinued = /(?:^|\s)\\\s*$/.test(line) && !/^\s*#/.test(line)
    if (isContinued) {
      begun += line.replace(/\\\s*$/, '')
      continue
    }
    const text = begun + line
    begun = ''
    hasPrompts ||= prompt.test(text)
    if (hasPrompts && !prompt.test(text) && isPrinted(text)) continue
    yield { number, text }
  }
  if (begun !== '') yield { number, text: begun }
}

/** Returns true if a line between prompts has no verb, which marks it as pasted output. */
function isPrinted(line: string): boolean {
  return !line.split(/\s+/).some((word) => verbWords.includes(word.toLowerCase()))
}
