/**
 * Absence is no proof. Whoever compares what there is with somebody's list removes what the list
 * lacks; when that would be an unusual share of all, the list is the likelier mistake: an engine that
 * has not read its own files yet, another engine, an empty store. Then nothing is removed until
 * somebody who has looked says so: `midonet repair --confirm`.
 */
import type { PausedDeletion, PausedDeletionProblem } from '../text/problem/deletion.ts'

export const limits = {
  /** So few may always go: one network of two is everyday. */
  fewMax: 2,
  /** A confirmation serves looks for this long. */
  confirmedMs: 10 * 60_000,
  /** Who compares: Docker's networks, the store, … */
  sourcesMax: 64,
} as const

type WithoutSize<P> = P extends unknown ? Omit<P, keyof PausedDeletion> : never

/** Identifies what is missing where. The guard adds the source and the size to make it a problem. */
export type DeletionCause = WithoutSize<PausedDeletionProblem>

/** What one look would remove. */
export interface Removal {
  /** How many would go, and of how many. */
  readonly gone: number
  readonly all: number
  readonly cause: DeletionCause
  /** Whoever was asked may be the wrong one: then it is held however few would go. */
  readonly doubtful?: boolean
}

interface Held extends Removal {
  readonly confirmed?: { readonly untilMs: number; readonly gone: number }
}

/** Removals of one agent that wait for somebody's word. */
export class HeldRemovals {
  readonly #held = new Map<string, Held>()
  readonly #now: () => number

  /** `now`: milliseconds of any steady clock. */
  constructor(now: () => number = () => performance.now()) {
    this.#now = now
  }

  /**
   * Whether `source` may remove what its look says. Ask at each look, also when nothing is gone: that
   * ends what was held.
   */
  allows(source: string, removal: Removal): boolean {
    const { gone, all, doubtful = false } = removal
    const confirmed = this.#held.get(source)?.confirmed
    if (!doubtful && (gone <= limits.fewMax || gone * 2 <= all)) {
      this.#held.delete(source)
      return true
    }
    // What was confirmed was that much, not whatever is missing since.
    if (confirmed !== undefined && this.#now() < confirmed.untilMs && gone <= confirmed.gone)
      return true
    if (this.#held.size < limits.sourcesMax || this.#held.has(source))
      this.#held.set(source, removal)
    return false
  }

  /** Whether somebody has said lately that what is missing at `source` is gone for good. */
  isConfirmed(source: string): boolean {
    const confirmed = this.#held.get(source)?.confirmed
    return confirmed !== undefined && this.#now() < confirmed.untilMs
  }

  /** What is held, in sentences with the command to go on. */
  get problems(): readonly PausedDeletionProblem[] {
    return this.#waiting().map(([source, removal]) => pausedProblem(source, removal))
  }

  /** Lets a source go on, or all of them. Returns those that were held. */
  confirm(source?: string): readonly string[] {
    const waiting = this.#waiting().filter(([name]) => source === undefined || name === source)
    const untilMs = this.#now() + limits.confirmedMs
    for (const [name, removal] of waiting)
      this.#held.set(name, { ...removal, confirmed: { untilMs, gone: removal.gone } })
    return waiting.map(([name]) => name)
  }

  #waiting(): (readonly [string, Held])[] {
    return [...this.#held].filter(
      ([, { confirmed }]) => confirmed === undefined || this.#now() >= confirmed.untilMs,
    )
  }
}

/** Returns the problem that reports a paused deletion. */
export function pausedProblem(
  source: string,
  { cause, gone, all }: Removal,
): PausedDeletionProblem {
  return { ...cause, source, gone, all }
}
