/** A coalescing, retrying queue of writes to the store. */
import { idle, type Loop } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { StoreError } from '../../topology/error.ts'

/** The limits of each queue. */
export const limits = {
  /** The number of items in one transaction. etcd compares each item and the objects that it refers to. */
  batch: 25,
  /** The delay after a failed write. */
  retryMs: 250,
  /** The number of queued items. Beyond it the oldest are dropped, and the worker reports them again later. */
  waiting: 20_000,
} as const

/** The declaration of a queue. */
export interface WriteQueueSettings<T> {
  /** The name of its loop. */
  readonly name: string
  readonly write: (items: readonly T[]) => Promise<unknown>
  /** Receives an item that the store has rejected, which is then dropped. By default, the item is repeated. */
  readonly rejected?: (item: T, error: unknown) => void
  /** The pause after each write. */
  readonly pauseMs?: number
}

/** Writes items in order of arrival. A newer item replaces a queued item with the same key. */
export class WriteQueue<T> {
  readonly #scope: Scope
  readonly #settings: WriteQueueSettings<T>
  readonly #loop: Loop
  readonly #waiting = new Map<string, T>()

  constructor(scope: Scope, settings: WriteQueueSettings<T>) {
    this.#scope = scope
    this.#settings = settings
    this.#loop = scope.loop({
      name: settings.name,
      firstMs: idle,
      hasCooldown: false,
      retry: { firstMs: limits.retryMs, mostMs: limits.retryMs },
      pass: () => this.#pass(),
    })
  }

  /** Queues an item. The items of one tick share a transaction. */
  add(key: string, item: T): void {
    this.#waiting.delete(key)
    this.#waiting.set(key, item)
    if (!this.#loop.isFailing) this.#loop.within(0)
    if (this.#waiting.size <= limits.waiting) return
    const [oldest = key] = this.#waiting.keys()
    this.#waiting.delete(oldest)
    this.#scope.warn(
      `task ${this.#settings.name} has ${limits.waiting} waiting writes, and drops the oldest`,
    )
  }

  async #pass(): Promise<void> {
    const { pauseMs } = this.#settings
    const batch = [...this.#waiting].slice(0, limits.batch)
    if (batch.length === 0) return
    await this.#write(batch)
    if (pauseMs !== undefined) await this.#scope.clock.sleep(pauseMs, this.#scope.signal)
    if (this.#waiting.size > 0) this.#loop.within(0)
  }

  /** Writes a batch. If the store rejects it, each item is written alone, so that one cannot block the others. */
  async #write(batch: readonly (readonly [key: string, item: T])[]): Promise<void> {
    const { write, rejected } = this.#settings
    const [first] = batch
    try {
      await write(batch.map(([, item]) => item))
    } catch (error) {
      if (error instanceof StoreError || first === undefined) throw error
      if (batch.length > 1) {
        const results = await Promise.allSettled(batch.map((write) => this.#write([write])))
        for (const result of results) if (result.status === 'rejected') throw result.reason
        return
      }
      const [key, item] = first
      if (rejected === undefined) {
        if (this.#waiting.get(key) === item && this.#waiting.delete(key))
          this.#waiting.set(key, item)
        throw error
      }
      rejected(item, error)
    }
    for (const [key, item] of batch) if (this.#waiting.get(key) === item) this.#waiting.delete(key)
  }
}
