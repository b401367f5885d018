/**
 * The runner of the scripts in `scripts/`. A paragraph consists of commands, `----`, and their expected
 * output. Paragraphs without `----` are prose. REWRITE=1 replaces the expected output with the actual output;
 * review the diff before committing it.
 */
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import test from 'ava'
import { World } from '../forwarder/world.ts'
import { runLine } from './script/script.ts'

const folder = new URL('../../../test/simulator/scripts/', import.meta.url)

/** Scripts for a datapath without connection tracking, where flow state tracks all connections. */
const untracked: ReadonlySet<string> = new Set(['connections.txt', 'policy6.txt'])

/** Scripts for a datapath without `ct`, where flow state performs NAT as it does in a cluster. */
const translatedAlike = [
  ...['uplink.txt', 'tenant.txt', 'return-path.txt'],
  ...['balance-health.txt', 'balance-members.txt', 'balance-sticky.txt'],
]
/** Adds the scripts in which the datapath would choose different members and ports. */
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
  test(`script ${name}: the output packets are the same with NAT in the datapath`, (t) => {
    const expected = readFileSync(new URL(name, folder), 'utf8')
    const shown = runScript(name, expected, true)
    t.regex(shown, /recirc/)
    t.deepEqual(shown.match(/^out.*/gm), expected.match(/^out.*/gm))
  })
