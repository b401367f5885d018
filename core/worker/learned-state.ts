/** Persistence of the state that the forwarding worker learns, so that other hosts can use it. */

import createDebug from 'debug'
import { limits as callLimits } from '../../driver/context.ts'
import { changeMac } from '../../driver/model/endpoint/endpoint.ts'
import type { MemberHealth } from '../../forwarder/health.ts'
import type { SharedUpdate } from '../../forwarder/sharing.ts'
import { formatMac } from '../../packet/address.ts'
import type { Scope } from '../../runtime/scope.ts'
import type { ChangedMac } from '../../simulator/walk/effect.ts'
import { type NatRequest, writeNatRequest } from '../../topology/nat-share.ts'
import { referencesOf } from '../../topology/references.ts'
import type { Draft, Entry, Store } from '../../topology/store/store.ts'
import { errorMessage } from '../../values/error.ts'
import { WriteQueue } from './write-queue.ts'

const log = createDebug('midonet:forwarding')

/** The pause after writing changed MAC addresses, which limits the load that one container can cause. */
const macPauseMs = 250

type LearnedEntry = Exclude<SharedUpdate, { readonly kind: 'changedMac' | 'natRequest' }>

/** Routes each update to one of several queues, so that SNAT requests, which packets wait for, are not delayed. */
export class LearnedStateWriter {
  readonly #learned: WriteQueue<LearnedEntry>
  /** The active state of ports. Its writes may wait for a driver call, so they must not delay other entries. */
  readonly #active: WriteQueue<LearnedEntry>
  readonly #nat: WriteQueue<NatRequest>
  readonly #macs: WriteQueue<ChangedMac>
  readonly #health: WriteQueue<MemberHealth>

  constructor(scope: Scope, store: Pick<Store, 'transact' | 'get'>, host: string) {
    const writeEntries = (updates: readonly LearnedEntry[]) => {
      const canWait = updates.every((update) => precedesJoin(store, update))
      return store.transact(
        (draft) => {
          for (const update of updates) writeEntry(draft, update, host)
        },
        { deferMs: canWait ? callLimits.nextCallMs : undefined },
      )
    }
    const each =
      <T>(write: (draft: Draft, item: T) => void) =>
      (items: readonly T[]) =>
        store.transact((draft) => {
          for (const item of items) write(draft, item)
        })
    this.#learned = new WriteQueue(scope, { name: 'learned-addresses', write: writeEntries })
    this.#active = new WriteQueue(scope, { name: 'port-activity', write: writeEntries })
    this.#nat = new WriteQueue(scope, {
      name: 'snat-ports',
      write: each<NatRequest>((draft, request) => writeNatRequest(draft, host, request)),
      rejected: (_, error) =>
        scope.warn(`a request for SNAT ports was rejected: ${errorMessage(error)}`),
    })
    this.#macs = new WriteQueue(scope, {
      name: 'changed-macs',
      write: each<ChangedMac>((draft, { port, from, to }) =>
        changeMac(draft, port, formatMac(from), formatMac(to)),
      ),
      // The address belongs to another endpoint. `midonet flows` shows the packets that source validation drops.
      rejected: ({ port }, error) => log('port %s: cannot change the MAC address: %s', port, error),
      pauseMs: macPauseMs,
    })
    this.#health = new WriteQueue(scope, { name: 'member-health', write: each(writeHealth) })
  }

  /** Queues updates and starts to write them. */
  add(updates: readonly SharedUpdate[]): void {
    for (const update of updates)
      if (update.kind === 'changedMac') this.#macs.add(update.value.port, update.value)
      else if (update.kind === 'natRequest') this.#nat.add(update.id, update.value)
      else if (update.kind === 'portActive') this.#active.add(update.id, update)
      else this.#learned.add(`${update.kind} ${update.id}`, update)
  }

  /** Queues the result of a health check. */
  addHealth(health: MemberHealth): void {
    this.#health.add(health.member, health)
  }
}

/** Returns whether an update activates the port of an endpoint that no container has joined yet. */
function precedesJoin(store: Pick<Store, 'get'>, { kind, id, value }: LearnedEntry): boolean {
  const endpoint =
    kind === 'portActive' && value !== undefined ? store.get('endpoint', id) : undefined
  return endpoint !== undefined && endpoint.sandbox === undefined
}

/** Stores the status of a pool member, unless the member was deleted or already has that status. */
function writeHealth(draft: Draft, { member, status }: MemberHealth): void {
  const known = draft.get('poolMember', member)
  if (known !== undefined && known.status !== status) draft.put('poolMember', { ...known, status })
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
  if (
    referencesOf(entry).some((reference) => draft.get(reference.kind, reference.id) === undefined)
  )
    return
  if (JSON.stringify(known) !== JSON.stringify(value)) draft.put(kind, value)
}
