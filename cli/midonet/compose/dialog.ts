/** What the commands show before a change, and their questions. */
import { createInterface } from 'node:readline/promises'
import { escapeControls, escapeLines } from '../../../text/escape.ts'
import { groupBy } from '../../../topology/group-by.ts'
import { CommandError } from '../error.ts'
import { compactWidth, wrapLine } from '../terminal.ts'
import type { Change } from './change.ts'
import { addedSettings } from './marks.ts'
import { shown } from './user-file.ts'

/** The options of every command. */
export interface ConsentOptions {
  readonly yes?: boolean
  readonly dryRun?: boolean
}

/** Prints sentences. An indented line is a command, which stays in one piece so that it can be copied. */
export function say(...texts: readonly string[]): void {
  const width = compactWidth()
  for (const line of texts.flatMap((text) => escapeLines(text).split('\n'))) {
    const isWhole = width === undefined || line.startsWith(' ')
    // A single space cannot be taken for the gap between two columns.
    console.log(
      isWhole
        ? line
        : wrapLine(line, width)
            .map((part) => part.replace(/^ +/, '  '))
            .join('\n'),
    )
  }
}

/** Returns a number with its noun. */
export function counted(count: number, noun: string): string {
  return `${count} ${noun}${count === 1 ? '' : 's'}`
}

/** Returns whether a person can be asked. */
export function hasTerminal(): boolean {
  return process.stdin.isTTY === true && process.stdout.isTTY === true
}

/** Asks a question. @throws CommandError if the user ends the input */
export async function ask(question: string): Promise<string> {
  const lines = createInterface({ input: process.stdin, output: process.stdout })
  const closed = new AbortController()
  lines.once('close', () => closed.abort())
  try {
    return (await lines.question(`${question} `, closed)).trim()
  } catch {
    console.log()
    throw new CommandError('nothing was changed')
  } finally {
    lines.close()
  }
}

/** Returns false for a dry run. Without a question, a terminal is enough. @throws CommandError without consent */
export async function consents(
  change: Change,
  { yes, dryRun }: ConsentOptions,
  question?: string,
): Promise<boolean> {
  if (dryRun === true) {
    for (const line of [...change.texts.keys()].flatMap((path) => changedLines(change, path)))
      console.log(escapeControls(line))
    return false
  }
  if (yes === true) return true
  if (!hasTerminal())
    throw new CommandError('nothing was changed, because there is no terminal to ask; add --yes')
  if (question === undefined || /^(y|yes|)$/i.test(await ask(`${question} [Y/n]`))) return true
  throw new CommandError('nothing was changed')
}

/** Describes what a change does to each file, as the predicate of a sentence. */
export function describeChange({ texts, former }: Change): readonly string[] {
  const verbOf = (path: string) =>
    texts.get(path) === undefined ? 'deletes' : former.get(path) === undefined ? 'creates' : 'edits'
  return Array.from(
    groupBy([...texts.keys()], verbOf),
    ([verb, paths]) => `${verb} ${paths.map(shown).join(' and ')}`,
  )
}

/** Returns only MidoNet's own lines, because any other line may have a password. */
function changedLines({ texts, former, list }: Change, path: string): readonly string[] {
  const title = `--- ${shown(path)}`
  if (!list.paths.includes(path) && !/\.ya?ml$/.test(path)) return [title, '  COMPOSE_FILE changes']
  const before = settingsIn(former.get(path))
  const after = settingsIn(texts.get(path))
  const only = (own: readonly string[], other: readonly string[], sign: string) => {
    const common = new Set(other)
    return own.filter((line) => !common.has(line)).map((line) => `${sign} ${line}`)
  }
  return [title, ...only(before, after, '-'), ...only(after, before, '+')]
}

function settingsIn(text = ''): readonly string[] {
  return addedSettings(text).map(({ path, value }) => {
    const [section, ...keys] = path.filter((key) => key !== 'labels')
    const words =
      typeof value === 'string' ? value.trim().replaceAll('\n', ' ') : JSON.stringify(value)
    return `${section === 'services' ? '' : `${section} `}${keys.join(' ')}: ${words}`
  })
}
