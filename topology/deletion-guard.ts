/**
 * A guard against mass deletion.
 *
 * Reconcilers delete objects that are missing from a list. If an unusual share is missing, the list is
 * probably wrong: the engine has not loaded its state yet, it is a different engine, or the store is empty.
 * The deletion is then paused until an operator runs `midonet repair --confirm`.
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
export interface Deletion {
  /** How many would go, and of how many. */
  readonly gone: number
  readonly all: number
  readonly cause: DeletionCause
  /** Whoever was asked may be the wrong one: then it is held however few would go. */
  readonly doubtful?: boolean
}

interface Held extends Deletion {
  readonly confirmed?: { readonly untilMs: number; readonly gone: number }
}

/** The deletions of one agent that are paused until an operator confirms them. */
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
  allows(source: string, deletion: Deletion): boolean {
    const { gone, all, doubtful = false } = deletion
    const confirmed = this.#held.get(source)?.confirmed
    if (!doubtful && (gone <= limits.fewMax || gone * 2 <= all)) {
      this.#held.delete(source)
      return true
    }
    // What was confirmed was that much, not whatever is missing since.
    if (confirmed !== undefined && this.#now() < confirmed.untilMs && gone <= confirmed.gone)
      return true
    if (this.#held.size < limits.sourcesMax || this.#held.has(source))
      this.#held.set(source, deletion)
    return false
  }

  /** Returns whether an operator has recently confirmed the deletions of `source`. */
  isConfirmed(source: string): boolean {
    const confirmed = this.#held.get(source)?.confirmed
    return confirmed !== undefined && this.#now() < confirmed.untilMs
  }

  /** The paused deletions. */
  get problems(): readonly PausedDeletionProblem[] {
    return this.#waiting().map(([source, deletion]) => pausedProblem(source, deletion))
  }

  /** Confirms the deletions of one source, or of all sources. Returns the sources that were paused. */
  confirm(source?: string): readonly string[] {
    const waiting = this.#waiting().filter(([name]) => source === undefined || name === source)
    const untilMs = this.#now() + limits.confirmedMs
    for (const [name, deletion] of waiting)
      this.#held.set(name, { ...deletion, confirmed: { untilMs, gone: deletion.gone } })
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
  { cause, gone, all }: Deletion,
): PausedDeletionProblem {
  return { ...cause, source, gone, all }
}
