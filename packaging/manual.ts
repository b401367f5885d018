/** The manual page midonet(1), made of what the commands say to `--help`. */

/** In man(7)'s markup. `help` runs `midonet WORDS --help`. */
export function manualPage(version: string, help: (...words: readonly string[]) => string): string {
  const sections = (...words: readonly string[]): readonly string[] => {
    const text = help(...words)
    const listed = words[0] === 'cli' ? '' : (text.split('\nCommands:\n')[1] ?? '')
    const commands = (listed.match(/(?<=^ {2})[a-z]+/gm) ?? []).filter((name) => name !== 'help')
    const title = words.length === 0 ? 'SYNOPSIS' : `MIDONET ${words.join(' ').toUpperCase()}`
    return [
      `.SH ${title}`,
      '.nf',
      literal(text),
      '.fi',
      ...commands.flatMap((name) => sections(...words, name)),
    ]
  }
  return [
    ...[
      `.TH MIDONET 1 "" "midonet ${version}"`,
      '.SH NAME',
      'midonet \\- network virtualization for containers',
    ],
    ...sections(),
    ...['.SH SEE ALSO', '/usr/share/doc/midonet/README.md', ''],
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
