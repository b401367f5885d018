/**
 * Objects that appear to be deleted but may still carry traffic. They keep working for a grace period of some
 * minutes, and are restored if Docker lists them again. A new use of their subnet, address or port takes
 * precedence (model/reclaim.ts).
 */
import type { Problem } from '../problems/index.ts'

/** The kinds of objects that can be pending deletion. */
export type PendingKind = 'endpoint' | 'network' | 'address' | 'pool' | 'link'

/** An object in its grace period. */
export interface PendingDeletion {
  readonly kind: PendingKind
  readonly id: string
  /** The reason for the deletion, for display. */
  readonly what: string
  /** The time until the deletion. */
  readonly leftMs: number
}

/** The set of objects that are pending deletion. */
export class PendingDeletions {
  #entries: ReadonlyMap<string, PendingDeletion> = new Map()

  /** Replaces the whole set. */
  replace(entries: readonly PendingDeletion[]): void {
    this.#entries = new Map(entries.map((entry) => [keyOf(entry.kind, entry.id), entry]))
  }

  has(kind: PendingKind, id: string): boolean {
    return this.#entries.has(keyOf(kind, id))
  }

  get size(): number {
    return this.#entries.size
  }

  /** A problem for each of the first entries, and a count of the rest. */
  get problems(): readonly Problem[] {
    const all = [...this.#entries.values()]
    const listed = all.slice(0, listedMax).map(({ what, leftMs }): Problem => {
      const minutes = Math.max(1, Math.ceil(leftMs / 60_000))
      return { code: 'deletion-pending', reason: what, minutes }
    })
    const count = all.length - listed.length
    return count > 0 ? [...listed, { code: 'more-deletions-pending', count }] : listed
  }
}

const listedMax = 10

function keyOf(kind: PendingKind, id: string): string {
  return `${kind} ${id}`
}
