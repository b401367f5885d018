/** The bodies of the history tests. docs/development/testing.md describes the variables. */
import type { ExecutionContext } from 'ava'
import { isFullSize, seed, soakMs } from '../../effort.ts'
import { randomOf } from '../random.ts'
import {
  drawHistory,
  formatHistory,
  type History,
  type Outcome,
  parseHistory,
  runHistory,
  type Settings,
  shrink,
} from './history.ts'

const { HISTORY_CONTINUE, HISTORY_SHRINK_SECONDS = 300, SOAK_SECONDS } = process.env
/** The gate runs a fixed number of events, because a slow machine could spend a short soak on the set-up. */
const isTimed = isFullSize || SOAK_SECONDS !== undefined
const gateEvents = 10
const shrinkMs = 1000 * Number(HISTORY_SHRINK_SECONDS)

function report({ history, violations, details }: Outcome): string {
  const lines = [`HISTORY=${formatHistory(history)}`, ...violations.slice(0, 8)]
  return [...lines, `${violations.length} violations in`, details].join('\n')
}

export function assertHolds(t: ExecutionContext, outcome: Outcome): void {
  if (outcome.violations.length > 0) t.log(report(outcome))
  t.deepEqual(outcome.violations, [])
  t.true(outcome.probes.allowed > 0 && outcome.probes.denied > 0)
}

/** Runs histories that are separated by spaces. */
export async function replayAll(
  t: ExecutionContext,
  texts: string,
  settings: Settings,
): Promise<void> {
  for (const text of texts.split(' ')) {
    t.timeout(3_600_000)
    const outcome = await runHistory(parseHistory(text), settings)
    t.log(JSON.stringify(outcome.probes))
    assertHolds(t, outcome)
  }
}

/** Runs random histories, and shrinks one that fails. */
export async function soak(t: ExecutionContext, settings: Settings): Promise<void> {
  const run = (history: History) => runHistory(history, settings)
  const random = randomOf(seed)
  const endMs = performance.now() + soakMs
  const outcomes: Outcome[] = []
  const failures: string[] = []
  const isDue = () => (isTimed ? performance.now() < endMs : outcomes.length === 0)
  while (isDue() && (failures.length === 0 || HISTORY_CONTINUE)) {
    t.timeout(3_600_000 + shrinkMs)
    const history = drawHistory(random, settings)
    const outcome = isTimed
      ? await runHistory(history, { ...settings, endMs })
      : await run({ ...history, steps: history.steps.slice(0, gateEvents) })
    outcomes.push(outcome)
    if (outcome.violations.length === 0) continue
    console.log(`SEED=${seed} has found ${report(outcome)}`)
    const shortest = await shrink(outcome, run, performance.now() + shrinkMs)
    if (shortest !== outcome) console.log(`The shortest sequence is ${report(shortest)}`)
    failures.push(`HISTORY=${formatHistory(shortest.history)} ${shortest.violations[0]}`)
  }
  const names = outcomes.flatMap(({ history }) => history.steps.map(([name]) => name)).sort()
  const sum = (kind: keyof Outcome['probes']) =>
    outcomes.reduce((total, { probes }) => total + probes[kind], 0)
  const count = (name: string) => `${name} ${names.filter((known) => known === name).length}`
  t.log(`SEED=${seed}: ${names.length} events in ${outcomes.length} applications`)
  t.log(`${sum('allowed')} allowed and ${sum('denied')} denied connections were tried`)
  t.log(`${sum('first')} first packets of containers have arrived and were judged`)
  t.log(`${sum('outages')} outages were checked for open and new connections`)
  t.log(`${sum('balanced')} of those new connections went through a VIP`)
  t.log(
    `members by label have answered ${sum('answered')} requests, and left ${sum('reused')} addresses to strangers`,
  )
  t.log(`flows listed ${sum('listed')} sampled connections, and named a gap for ${sum('gaps')}`)
  t.log([...new Set(names)].map(count).join(', '))
  t.deepEqual(failures, [])
  t.true(sum('allowed') > 0 && sum('denied') > 0)
}
