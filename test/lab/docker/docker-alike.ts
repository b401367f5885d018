/** The cases that run on Docker's bridge driver and on this one: a script and its expected output. */

import { sectionOf } from '../install/manual.ts'
import type { Side } from './docker-alike-world.ts'

/** One output, or outputs by the first major version of Docker that prints each. */
type Output = string | Readonly<Record<number, string>>

/** An intended difference between the drivers. `docs/how-to/migrate-from-bridge.md` lists each. */
type Difference = Readonly<Record<Side['name'], Output>>

export type Cases = Readonly<
  Record<string, readonly [script: string, expected: Output | Difference]>
>

export function isDifference(expected: Output | Difference): expected is Difference {
  return typeof expected === 'object' && 'ours' in expected
}

/** What a case must print on one side with that major version of Docker. */
export function outputOf(
  expected: Output | Difference,
  side: Side,
  version: number,
): string | undefined {
  const output = isDifference(expected) ? expected[side.name] : expected
  if (typeof output === 'string') return output
  // Integer keys are listed in ascending order.
  return Object.entries(output).findLast(([since]) => Number(since) <= version)?.[1]
}

/** Returns the scenarios in the manual's table of differences, without code formatting. */
export function readDifferences(): readonly string[] {
  const [, ...rows] = sectionOf('docs/how-to/migrate-from-bridge.md', 'Differences')
    .split('\n')
    .filter((line) => line.startsWith('| '))
  return rows.map((row) => row.split('|')[1]?.trim().replaceAll('`', '') ?? '')
}
