/** The manual page midonet(1), generated from the `--help` output of the commands. */

/** Runs `midonet WORDS --help` and returns the output. */
export type Help = (...words: readonly string[]) => string

/** The help text of one command. `words` is empty for `midonet` itself. */
export interface CommandHelp {
  readonly words: readonly string[]
  readonly text: string
}

/** Returns the help text of a command, followed by those of all its subcommands. */
export function collectHelp(help: Help, words: readonly string[] = []): readonly CommandHelp[] {
  const text = help(...words)
  // `midonet cli` has a command language instead of subcommands.
  const listed = words[0] === 'cli' ? '' : (text.split('\nCommands:\n')[1]?.split('\n\n')[0] ?? '')
  const commands = (listed.match(/(?<=^ {2})[a-z-]+/gm) ?? []).filter((name) => name !== 'help')
  return [{ words, text }, ...commands.flatMap((name) => collectHelp(help, [...words, name]))]
}

/** Returns the page in man(7) markup. */
export function manualPage(version: string, help: Help): string {
  const sections = collectHelp(help).flatMap(({ words, text }) => {
    const title = words.length === 0 ? 'SYNOPSIS' : `MIDONET ${words.join(' ').toUpperCase()}`
    return [`.SH ${title}`, '.nf', literal(text), '.fi']
  })
  return [
    `.TH MIDONET 1 "" "midonet ${version}"`,
    '.SH NAME',
    'midonet \\- network virtualization for containers',
    ...sections,
    '.SH SEE ALSO',
    '/usr/share/doc/midonet/README.md',
    '',
  ].join('\n')
}

function literal(text: string): string {
  const escaped = text
    .trimEnd()
    .replaceAll('\\', '\\e')
    .replaceAll('-', '\\-')
    .replaceAll("'", '\\(aq')
  return escaped.replaceAll(/^\./gm, '\\&.')
}
