/** A history, which is an application with a sequence of events: its text form, its run and its shrinking. */
import { latestRelease } from '../../compat/releases.ts'
import { releasedProgram } from '../../downloads/catalog.ts'
import { EngineError } from '../engine.ts'
import { type Random, randomOf } from '../random.ts'
import { type Application, choose, drawApplication } from './application.ts'
import { type ClosureEventName, closureEvents, needsSingleHost } from './closure-events.ts'
import { type ClusterEventName, clusterEvents } from './cluster-events.ts'
import { type EventName as HostEventName, events as hostEvents, weights } from './events.ts'
import { Invariants } from './invariants.ts'
import { World } from './world.ts'

type EventName = HostEventName | ClosureEventName | ClusterEventName
const events = { ...hostEvents, ...closureEvents, ...clusterEvents }

/** An event with the seed of its details, so that it does the same when other events are removed. */
export type Step = readonly [event: EventName, seed: number]

export interface History {
  /** The seed of the application. */
  readonly seed: number
  readonly steps: readonly Step[]
}

export interface Outcome {
  /** The steps that have run. The last one has caused the violations. */
  readonly history: History
  readonly violations: readonly string[]
  readonly probes: Invariants['counts']
  /** The application and the end of the logs, after a violation. */
  readonly details: string
}

export interface Settings {
  /** Whether the application runs on a cluster of three hosts. */
  readonly isCluster?: boolean
  /** Replaces the application of the seed. */
  readonly application?: Application
  /** The value of `performance.now()` after which no event begins. */
  readonly endMs?: number
}

/** A machine lives for this many events, which bounds the shrinking and varies the application. */
const eventsPerHistory = 20

/** In a cluster, about half of the events are those that a single host lacks. */
function weightOf(name: EventName, isCluster: boolean): number {
  // A run has few events, and each should cover these.
  const ofVips = ['pool-in-outage', 'replace-members', 'reuse-address']
  if (isCluster && ['failover', 'removed-host-returns', ...ofVips].includes(name)) return 50
  if (name in closureEvents) return isCluster && needsSingleHost(name) ? 0 : 8
  if (!(name in clusterEvents)) {
    const weight = weights[name as HostEventName] ?? 4
    return isCluster ? Math.min(weight, 6) : weight
  }
  return isCluster ? 16 : 0
}

export function drawHistory(random: Random, { isCluster = false }: Settings): History {
  const seed = random.below(1_000_000)
  const firsts = [isCluster ? 'up' : 'upgrade', 'up', 'up-with-lists', 'up-with-lists'] as const
  const first = choose(random, firsts)
  const names = (Object.keys(events) as EventName[]).flatMap((name) =>
    Array.from({ length: weightOf(name, isCluster) }, () => name),
  )
  const draw = (): Step => [choose(random, names), random.below(1_000)]
  return {
    seed,
    steps: [[first, random.below(1_000)], ...Array.from({ length: eventsPerHistory }, draw)],
  }
}

export function formatHistory({ seed, steps }: History): string {
  return [seed, ...steps.map((step) => step.join(':'))].join(',')
}

/** Parses the result of `formatHistory`. @throws RangeError */
export function parseHistory(text: string): History {
  const [seed, ...words] = text.split(',')
  const steps = words.map((word): Step => {
    const [name = '', own = 0] = word.split(':')
    if (!(name in events)) throw new RangeError(`${name} is not an event of the history test`)
    return [name as EventName, Number(own)]
  })
  return { seed: Number(seed), steps }
}

/** Runs the events on new machines until one violates an invariant. */
export async function runHistory(history: History, settings: Settings = {}): Promise<Outcome> {
  const { endMs = Infinity } = settings
  const application =
    settings.application ?? drawApplication(randomOf(history.seed), settings.isCluster)
  const [first] = history.steps
  const world = settings.isCluster
    ? await World.startCluster(application)
    : await World.start(
        application,
        first?.[0] === 'upgrade' ? releasedProgram(latestRelease) : undefined,
      )
  try {
    const invariants = new Invariants(world)
    const { violations, counts: probes } = invariants
    const steps: Step[] = []
    for (const [name, seed] of history.steps) {
      if (violations.size > 0 || performance.now() > endMs) break
      steps.push([name, seed])
      const startMs = performance.now()
      const scene = { world, machine: world.machine(seed), invariants, random: randomOf(seed) }
      await invariants
        .during(async () => void (await events[name](scene)))
        .catch((error) => {
          if (!(error instanceof EngineError)) throw error
          violations.add(`command: ${error.message}`)
        })
      console.log(`${history.seed} ${name}:${seed} ${Math.round(performance.now() - startMs)} ms`)
    }
    const logs = () =>
      world.machines.map(({ name, engine }) => `=== ${name}\n${engine.log('dockerd', 'node')}`)
    const details =
      violations.size === 0 ? '' : [JSON.stringify(world.application), ...logs()].join('\n')
    Object.assign(probes, world.replicas?.counts)
    return { history: { ...history, steps }, violations: [...violations], probes, details }
  } finally {
    await world.close()
  }
}

/**
 * Returns the shortest history found by `endMs` that violates the same invariant. It keeps the first and the last
 * event, and removes ever smaller parts of those between them.
 */
export async function shrink(
  failure: Outcome,
  run: (history: History) => Promise<Outcome>,
  endMs: number,
): Promise<Outcome> {
  const invariantOf = ({ violations }: Outcome) => violations[0]?.split(':')[0]
  let best = failure
  const between = () => best.history.steps.length - 2
  for (let size = between(); size > 0; size = size === 1 ? 0 : Math.ceil(size / 2))
    for (let at = 1; at <= between() && performance.now() < endMs; ) {
      const { steps } = best.history
      const rest = steps.slice(Math.min(at + size, steps.length - 1))
      const outcome = await run({ ...best.history, steps: [...steps.slice(0, at), ...rest] })
      if (invariantOf(outcome) === invariantOf(failure)) best = outcome
      else at += size
    }
  return best
}
