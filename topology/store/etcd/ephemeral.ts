/** Restoration of a host's ephemeral objects after its lease was lost, retried until it succeeds. */
import debug from 'debug'
import { type Clock, realClock } from '../../../runtime/clock.ts'
import { errorMessage } from '../../../values/error.ts'
import { StoreError } from '../../error.ts'
import { nameOf } from '../draft.ts'
import type { Change, Store } from '../store.ts'
import { isLostEphemeral, restore } from './commit.ts'
import type { Lease } from './lease.ts'

const log = debug('midonet:etcd')

const limits = {
  /** The number of objects per transaction. etcd compares each object and its references. */
  batch: 25,
  /** The delay after a store error. */
  retryMs: 250,
} as const

/** Restores the ephemeral objects of this host that were deleted from outside. */
export class EphemeralRestorer {
  readonly #store: Pick<Store, 'transact'>
  readonly #lease: Pick<Lease, 'lost'>
  readonly #host: string
  readonly #clock: Clock
  /** The objects to restore, by kind and id. The host's number of ephemeral objects bounds the size. */
  readonly #lost = new Map<string, Change>()
  #isWriting = false
  #isClosed = false

  constructor(
    store: Pick<Store, 'transact'>,
    { lease, host, clock = realClock }: RestorerDependencies,
  ) {
    this.#store = store
    this.#lease = lease
    this.#host = host
    this.#clock = clock
  }

  /** Schedules the restoration of this host's ephemeral objects that `changes` deleted. */
  handleChanges(changes: readonly Change[]): void {
    for (const change of changes)
      if (isLostEphemeral(change, this.#host)) this.#lost.set(nameOf(change), change)
    if (this.#lost.size === 0 || this.#isWriting || this.#isClosed) return
    // Granting an existing lease costs one call, whereas writing with an expired lease costs an extra call.
    this.#lease.lost()
    void this.#write()
  }

  /** Cancels the restoration of objects that this host has deleted. Returns whether any was pending. */
  cancel(names: readonly string[]): boolean {
    let isAny = false
    for (const name of names) if (this.#lost.delete(name)) isAny = true
    return isAny
  }

  close(): void {
    this.#isClosed = true
  }

  async #write(): Promise<void> {
    this.#isWriting = true
    let size: number = limits.batch
    while (this.#lost.size > 0 && !this.#isClosed) {
      const batch = [...this.#lost].slice(0, size)
      try {
        await this.#store.transact((draft) => {
          for (const [name, change] of batch)
            if (this.#lost.get(name) === change) restore(draft, change)
        })
      } catch (error) {
        log('cannot restore %d ephemeral objects of this host: %s', batch.length, error)
        if (error instanceof StoreError) {
          await this.#clock.sleep(limits.retryMs)
          continue
        }
        // An object that is no longer valid in the topology is not retried. It must not take the others with it.
        if (batch.length > 1) {
          size = 1
          continue
        }
        console.error(`midonet: cannot restore ${batch[0]?.[0]}: ${errorMessage(error)}`)
      }
      for (const [name, change] of batch)
        if (this.#lost.get(name) === change) this.#lost.delete(name)
    }
    this.#isWriting = false
  }
}

interface RestorerDependencies {
  readonly lease: Pick<Lease, 'lost'>
  readonly host: string
  readonly clock?: Clock | undefined
}
