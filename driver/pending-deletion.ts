/**
 * Objects that appear to be deleted but may still carry traffic. They keep working for a grace period of some
 * minutes, and are restored if Docker lists them again. A new use of their subnet, address or port takes
 * precedence (model/reclaim.ts).
 */
import type { Problem } from '../text/problem/index.ts'

export type PendingKind = 'endpoint' | 'network' | 'address' | 'pool' | 'link'

/** One thing that was put aside. */
export interface PendingDeletion {
  readonly kind: PendingKind
  readonly id: string
  /** Why, for people. */
  readonly what: string
  /** Until it is removed. */
  readonly leftMs: number
}

export class Aside {
  #entries: ReadonlyMap<string, PendingDeletion> = new Map()

  /** What is aside from now on, and nothing else. */
  replace(entries: readonly PendingDeletion[]): void {
    this.#entries = new Map(entries.map((entry) => [keyOf(entry.kind, entry.id), entry]))
  }

  has(kind: PendingKind, id: string): boolean {
    return this.#entries.has(keyOf(kind, id))
  }

  get size(): number {
    return this.#entries.size
  }

  /** In sentences, the first of them. */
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
