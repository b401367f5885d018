/**
 * What is compared with Docker's bridge driver: scripts by the name of what they try. Both sides must print
 * the same. docs/bridge.md has what differs on purpose, `faults` what is not mended yet.
 */
import { readFileSync } from 'node:fs'
import { firewall, life, out, published, wishes } from './docker-alike-far.ts'
import { host, near, view } from './docker-alike-near.ts'
import { type AlikeWorld, sides } from './docker-alike-world.ts'

export type Cases = Readonly<Record<string, string>>

/** What still differs and is not to: each with its cause. One that is mended fails until it leaves. */
export const faults: Cases = {}

/** Those that leave others alone are tried some at a time. */
const together: Cases = { ...near, ...view, ...host, ...out, ...published, ...wishes }
const inTurn: Cases = { ...firewall, ...life }
export const cases: Cases = { ...together, ...inTurn }

const atOnce = 6
/** For an answer that is not as it should be, on a machine that has much else to do. */
const patienceS = 8

export interface Answers {
  readonly theirs: string
  readonly ours: string
}

/** Tries all `names` on both sides; those that are not as expected once more, alone. */
export async function compare(
  world: AlikeWorld,
  isAlike: (name: string) => boolean,
  names: readonly string[] = Object.keys(cases),
): Promise<ReadonlyMap<string, Answers>> {
  const found = new Map<string, Answers>()
  const ask = async (name: string, seconds?: number) => {
    const [theirs = '', ours = ''] = await Promise.all(
      sides.map((side) => world.ask(side, cases[name] ?? '', seconds)),
    )
    found.set(name, { theirs, ours })
  }
  const waiting = names.filter((name) => Object.hasOwn(together, name))
  const work = async () => {
    for (let name = waiting.shift(); name !== undefined; name = waiting.shift()) await ask(name)
  }
  await Promise.all(Array.from({ length: atOnce }, work))
  for (const name of names) if (Object.hasOwn(inTurn, name)) await ask(name)
  for (const [name, { theirs, ours }] of [...found])
    if ((theirs === ours) !== isAlike(name) && !Object.hasOwn(life, name))
      await ask(name, patienceS)
  return found
}

const page = new URL('../../../docs/bridge.md', import.meta.url).pathname

/** The first column of the table in the docs. */
export function readDifferences(path = page): readonly string[] {
  const rows = readFileSync(path, 'utf8')
    .split('\n')
    .filter((line) => line.startsWith('| '))
  // Of a table the first line names its columns.
  return rows.slice(1).map((line) => line.split('|')[1]?.trim() ?? '')
}
