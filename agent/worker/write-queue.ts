/** A coalescing, retrying queue of writes to the store. */
import { setTimeout as sleep } from 'node:timers/promises'
import createDebug from 'debug'

const log = createDebug('midonet:facts')

/** The limits of each queue. */
export const limits = {
  /** The number of items in one transaction. etcd compares each item and the objects that it refers to. */
  batch: 25,
  /** The delay after a failed write. */
  retryMs: 250,
  /** The number of queued items. Beyond it the oldest are dropped, and the worker reports them again later. */
  waiting: 20_000,
} as const

/** Writes items in order of arrival. A newer item replaces a queued item with the same key. */
export class WriteQueue<T> {
  readonly #write: (items: readonly T[]) => Promise<unknown>
  readonly #shouldRetry: (error: unknown) => boolean
  readonly #waiting = new Map<string, T>()
  #isWriting = false
  #isClosed = false

  /** A batch whose write fails is dropped unless `shouldRetry` returns true. */
  constructor(
    write: (items: readonly T[]) => Promise<unknown>,
    shouldRetry: (error: unknown) => boolean,
  ) {
    this.#write = write
    this.#shouldRetry = shouldRetry
  }

  /** Queues an item. It is written by the next `flush`. */
  add(key: string, item: T): void {
    this.#waiting.delete(key)
    this.#waiting.set(key, item)
    if (this.#waiting.size <= limits.waiting) return
    const [oldest = key] = this.#waiting.keys()
    this.#waiting.delete(oldest)
  }

  /** Starts to write the queued items, unless a write is already in progress. */
  flush(): void {
    if (!this.#isWriting) void this.#drain()
  }

  /** Stops after the current batch. */
  close(): void {
    this.#isClosed = true
  }

  async #drain(): Promise<void> {
    this.#isWriting = true
    while (this.#waiting.size > 0 && !this.#isClosed) {
      const batch = [...this.#waiting].slice(0, limits.batch)
      try {
        await this.#write(batch.map(([, item]) => item))
      } catch (error) {
        log('cannot write %d items: %s', batch.length, error)
        await sleep(limits.retryMs)
        if (this.#shouldRetry(error)) continue
      }
      for (const [key, item] of batch)
        if (this.#waiting.get(key) === item) this.#waiting.delete(key)
    }
    this.#isWriting = false
  }
}
