/**
 * The allocator of flow entries. A released entry is reused only after a grace period, because a program may
 * still be reading it and must not see another flow's actions.
 */
import { DatapathError } from '../datapath.ts'

/** Programs run for microseconds. The margin is for a program that was preempted. */
const graceMs = 100

/** Allocates indexes of the `entries` map. */
export class EntryPool {
  readonly #now: () => number
  readonly #free: number[] = []
  /** The entries from here to `#end` have never been used. */
  #next: number
  readonly #end: number
  /** The entries in their grace period, in order of release. */
  #released: { readonly index: number; readonly since: number }[] = []
  #releasedFrom = 0

  /** Manages the indexes from `first` up to but excluding `end`, except those in use. */
  constructor(
    first: number,
    end: number,
    now: () => number,
    inUse: (index: number) => boolean = () => false,
  ) {
    this.#now = now
    this.#end = end
    this.#next = end
    while (this.#next > first && !inUse(this.#next - 1)) this.#next--
    for (let index = this.#next - 1; index >= first; index--)
      if (!inUse(index)) this.#free.push(index)
  }

  /** Allocates entries. @throws DatapathError `ENOSPC` */
  take(count: number): readonly number[] {
    if (this.#free.length < count) this.#wake()
    while (this.#free.length < count && this.#next < this.#end) this.#free.push(this.#next++)
    if (this.#free.length < count)
      throw new DatapathError('ENOSPC', 'no flow entries left: remove flows first')
    return this.#free.splice(this.#free.length - count, count)
  }

  /** Releases entries that no flow refers to. */
  release(indexes: readonly number[]): void {
    const since = this.#now()
    for (const index of indexes) this.#released.push({ index, since })
  }

  #wake(): void {
    const rested = this.#now() - graceMs
    for (;;) {
      const next = this.#released[this.#releasedFrom]
      if (next === undefined || next.since > rested) break
      this.#free.push(next.index)
      this.#releasedFrom++
    }
    // Compact the queue occasionally instead of for every entry.
    if (this.#releasedFrom > 1024 || this.#releasedFrom === this.#released.length) {
      this.#released = this.#released.slice(this.#releasedFrom)
      this.#releasedFrom = 0
    }
  }
}
