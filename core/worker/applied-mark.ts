/**
 * The topology revision that the forwarding worker has applied, in shared memory. The main thread can often
 * see that a change is applied without waiting for a message.
 *
 *   worker: applied := r; if awaited <= r, notify      main: awaited := w; if applied >= w, done
 *
 * Each thread writes before it reads, so at least one of them sees the other's write.
 */
import type { Revision } from '../../topology/store/store.ts'

const appliedAt = 0
const awaitedAt = 1
const none = 2n ** 63n - 1n

/** The applied and the awaited revision. */
export class AppliedMark {
  readonly memory: SharedArrayBuffer
  readonly #cells: BigInt64Array

  /** Attaches to the memory of another thread's mark, or allocates a new mark. */
  constructor(memory?: SharedArrayBuffer) {
    this.memory = memory ?? new SharedArrayBuffer(2 * BigInt64Array.BYTES_PER_ELEMENT)
    this.#cells = new BigInt64Array(this.memory)
    if (memory !== undefined) return
    this.#cells[appliedAt] = -1n
    this.#cells[awaitedAt] = none
  }

  /** The latest revision that the datapath reflects, or -1 before the first. */
  get applied(): Revision {
    return Number(Atomics.load(this.#cells, appliedAt))
  }

  /** Records an applied revision, and returns true if the worker must notify the main thread. */
  reach(revision: Revision): boolean {
    Atomics.store(this.#cells, appliedAt, BigInt(revision))
    return Atomics.load(this.#cells, awaitedAt) <= BigInt(revision)
  }

  /** The awaited revision. It exceeds every revision while no caller is waiting. */
  get awaited(): Revision {
    return Number(Atomics.load(this.#cells, awaitedAt))
  }

  /** Sets the lowest revision that a caller on the main thread is waiting for, or clears it. */
  setAwaited(revision: Revision | undefined): void {
    Atomics.store(this.#cells, awaitedAt, revision === undefined ? none : BigInt(revision))
  }
}
