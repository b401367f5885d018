/** Storage of the MAC addresses that a switch has learned, as entries on the switch's port. */

import { learnedMacId } from '../topology/learned.ts'
import type { ObjectOf } from '../topology/model.ts'
import { macSchema } from '../topology/schema/field.ts'
import type { Draft, Store } from '../topology/store/store.ts'
import type { LogicalSwitch } from './desired.ts'
import type { SwitchTables } from './tables.ts'

const limits = {
  /** The maximum number of entries in one transaction. etcd compares each entry and the objects that it refers to. */
  batch: 25,
  /** The maximum number of MAC addresses per switch. Frames to further addresses are flooded. */
  macs: 20_000,
} as const

type MacEntry = ObjectOf<'learnedMac'>

/** Copies the local MAC addresses of one switch to the store. */
export class LocalMacs {
  readonly #store: Store
  readonly #host: string
  /** The row UUIDs of the previous call, or undefined before the first call. */
  #seen: ReadonlySet<string> | undefined

  constructor(store: Store, host: string) {
    this.#store = store
    this.#host = host
  }

  /**
   * Stores the changes and returns the number of addresses. A switch retains a MAC address long after the
   * device has moved, so only a new row overrides an entry on another port.
   */
  async sync(tables: SwitchTables, switches: ReadonlyMap<string, LogicalSwitch>): Promise<number> {
    const store = this.#store
    const host = this.#host
    const seen = new Set<string>()
    const ids = new Set<string>()
    const updates: MacEntry[] = []
    const isShared = tables.rows('Physical_Switch').size > 1
    for (const [uuid, { MAC: mac, logical_switch, locator }] of tables.rows('Ucast_Macs_Local')) {
      const own = switches.get(logical_switch)?.port
      const port = store.get('port', own?.id)
      if (port?.kind !== 'bridge' || ids.size >= limits.macs) continue
      if (isShared && tables.rows('Physical_Locator').get(locator)?.dst_ip !== own?.tunnel.address)
        continue
      const { bridge, vlan = 0 } = port
      const id = learnedMacId(bridge, vlan, mac)
      const known = store.get('learnedMac', id)
      if (known === undefined && !macSchema.safeParse(mac).success) continue
      seen.add(uuid)
      ids.add(id)
      const isUpdate =
        known?.port === port.id ? known.host !== host : this.#seen?.has(uuid) === false
      if (known === undefined || isUpdate)
        updates.push({ id, bridge, vlan, mac, port: port.id, host })
    }
    await inBatches(store, updates, (draft, entry) => {
      if (draft.get('port', entry.port) !== undefined) draft.put('learnedMac', entry)
    })
    this.#seen = seen
    const ports = new Set([...switches.values()].map(({ port }) => port.id))
    await withdrawMacs(store, host, ({ id, port }) => ports.has(port) && !ids.has(id))
    return ids.size
  }
}

/** Deletes the matching entries of this host. The entries of other hosts expire with their leases. */
export function withdrawMacs(
  store: Store,
  host: string,
  isObsolete: (entry: MacEntry) => boolean,
): Promise<void> {
  const shouldDelete = (entry: MacEntry | undefined) => entry?.host === host && isObsolete(entry)
  return inBatches(store, store.list('learnedMac').filter(shouldDelete), (draft, { id }) => {
    if (shouldDelete(draft.get('learnedMac', id))) draft.delete('learnedMac', id)
  })
}

async function inBatches(
  store: Store,
  entries: readonly MacEntry[],
  write: (draft: Draft, entry: MacEntry) => void,
): Promise<void> {
  for (let at = 0; at < entries.length; at += limits.batch)
    await store.transact((draft) => {
      for (const entry of entries.slice(at, at + limits.batch)) write(draft, entry)
    })
}
