/**
 * The agent's event log: readiness, the start and end of each problem, and each repair. A problem is logged
 * only if two consecutive checks find it. The same events go to the history of `midonet events`.
 */

import { escapeControls } from '../../text/escape.ts'
import { formatProblem, type Problem } from '../../text/problem/index.ts'
import type { Repair } from '../../text/repair.ts'
import type { Occurrence } from '../events/event.ts'
import type { Status } from './status.ts'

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

/** The sources and the output of the event log. */
export interface Events {
  readonly problems: () => Promise<readonly Problem[]>
  /** Returns the recent repairs, oldest first. */
  readonly repairs: () => readonly Repair[]
  readonly print?: (line: string) => void
  /** Adds an event to the history. */
  readonly record?: (occurrence: Occurrence) => void
  /** Overrides the check interval in tests. */
  readonly checkMs?: number | undefined
}

/** Checks periodically for problems and repairs, and logs the changes. */
export class EventLog {
  readonly #events: Events
  readonly #print: (line: string) => void
  /** The problems that were logged, by their stable key. `#seen` has the keys of the previous check. */
  readonly #logged = new Map<string, Problem>()
  #seen: ReadonlySet<string> = new Set()
  #lastRepair = ''
  #timer: NodeJS.Timeout | undefined
  #isClosed = false

  constructor(events: Events) {
    this.#events = events
    this.#print = events.print ?? ((line) => console.error(`midonet: ${escapeControls(line)}`))
  }

  /** Polls `ready` until it returns a line, logs that line, and then starts the periodic checks. */
  start(ready: () => Promise<string | undefined>): void {
    if (this.#isClosed) return
    const next = (line: string | undefined) => {
      if (line === undefined) this.#timer = setTimeout(() => this.start(ready), limits.readyMs)
      else this.#print(line)
      if (line !== undefined) this.#schedule()
    }
    ready().then(next, () => next(undefined))
  }

  close(): void {
    this.#isClosed = true
    clearTimeout(this.#timer)
  }

  /** Runs one check and logs what has changed. */
  async check(): Promise<void> {
    const found = await this.#events.problems()
    const problems = new Map(found.map((problem) => [keyOf(formatProblem(problem)), problem]))
    const lines: string[] = []
    const report = (label: string, event: Omit<Occurrence, 'message'>, message: string) => {
      lines.push(`${label}: ${message}`)
      this.#events.record?.({ ...event, message })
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
    const repairs = this.#events.repairs().filter(({ time }) => time > this.#lastRepair)
    for (const { what } of repairs)
      report('repaired', { type: 'repair', action: 'done', name: '' }, what)
    this.#lastRepair = repairs.at(-1)?.time ?? this.#lastRepair
    for (const line of lines.slice(0, limits.lines)) this.#print(line)
    const more = lines.length - limits.lines
    if (more > 0) this.#print(`and ${more} more; see midonet status --verbose`)
  }

  #schedule(pauseMs = 0): void {
    if (this.#isClosed) return
    this.#timer = setTimeout(
      () => {
        const startMs = performance.now()
        const next = () =>
          this.#schedule(Math.min(limits.pauseMaxMs, (performance.now() - startMs) * limits.pause))
        this.check().then(next, next)
      },
      Math.max(this.#events.checkMs ?? limits.checkMs, pauseMs),
    )
  }
}

/** Returns a problem's key, which is the same while counts change. Digits in names, as in web-1, stay. */
function keyOf(problem: string): string {
  return problem.replaceAll(/(?<!\w|[a-z][.-])\d+/gi, '#')
}

/** Returns the line that announces readiness, or undefined if the agent is not ready yet. */
export function describeReady({
  ready,
  version,
  datapath,
  store,
  networks,
  endpoints,
}: Status): string | undefined {
  if (!ready || datapath.kind === 'none') return undefined
  const counts = `${networks.length} networks, ${endpoints.length} containers`
  return `ready: version ${version}, datapath ${datapath.kind}, store ${store.url}, ${counts}`
}
