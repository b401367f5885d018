/**
 * The problems and repairs of all components. The status, the log, the events, the metrics and the console read only
 * this registry. The catalog in problems/ decides when a problem shows, and in which order.
 */

import { compareProblems, type Problem } from '../problems/index.ts'
import type { Repair } from '../problems/repair.ts'
import { delayMsOf, isSuppressed } from '../problems/visibility.ts'
import { escapeControls } from '../text/escape.ts'
import { errorMessage } from '../values/error.ts'
import type { Clock } from './clock.ts'

/** The limits of the registry. */
export const limits = { repairs: 500 } as const

/** Problems, in which `undefined` stands for one that is absent. */
export type Problems = readonly (Problem | undefined)[]

/** Returns the current problems of a component. */
export type ProblemSource = () => Problems | Promise<Problems>

/** A repair and its position among all repairs of this agent. The first is number 1. */
export interface NumberedRepair extends Repair {
  readonly number: number
}

interface Observed {
  readonly problem: Problem
  /** The times of the first and the last observation without an interruption. */
  sinceMs: number
  readonly lastMs: number
}

/** The problems that one check of a component has found. */
export class Findings {
  readonly #clock: Clock
  #observed: readonly Observed[] = []

  constructor(clock: Clock) {
    this.#clock = clock
  }

  get observed(): readonly Observed[] {
    return this.#observed
  }

  /** Replaces the problems. One with a delay in the catalog shows once calls over that time have included it. */
  set(problems: Problems): void {
    const lastMs = this.#clock.now()
    const isDelayed = ({ code }: Problem) => delayMsOf(code) > 0
    const before = new Map(
      this.#observed
        .filter(({ problem }) => isDelayed(problem))
        .map(({ problem, sinceMs }) => [identityOf(problem), sinceMs]),
    )
    this.#observed = problems
      .filter((problem) => problem !== undefined)
      .map((problem) => {
        const sinceMs = isDelayed(problem) ? before.get(identityOf(problem)) : undefined
        return { problem, sinceMs: sinceMs ?? lastMs, lastMs }
      })
  }
}

/** A problem stays the same while its counts and the message of its exception change. */
function identityOf(problem: Problem): string {
  return JSON.stringify(problem, (key, value) =>
    key === 'reason' || typeof value === 'number' ? undefined : value,
  )
}

/** The registry of one agent. */
export class Health {
  readonly #clock: Clock
  /** The findings of each component, with the function that updates them if they are computed on demand. */
  readonly #findings = new Map<Findings, (() => Promise<void>) | undefined>()
  readonly #checks = new Set<() => Promise<unknown>>()
  readonly #repairs: NumberedRepair[] = []

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Registers findings that their component updates. Returns a function that removes them. */
  addFindings(findings: Findings): () => void {
    this.#findings.set(findings, undefined)
    return () => this.#findings.delete(findings)
  }

  /** Registers problems that are computed for each reader. Returns a function that removes them. */
  addSource(name: string, source: ProblemSource): () => void {
    const findings = new Findings(this.#clock)
    this.#findings.set(findings, async () => {
      try {
        findings.set(await source())
      } catch (error) {
        findings.set([{ code: 'check-failed', component: name, reason: errorMessage(error) }])
      }
    })
    return () => this.#findings.delete(findings)
  }

  /** Registers work that brings problems up to date. It must not reject. Returns a function that removes it. */
  addCheck(check: () => Promise<unknown>): () => void {
    this.#checks.add(check)
    return () => this.#checks.delete(check)
  }

  /** Runs all checks, so that `problems` includes a fault that has just occurred and omits one that has ended. */
  async check(): Promise<void> {
    await Promise.all([...this.#checks].map((check) => check()))
  }

  /** Returns the problems that show, the most fundamental first. The result may contain duplicates. */
  async problems(): Promise<readonly Problem[]> {
    await Promise.all([...this.#findings.values()].map((update) => update?.()))
    const persistent = [...this.#findings.keys()]
      .flatMap((findings) => findings.observed)
      .filter(({ problem, sinceMs, lastMs }) => lastMs - sinceMs >= delayMsOf(problem.code))
    const codes = new Set(persistent.map(({ problem }) => problem.code))
    const shown: Problem[] = []
    for (const observed of persistent) {
      if (!isSuppressed(observed.problem.code, codes)) shown.push(observed.problem)
      // A consequence shows only if it is observed again after its cause has ended.
      else if (delayMsOf(observed.problem.code) > 0) observed.sinceMs = this.#clock.now()
    }
    return shown.sort(compareProblems)
  }

  /** Records an inconsistency that a component has corrected. */
  recordRepair(what: string): void {
    const number = this.repairCount + 1
    this.#repairs.push({ number, time: new Date().toISOString(), what: escapeControls(what) })
    if (this.#repairs.length > limits.repairs) this.#repairs.shift()
  }

  /** The most recent repairs, oldest first. */
  get repairs(): readonly NumberedRepair[] {
    return this.#repairs
  }

  /** The number of repairs since the start of the agent. */
  get repairCount(): number {
    return this.#repairs.at(-1)?.number ?? 0
  }
}
