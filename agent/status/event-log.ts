/**
 * The agent's event log: readiness, the start and end of each problem, and each repair. A problem is logged
 * only if two consecutive checks find it.
 */

import { formatProblem, type Problem } from '../../text/problem/index.ts'
import type { Repair } from '../../text/repair.ts'
import type { Status } from './status.ts'

/** The intervals and the output limit of the event log. */
export const limits = {
  checkMs: 5_000,
  /** The minimum pause after a check, as a multiple of its duration. Checks block while the kernel creates links. */
  pause: 50,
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
  /** Overrides the check interval in tests. */
  readonly checkMs?: number | undefined
}

/** Checks periodically for problems and repairs, and logs the changes. */
export class EventLog {
  readonly #events: Events
  readonly #print: (line: string) => void
  /** The problems that were logged, by their stable key. `#seen` has the keys of the previous check. */
  readonly #logged = new Map<string, string>()
  #seen: ReadonlySet<string> = new Set()
  #lastRepair = ''
  #timer: NodeJS.Timeout | undefined
  #isClosed = false

  constructor(events: Events) {
    this.#events = events
    this.#print = events.print ?? ((line) => console.error(`midonet: ${line}`))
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
    const messages = (await this.#events.problems()).map(formatProblem)
    const problems = new Map(messages.map((message) => [keyOf(message), message]))
    const lines: string[] = []
    for (const [name, problem] of problems) {
      if (this.#logged.has(name) || !this.#seen.has(name)) continue
      this.#logged.set(name, problem)
      lines.push(`problem: ${problem}`)
    }
    for (const [name, problem] of this.#logged) {
      if (problems.has(name)) continue
      this.#logged.delete(name)
      lines.push(`resolved: ${problem}`)
    }
    this.#seen = new Set(problems.keys())
    const repairs = this.#events.repairs().filter(({ time }) => time > this.#lastRepair)
    for (const { what } of repairs) lines.push(`repaired: ${what}`)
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
        const next = () => this.#schedule((performance.now() - startMs) * limits.pause)
        this.check().then(next, next)
      },
      Math.max(this.#events.checkMs ?? limits.checkMs, pauseMs),
    )
  }
}

/** Returns a key for a problem that stays the same while the counts in its message change. */
function keyOf(problem: string): string {
  return problem.replaceAll(/\d+/g, '#')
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
