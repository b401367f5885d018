/** Publication of the MAC addresses that a switch has learned, as entries on the switch's port in the store. */
import type { ObjectOf } from '../../topology/model.ts'
import { macSchema } from '../../topology/schema/field.ts'
import { learnedMacId } from '../../topology/schema/host.ts'
import type { Draft, Store } from '../../topology/store/store.ts'
import type { LogicalSwitch } from './desired.ts'
import type { SwitchTables } from './tables.ts'

const limits = {
  /** Facts in one transaction: etcd compares each and what it names. */
  batch: 25,
  /** Of one switch; frames to further ones are flooded. */
  macs: 20_000,
} as const

type Fact = ObjectOf<'learnedMac'>

export class LocalMacs {
  readonly #store: Store
  readonly #host: string
  /** The rows that were there the last time; undefined before the first. */
  #seen: ReadonlySet<string> | undefined

  constructor(store: Store, host: string) {
    this.#store = store
    this.#host = host
  }

  /**
   * Writes what has changed, and says how many addresses there are. A switch remembers a station long
   * after it has left, so only a new row counts against a fact that has it elsewhere.
   */
  async share(tables: SwitchTables, standing: ReadonlyMap<string, LogicalSwitch>): Promise<number> {
    const [store, host] = [this.#store, this.#host]
    const [seen, ids] = [new Set<string>(), new Set<string>()]
    const news: Fact[] = []
    for (const [uuid, { MAC: mac, logical_switch }] of tables.rows('Ucast_Macs_Local')) {
      const port = store.get('port', standing.get(logical_switch)?.port.id ?? '')
      if (port?.kind !== 'bridge' || ids.size >= limits.macs) continue
      const { bridge, vlan = 0 } = port
      const id = learnedMacId(bridge, vlan, mac)
      const known = store.get('learnedMac', id)
      if (known === undefined && !macSchema.safeParse(mac).success) continue
      seen.add(uuid)
      ids.add(id)
      const isNews = known?.port === port.id ? known.host !== host : this.#seen?.has(uuid) === false
      if (known === undefined || isNews) news.push({ id, bridge, vlan, mac, port: port.id, host })
    }
    await inBatches(store, news, (draft, fact) => {
      if (draft.get('port', fact.port) !== undefined) draft.put('learnedMac', fact)
    })
    this.#seen = seen
    const ports = new Set([...standing.values()].map(({ port }) => port.id))
    await withdrawMacs(store, host, ({ id, port }) => ports.has(port) && !ids.has(id))
    return ids.size
  }
}

/** Takes back facts of this host. Those of others are theirs, and go with their leases. */
export function withdrawMacs(
  store: Store,
  host: string,
  isGone: (fact: Fact) => boolean,
): Promise<void> {
  const goes = (fact: Fact | undefined) => fact?.host === host && isGone(fact)
  return inBatches(store, store.list('learnedMac').filter(goes), (draft, { id }) => {
    if (goes(draft.get('learnedMac', id))) draft.delete('learnedMac', id)
  })
}

async function inBatches(
  store: Store,
  facts: readonly Fact[],
  write: (draft: Draft, fact: Fact) => void,
): Promise<void> {
  for (let at = 0; at < facts.length; at += limits.batch)
    await store.transact((draft) => {
      for (const fact of facts.slice(at, at + limits.batch)) write(draft, fact)
    })
}
