/**
 * Real clients take the same generated steps on Docker's bridge and behind a list that covers them. Whatever succeeds on
 * the bridge must succeed behind the list. The cases have the seeds `SEED`, `SEED + 1` and so on.
 */
import test from 'ava'
import { isFullSize, scaled, seed, soakMs } from '../../effort.ts'
import { type Case, describe, drawCase } from '../../lab/parity/case.ts'
import { type Comparison, runCase } from '../../lab/parity/steps.ts'
import { World } from '../../lab/parity/world.ts'

/** The gate runs a fixed number of cases, so that a slow machine checks as much as a fast one. */
const isTimed = isFullSize || process.env.SOAK_SECONDS !== undefined
const gateCases = scaled(5)
const caseMs = 900_000

function* chooseSeeds(): Generator<number> {
  const endMs = performance.now() + soakMs
  for (let at = 0; at === 0 || (isTimed ? performance.now() < endMs : at < gateCases); at++)
    yield seed + at
}

function linesOf({ settings, sites, list, steps }: Case): readonly string[] {
  return [
    `settings: ${describe(settings)}`,
    ...sites.map((site) => `zone: ${describe(site)}`),
    `list: ${list.join(' ')}`,
    ...steps.map((step, at) => `${at + 1}. ${describe(step)}`),
  ]
}

test("whatever succeeds on Docker's bridge succeeds behind a list that covers it", async (t) => {
  t.timeout(caseMs)
  const world = await World.start()
  t.teardown(() => world.close())
  const all: Comparison[] = []
  const failures: string[] = []
  for (const number of chooseSeeds()) {
    t.timeout(caseMs)
    const drawn = drawCase(number)
    console.log(`SEED=${number}`)
    const comparisons = await runCase(world, drawn)
    const violations = comparisons.flatMap(({ violation }) => violation ?? [])
    all.push(...comparisons)
    if (violations.length === 0) continue
    failures.push(`SEED=${number} SOAK_SECONDS=0 repeats ${violations[0]}`)
    console.log(linesOf(drawn).join('\n'))
    console.log(world.engine.log('node'))
  }
  const passed = (among: readonly Comparison[]) => among.filter((one) => one.isOkOnBridge).length
  const subjects = [...new Set(all.map(({ subject }) => subject))].sort()
  const tally = subjects.map((subject) => {
    const own = all.filter((comparison) => comparison.subject === subject)
    return { subject, tried: own.length, passed: passed(own) }
  })
  t.log(
    `On the bridge: ${tally.map((row) => `${row.subject} ${row.passed}/${row.tried}`).join(', ')}`,
  )
  t.deepEqual(failures, [])
  // An action that always fails on the bridge demands nothing. Some do fail there, such as the lookup of a missing name.
  t.deepEqual(
    tally.filter(({ tried, passed }) => tried >= 10 && passed === 0),
    [],
  )
})
