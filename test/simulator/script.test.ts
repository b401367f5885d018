/**
 * Runs the scripts in `scripts/`: paragraphs of commands, `----`, and what they show. Paragraphs
 * without `----` are prose. REWRITE=1 writes down what is shown now; read the difference before you
 * keep it.
 */
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import test from 'ava'
import { World } from '../forwarder/world.ts'
import { runLine } from './script/script.ts'

const folder = new URL('../../../test/simulator/scripts/', import.meta.url)

/** Of a datapath without a table of connections: flow state remembers those of all chains. */
const untracked: ReadonlySet<string> = new Set(['connections.txt', 'policy6.txt'])

/** Of a datapath without `ct`: flow state translates, as it does with other hosts. */
const translatedAlike = [
  ...['uplink.txt', 'tenant.txt', 'return-path.txt'],
  ...['balance-health.txt', 'balance-members.txt', 'balance-sticky.txt'],
]
/** The same, where the datapath would choose other members and ports. */
const translatedByAgent = [
  ...translatedAlike,
  'balance.txt',
  'balance-hairpin.txt',
  'tcp-state.txt',
]

function runScript(name: string, text: string, ct = !translatedByAgent.includes(name)): string {
  const track = !untracked.has(name)
  const world = new World({ track, ct: track && ct })
  return text
    .trimEnd()
    .split(/\n\n+/)
    .map((paragraph) => runParagraph(world, paragraph))
    .join('\n\n')
    .concat('\n')
}

function runParagraph(world: World, paragraph: string): string {
  const lines = paragraph.split('\n')
  const at = lines.indexOf('----')
  if (at < 0) return paragraph
  const commands = lines.slice(0, at)
  const shown = commands.flatMap((command) => runLine(world, command))
  return [...commands, '----', ...(shown.length === 0 ? ['ok'] : shown)].join('\n')
}

for (const name of readdirSync(folder).filter((file) => file.endsWith('.txt')))
  test(`script ${name}`, (t) => {
    const expected = readFileSync(new URL(name, folder), 'utf8')
    const shown = runScript(name, expected)
    if (process.env.REWRITE === '1') writeFileSync(new URL(name, folder), shown)
    t.is(shown, process.env.REWRITE === '1' ? shown : expected)
  })

for (const name of translatedAlike)
  test(`script ${name}: the same packets leave where the datapath translates`, (t) => {
    const expected = readFileSync(new URL(name, folder), 'utf8')
    const shown = runScript(name, expected, true)
    t.regex(shown, /recirc/)
    t.deepEqual(shown.match(/^out.*/gm), expected.match(/^out.*/gm))
  })
