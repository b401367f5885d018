/** Persistence of the state that the forwarding worker learns, so that other hosts can use it. */

import { setTimeout as sleep } from 'node:timers/promises'
import createDebug from 'debug'
import { limits as callLimits } from '../../driver/context.ts'
import { changeMac } from '../../driver/model/endpoint/endpoint.ts'
import type { SharedFact } from '../../forwarder/sharing.ts'
import { formatMac } from '../../packet/address.ts'
import type { ChangedMac } from '../../simulator/walk/effect.ts'
import { StoreError } from '../../topology/error.ts'
import { type NatRequest, writeNatRequest } from '../../topology/nat-share.ts'
import { referencesOf } from '../../topology/references.ts'
import type { Draft, Entry, Store } from '../../topology/store/store.ts'
import { WriteQueue } from './write-queue.ts'

const log = createDebug('midonet:facts')

/** The pause after writing changed MAC addresses, which limits the load that one container can cause. */
const macPauseMs = 250

type LearnedEntry = Exclude<SharedFact, { readonly kind: 'changedMac' | 'natRequest' }>

/** Routes each update to one of four queues, so that SNAT requests, which packets wait for, are not delayed. */
export class LearnedStateWriter {
  readonly #learned: WriteQueue<LearnedEntry>
  /** The active state of ports. Its writes may wait for a driver call, so they must not delay other entries. */
  readonly #active: WriteQueue<LearnedEntry>
  readonly #nat: WriteQueue<NatRequest>
  readonly #macs: WriteQueue<ChangedMac>

  constructor(store: Pick<Store, 'transact' | 'get'>, host: string) {
    const writeEntries = (updates: readonly LearnedEntry[]) => {
      const canWait = updates.every((update) => precedesJoin(store, update))
      return store.transact(
        (draft) => {
          for (const update of updates) writeEntry(draft, update, host)
        },
        { deferMs: canWait ? callLimits.nextCallMs : undefined },
      )
    }
    this.#learned = new WriteQueue(writeEntries, () => true)
    this.#active = new WriteQueue(writeEntries, () => true)
    this.#nat = new WriteQueue(
      (requests) =>
        store.transact((draft) => {
          for (const request of requests) writeNatRequest(draft, host, request)
        }),
      // Any other error is permanent, and retrying it would block the remaining requests.
      (error) => error instanceof StoreError,
    )
    this.#macs = new WriteQueue(
      (changes) => writeMacs(store, changes),
      () => false,
    )
  }

  /** Queues updates and starts to write them. */
  add(updates: readonly SharedFact[]): void {
    for (const update of updates)
      if (update.kind === 'changedMac') this.#macs.add(update.value.port, update.value)
      else if (update.kind === 'natRequest') this.#nat.add(update.id, update.value)
      else if (update.kind === 'portActive') this.#active.add(update.id, update)
      else this.#learned.add(`${update.kind} ${update.id}`, update)
    for (const queue of [this.#nat, this.#macs, this.#learned, this.#active]) queue.flush()
  }

  close(): void {
    for (const queue of [this.#nat, this.#macs, this.#learned, this.#active]) queue.close()
  }
}

/** Returns whether an update activates the port of an endpoint that no container has joined yet. */
function precedesJoin(store: Pick<Store, 'get'>, { kind, id, value }: LearnedEntry): boolean {
  const endpoint =
    kind === 'portActive' && value !== undefined ? store.get('endpoint', id) : undefined
  return endpoint !== undefined && endpoint.sandbox === undefined
}

/** Writes each change separately, because the store rejects a MAC address that belongs to another endpoint. */
async function writeMacs(
  store: Pick<Store, 'transact'>,
  changes: readonly ChangedMac[],
): Promise<void> {
  for (const { port, from, to } of changes)
    await store
      .transact((draft) => changeMac(draft, port, formatMac(from), formatMac(to)))
      .catch((error) => log('port %s: cannot change the MAC address: %s', port, error))
  await sleep(macPauseMs)
}

/** Writes or deletes an entry. Entries of other hosts are not deleted, and dangling entries are not written. */
function writeEntry(draft: Draft, { kind, id, value }: LearnedEntry, host: string): void {
  const known = draft.get(kind, id)
  if (value === undefined) {
    // An entry that expired with the host's lease is deleted too, so that it is not restored.
    if (known === undefined || known.host === host) draft.delete(kind, id)
    return
  }
  // The type checker cannot see that the kind and the value match.
  const entry = { kind, id, value } as Entry
  if (referencesOf(entry).some((one) => draft.get(one.kind, one.id) === undefined)) return
  if (JSON.stringify(known) !== JSON.stringify(value)) draft.put(kind, value)
}
