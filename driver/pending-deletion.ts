/**
 * What is gone as far as can be told, while traffic may rest on it still. It goes on as it is for some
 * minutes, and comes back at once when Docker shows it again. New use of its subnet, address or port goes
 * before it (new-use.ts).
 */
import type { Problem } from '../text/problem/index.ts'

export type AsideKind = 'endpoint' | 'network' | 'address' | 'pool' | 'link'

/** One thing that was put aside. */
export interface AsideThing {
  readonly kind: AsideKind
  readonly id: string
  /** Why, for people. */
  readonly what: string
  /** Until it is removed. */
  readonly leftMs: number
}

export class Aside {
  #things: ReadonlyMap<string, AsideThing> = new Map()

  /** What is aside from now on, and nothing else. */
  replace(things: readonly AsideThing[]): void {
    this.#things = new Map(things.map((thing) => [keyOf(thing.kind, thing.id), thing]))
  }

  has(kind: AsideKind, id: string): boolean {
    return this.#things.has(keyOf(kind, id))
  }

  get size(): number {
    return this.#things.size
  }

  /** In sentences, the first of them. */
  get problems(): readonly Problem[] {
    const all = [...this.#things.values()]
    const listed = all.slice(0, toldMax).map(({ what, leftMs }): Problem => {
      const minutes = Math.max(1, Math.ceil(leftMs / 60_000))
      return { code: 'deletion-pending', reason: what, minutes }
    })
    const count = all.length - listed.length
    return count > 0 ? [...listed, { code: 'more-deletions-pending', count }] : listed
  }
}

const toldMax = 10

function keyOf(kind: AsideKind, id: string): string {
  return `${kind} ${id}`
}
