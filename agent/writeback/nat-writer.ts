/**
 * Takes the forwarding side's requests for source ports to the store. They have a queue of their
 * own, since packets wait for some of them.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import createDebug from 'debug'
import { StoreError } from '../../topology/error.ts'
import { type NatRequest, writeNatRequest } from '../../topology/nat-share.ts'
import type { Store } from '../../topology/store/store.ts'

const log = createDebug('midonet:facts')

export const limits = {
  /** Requests in one transaction. */
  batch: 25,
  /** Pause after the store has refused. */
  retryMs: 250,
  /** Requests that wait for the store; further ones are made again later. */
  waiting: 20_000,
} as const

/** Writes requests in the order in which they came. */
export class NatWriter {
  readonly #store: Pick<Store, 'transact'>
  readonly #host: string
  /** By name: of two about the same the later one counts. */
  readonly #waiting = new Map<string, NatRequest>()
  #isWriting = false
  #isClosed = false

  constructor(store: Pick<Store, 'transact'>, host: string) {
    this.#store = store
    this.#host = host
  }

  add(name: string, request: NatRequest): void {
    this.#waiting.delete(name)
    if (this.#waiting.size < limits.waiting) this.#waiting.set(name, request)
    if (!this.#isWriting) void this.#write()
  }

  close(): void {
    this.#isClosed = true
  }

  async #write(): Promise<void> {
    this.#isWriting = true
    while (this.#waiting.size > 0 && !this.#isClosed) {
      const batch = [...this.#waiting].slice(0, limits.batch)
      try {
        await this.#store.transact((draft) => {
          for (const [, request] of batch) writeNatRequest(draft, this.#host, request)
        })
      } catch (error) {
        log('%d requests for ports: %s', batch.length, error)
        await sleep(limits.retryMs)
        // Waiting mends nothing else, and such a request must not hold up the others.
        if (error instanceof StoreError) continue
      }
      for (const [name, request] of batch)
        if (this.#waiting.get(name) === request) this.#waiting.delete(name)
    }
    this.#isWriting = false
  }
}
