/** Commands as people paste them: with prompts before them and what they printed between, or as they
 * were typed in a shell; several on a line, or one on several. */
import { createInterface } from 'node:readline'
import { Readable } from 'node:stream'
import { decodePieces } from '../../text/decode.ts'
import { verbWords } from './parse.ts'
import { splitWords } from './words.ts'

const prompt = /^\s*(?:midonet(?:-cli)?>\s*)+/

/** The commands on a line, each as its words. @throws CliError code `SYNTAX` */
export function commandsOf(line: string): readonly (readonly string[])[] {
  const words = splitWords(line.replace(prompt, ''))
  const typed = typedInShell(words)?.map(splitWords) ?? [words]
  return typed.flatMap(apart).filter((one) => one.length > 0)
}

/** What a shell was to run by `midonet cli`, nothing when that only began a session. */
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
  return commands.map((one) => one.join(' '))
}

/** At semicolons, which only a password may end with. */
function apart(words: readonly string[]): readonly (readonly string[])[] {
  const commands: string[][] = [[]]
  for (const [at, word] of words.entries()) {
    const isEnd = word.endsWith(';') && words[at - 1] !== 'password'
    const plain = isEnd ? word.slice(0, -1) : word
    if (!isEnd || plain !== '') commands.at(-1)?.push(plain)
    if (isEnd) commands.push([])
  }
  return commands
}

export interface ScriptLine {
  /** Counts from 1; of a command on several lines that of the last. */
  readonly number: number
  readonly text: string
}

/** The lines of a script, each as soon as it comes. */
export async function* readScript(
  input: AsyncIterable<Uint8Array | string>,
): AsyncGenerator<ScriptLine> {
  const lines = createInterface({ input: Readable.from(decodePieces(input)), crlfDelay: Infinity })
  let number = 0
  let begun = ''
  let hasPrompts = false
  for await (const line of lines) {
    number++
    const goesOn = /(?:^|\s)\\\s*$/.test(line) && !/^\s*#/.test(line)
    if (goesOn) {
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

/** Whether a line between prompts is what a command printed: it has no verb. */
function isPrinted(line: string): boolean {
  return !line.split(/\s+/).some((word) => verbWords.includes(word.toLowerCase()))
}
