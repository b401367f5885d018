/**
 * The agent's event log: readiness, the start and end of each problem, and each repair. A problem is logged
 * only if two consecutive checks find it. The same events go to the history of `midonet events`.
 */

import { version } from '../../core/version.ts'
import { formatProblem, type Problem } from '../../problems/index.ts'
import type { Scope } from '../../runtime/scope.ts'
import { escapeControls } from '../../text/escape.ts'
import type { Occurrence } from '../events/event.ts'
import type { StatusDependencies } from './collect.ts'

/** The intervals and the output limit of the event log. */
export const limits = {
  checkMs: 5_000,
  /** The minimum pause after a check, as a multiple of its duration. Checks block while the kernel creates links. */
  pause: 50,
  /** The longest such pause. A check that has waited for a restarting worker must not silence the log. */
  pauseMaxMs: 20_000,
  /** The polling interval until the agent is ready. */
  readyMs: 200,
  /** The maximum number of lines for one check. Further lines are only counted. */
  lines: 20,
} as const

/** The dependencies of the event log. */
export interface EventLogDependencies {
  /** Returns the line that announces readiness, or undefined if the agent is not ready yet. */
  readonly ready: () => Promise<string | undefined>
  readonly print?: (line: string) => void
  /** Adds an event to the history. */
  readonly record: (occurrence: Occurrence) => void
  /** Overrides the check interval in tests. */
  readonly checkMs?: number | undefined
}

/** Waits until the agent is ready, and then checks periodically for problems and repairs, and logs the changes. */
export class EventLog {
  readonly #scope: Scope
  readonly #dependencies: EventLogDependencies
  readonly #print: (line: string) => void
  /** The problems that were logged, by their stable key. `#seen` has the keys of the previous check. */
  readonly #logged = new Map<string, Problem>()
  #seen: ReadonlySet<string> = new Set()
  /** The number of the last logged repair. Unlike its time, it does not depend on the system's clock. */
  #lastRepair = 0
  #isReady = false

  constructor(scope: Scope, dependencies: EventLogDependencies) {
    this.#scope = scope
    this.#dependencies = dependencies
    this.#print =
      dependencies.print ?? ((line) => console.error(`midonet: ${escapeControls(line)}`))
    scope.loop({ name: 'event-log', pass: () => this.#pass() })
  }

  async #pass(): Promise<number> {
    const { clock } = this.#scope
    const { ready, checkMs = limits.checkMs } = this.#dependencies
    if (!this.#isReady) {
      const line = await ready()
      if (line === undefined) return limits.readyMs
      this.#isReady = true
      this.#print(line)
      return checkMs
    }
    const startMs = clock.now()
    await this.#check()
    return Math.max(checkMs, Math.min(limits.pauseMaxMs, (clock.now() - startMs) * limits.pause))
  }

  async #check(): Promise<void> {
    const { health, signal } = this.#scope
    const found = await health.problems()
    // The problems of a stopping agent vanish with their components, without being resolved.
    if (signal.aborted) return
    const problems = new Map(found.map((problem) => [keyOf(formatProblem(problem)), problem]))
    const lines: string[] = []
    const report = (label: string, event: Omit<Occurrence, 'message'>, message: string) => {
      lines.push(`${label}: ${message}`)
      this.#dependencies.record({ ...event, message })
    }
    for (const [key, problem] of problems) {
      if (this.#logged.has(key) || !this.#seen.has(key)) continue
      this.#logged.set(key, problem)
      report(
        'problem',
        { type: 'problem', action: 'begin', name: problem.code },
        formatProblem(problem),
      )
    }
    for (const [key, problem] of this.#logged) {
      if (problems.has(key)) continue
      this.#logged.delete(key)
      report(
        'resolved',
        { type: 'problem', action: 'end', name: problem.code },
        formatProblem(problem),
      )
    }
    this.#seen = new Set(problems.keys())
    const repairs = health.repairs.filter(({ number }) => number > this.#lastRepair)
    for (const { what } of repairs)
      report('repaired', { type: 'repair', action: 'done', name: '' }, what)
    const forgotten = health.repairCount - this.#lastRepair - repairs.length
    this.#lastRepair = health.repairCount
    for (const line of lines.slice(0, limits.lines)) this.#print(line)
    const more = lines.length + forgotten - limits.lines
    if (more > 0) this.#print(`and ${more} more; see midonet status --verbose`)
  }
}

/** Returns a problem's key, which is the same while counts change. Digits in names, as in web-1, stay. */
function keyOf(problem: string): string {
  return problem.replaceAll(/(?<!\w|[a-z][.-])\d+/gi, '#')
}

/** Returns the line that announces readiness, or undefined if the agent is not ready yet. */
export async function describeReady({
  settings,
  store,
  forwarding,
  storeUrl,
}: StatusDependencies): Promise<string | undefined> {
  const { running, datapath } = await forwarding.status()
  if (!running || datapath === undefined) return undefined
  const counts = `${store.list('network').length} networks, ${store.list('endpoint').length} containers`
  return `ready: version ${version}, datapath ${datapath.kind}, store ${storeUrl() ?? settings.store}, ${counts}`
}
