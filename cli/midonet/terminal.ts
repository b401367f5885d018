/** Output for a person at a terminal. Scripts get every column, without color and without wrapped lines. */
import type { Command } from 'commander'

const limits = { columns: 100, lastColumn: 24 } as const

/** The option that every table has. */
export interface WideOption {
  readonly wide?: boolean
}

/** Adds `--wide` to a command. */
export function withWide(command: Command): Command {
  return command.option('--wide', 'Show all columns in full, as in a pipe')
}

/** Returns the width to which the output is fitted, or undefined if it is complete. */
export function compactWidth({ wide }: WideOption = {}): number | undefined {
  const { isTTY, columns } = process.stdout
  return isTTY === true && wide !== true
    ? Math.min(limits.columns, columns || limits.columns)
    : undefined
}

/** Shortens a name in the middle, because replicas differ at the end and DNS names at the start. */
export function abbreviate(name: string, most: number): string {
  if (name.length <= most) return name
  const head = Math.ceil((most - 1) / 2)
  return `${name.slice(0, head)}…${name.slice(head + 1 - most)}`
}

/** Continues a long line below its last column, or else with an indent. */
export function wrapLine(line: string, width: number): readonly string[] {
  if (line.length <= width) return [line]
  const column = line.slice(0, width).search(/(?<= {2})\S(?!.* {2}\S)/)
  const margin = column > 0 && column <= width - limits.lastColumn ? column : line.search(/\S/) + 4
  const lines: string[] = []
  let rest = line
  // A cause reads better in one piece below its verdict.
  const colon = column > 0 && margin !== column ? line.indexOf(': ', column) : -1
  if (colon > 0 && colon < width) {
    lines.push(line.slice(0, colon + 1))
    rest = ' '.repeat(margin) + line.slice(colon + 2)
  }
  while (rest.length > width) {
    const space = rest.lastIndexOf(' ', width)
    const end =
      space > margin && rest.slice(0, space).trim() !== '' ? space : rest.indexOf(' ', width)
    if (end < 0) break
    lines.push(rest.slice(0, end).trimEnd())
    rest = ' '.repeat(margin) + rest.slice(end).trimStart()
  }
  return [...lines, rest]
}

/** SGR codes by the words that get them. A word inside a name stays plain. */
const colors = [
  [33, 'would be denied|observe mode|^warning|^NOTE'],
  [31, 'denied|cannot reach|^PROBLEM'],
  [32, 'allowed|can reach|no problems|^ok'],
] as const
const colored = new RegExp(
  `(?<![\\w.-])(?:${colors.map(([, words]) => `(${words})`).join('|')})(?![\\w-]|\\.\\w)`,
  'g',
)

/** Makes the heading of a table bold, and colors the verdicts. */
export function colorLine(line: string): string {
  const paint = (code: number, text: string) => `\u001b[${code}m${text}\u001b[0m`
  if (/^ *[A-Z][A-Z ()]* {2}[A-Z][A-Z ()]*$/.test(line)) return paint(1, line)
  return line.replace(colored, (word, ...groups: unknown[]) =>
    paint(colors.find((_, at) => groups[at] !== undefined)?.[0] ?? 0, word),
  )
}

/** Prints text whose control characters are already escaped. Problems stay on one line, so remedies can be copied. */
export function printText(text: string, options: WideOption = {}): void {
  const width = compactWidth(options)
  const { NO_COLOR = '', TERM } = process.env
  const hasColor = process.stdout.isTTY === true && NO_COLOR === '' && TERM !== 'dumb'
  const lines = text
    .split('\n')
    .flatMap((line) =>
      width === undefined || line.startsWith('PROBLEM') ? line : wrapLine(line, width),
    )
  console.log((hasColor ? lines.map(colorLine) : lines).join('\n'))
}
