/** The output on a terminal, and the man page. */
import { spawnSync } from 'node:child_process'
import test from 'ava'
import { formatFlows } from '../../cli/midonet/flow-view.ts'
import { loadProgram } from '../../cli/midonet/main.ts'
import { colorLine, wrapLine } from '../../cli/midonet/terminal.ts'
import { manualPage } from '../../packaging/manual.ts'
import fc from '../fast-check.ts'

test('wrapping loses no word, and only an unbreakable word exceeds the width', (t) => {
  const words = fc.array(fc.stringMatching(/^[a-z]{1,20} {1,3}$/), { maxLength: 40 })
  fc.assert(
    fc.property(words, fc.integer({ min: 60, max: 100 }), (parts, width) => {
      const line = parts.join('').trimEnd()
      const lines = wrapLine(line, width)
      t.deepEqual(lines.join(' ').split(/ +/), line.split(/ +/))
      t.true(lines.every(({ length }) => length <= width))
    }),
  )
})

test('a verdict is colored, but not a name that contains one', (t) => {
  t.is(
    colorLine('denied.example.com  not-allowed  denied: x'),
    'denied.example.com  not-allowed  \u001b[31mdenied\u001b[0m: x',
  )
})

test('flows fit 80 columns, with the newest last', (t) => {
  const flow = (last: string, to: string) =>
    ({
      ...{ from: 'a-project-with-a-long-name-frontend-12', to, src: '10.0.0.2', dst: '10.0.0.3' },
      ...{
        protocol: 'tcp',
        port: 50_051,
        packets: 1,
        first: last,
        last,
        cause: '',
      },
      verdict: 'passed',
      allowedBy: 'egress entry "search:9200" and ingress entry "catalog:9200"',
    }) as const
  const flows = [flow('2026-01-02T00:00:00Z', 'n'.repeat(60)), flow('2026-01-01T00:00:00Z', 'old')]
  const lines = formatFlows({ flows, isCut: false }, false, 80).split('\n')
  t.true(
    lines.every(({ length }) => length <= 80),
    lines.join('\n'),
  )
  t.regex(lines.join('\n'), /….*12 +old .*allowed\n.*nnn.*allowed$/)
})

test('the help starts with the everyday commands, and fits 80 columns', async (t) => {
  const help = (await loadProgram()).helpInformation()
  t.regex(help, /Everyday commands:\n {2}status.*\n {2}ps .*Advanced:/s)
  t.notRegex(help, /^Commands:|^.{81}/m)
})

test('a command is the same alone as among all, and the everyday ones load few others', async (t) => {
  const all = await loadProgram()
  for (const command of all.commands) {
    const { commands } = await loadProgram(command.name())
    const alone = commands.find((other) => other.name() === command.name())
    t.is(alone?.helpInformation(), command.helpInformation())
    if (/^(Lock|Everyday|Policies)/.test(command.helpGroup()) && command.name() !== 'console')
      t.true(commands.length <= 3, command.name())
  }
})

test('the man page renders without warnings', async (t) => {
  const page = manualPage(await loadProgram(), '1.0.0')
  t.regex(page, /DESCRIPTION.*midonet cluster token rm.*EXIT STATUS.*FILES/s)
  const { stdout, stderr, error } = spawnSync('groff', ['-man', '-Tascii', '-P-cbou', '-ww'], {
    input: page,
    encoding: 'utf8',
  })
  // lintian checks the page in the shard install, also on a machine without groff.
  if (error === undefined) t.deepEqual([stderr, stdout.match(/^.{81,}/gm)], ['', null])
})
