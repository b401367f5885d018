/**
 * A guard against mass deletion.
 *
 * Reconcilers delete objects that are missing from a list. If an unusual share is missing, the list is
 * probably wrong: the engine has not loaded its state yet, it is a different engine, or the store is empty.
 * The deletion is then paused until an operator runs `midonet repair --confirm`.
 */
import type { PausedDeletion, PausedDeletionProblem } from '../problems/deletion.ts'

/** Thresholds and bounds of the guard. */
export const limits = {
  /** Deletions up to this size are always allowed, because deleting one of two networks is routine. */
  fewMax: 2,
  /** How long a confirmation is valid. */
  confirmedMs: 10 * 60_000,
  /** The maximum number of sources with a paused deletion. */
  sourcesMax: 64,
} as const

type WithoutSize<P> = P extends unknown ? Omit<P, keyof PausedDeletion> : never

/** Identifies what is missing where. The guard adds the source and the size to make it a problem. */
export type DeletionCause = WithoutSize<PausedDeletionProblem>

/** The deletion that one reconciliation would perform. */
export interface Deletion {
  /** The number of objects to delete, out of `all`. */
  readonly gone: number
  readonly all: number
  readonly cause: DeletionCause
  /** The source of the list may be the wrong one, so the deletion is paused regardless of its size. */
  readonly doubtful?: boolean
}

interface Paused extends Deletion {
  readonly confirmed?: { readonly untilMs: number; readonly gone: number }
}

/** The deletions of one agent that are paused until an operator confirms them. */
export class DeletionGuard {
  readonly #paused = new Map<string, Paused>()
  readonly #now: () => number

  /** `now` returns milliseconds of a monotonic clock. */
  constructor(now: () => number = () => performance.now()) {
    this.#now = now
  }

  /**
   * Returns whether `source` may perform a deletion. Call this on every reconciliation, even if nothing is
   * missing, because that clears a paused deletion.
   */
  allows(source: string, deletion: Deletion): boolean {
    const { gone, all, doubtful = false } = deletion
    const confirmed = this.#paused.get(source)?.confirmed
    if (!doubtful && (gone <= limits.fewMax || gone * 2 <= all)) {
      this.#paused.delete(source)
      return true
    }
    // A confirmation does not cover a deletion that has grown since.
    if (confirmed !== undefined && this.#now() < confirmed.untilMs && gone <= confirmed.gone)
      return true
    if (this.#paused.size < limits.sourcesMax || this.#paused.has(source))
      this.#paused.set(source, deletion)
    return false
  }

  /** Returns whether an operator has recently confirmed the deletions of `source`. */
  isConfirmed(source: string): boolean {
    const confirmed = this.#paused.get(source)?.confirmed
    return confirmed !== undefined && this.#now() < confirmed.untilMs
  }

  /** The paused deletions. */
  get problems(): readonly PausedDeletionProblem[] {
    return this.#unconfirmed().map(([source, deletion]) => pausedProblem(source, deletion))
  }

  /** Confirms the deletions of one source, or of all sources. Returns the sources that were paused. */
  confirm(source?: string): readonly string[] {
    const unconfirmed = this.#unconfirmed().filter(
      ([name]) => source === undefined || name === source,
    )
    const untilMs = this.#now() + limits.confirmedMs
    for (const [name, deletion] of unconfirmed)
      this.#paused.set(name, { ...deletion, confirmed: { untilMs, gone: deletion.gone } })
    return unconfirmed.map(([name]) => name)
  }

  #unconfirmed(): (readonly [string, Paused])[] {
    return [...this.#paused].filter(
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
