/**
 * One OVSDB connection to a switch. Every host in the zone connects, but only the holder of the database lock
 * reads and writes the tables and publishes the switch's state.
 */
import type { Duplex } from 'node:stream'
import { isDeepStrictEqual } from 'node:util'
import type { Vtep, VtepState } from '../../topology/model.ts'
import type { Store } from '../../topology/store/store.ts'
import { type LogicalSwitch, wantedSwitches } from './desired.ts'
import { type Difference, differenceOf } from './diff.ts'
import { VtepError } from './error.ts'
import { objectOf } from './json-stream.ts'
import { LocalMacs } from './local-macs.ts'
import { type Operation, Ovsdb } from './ovsdb.ts'
import { describeSwitch, findTunnelIp } from './state.ts'
import { database, SwitchTables } from './tables.ts'

const lock = 'midonet'
const limits = {
  /** The maximum number of diffs per synchronization, in case a switch does not retain changes. */
  differences: 100,
  /** The maximum number of rejections. A row may disappear between reading it and the transaction. */
  refusals: 3,
} as const

/** The dependencies of a session. */
export interface SessionSettings {
  readonly store: Store
  readonly host: string
  /** Requests a synchronization. */
  readonly wake: () => void
}

/** Synchronizes one switch with the store while this host holds the lock. */
export class Session {
  readonly ovsdb: Ovsdb
  readonly #settings: SessionSettings
  readonly #localMacs: LocalMacs
  #lock: 'unasked' | 'waiting' | 'held' | 'unsupported' = 'unasked'
  /** The switch's tables. Only the owner has them. */
  #tables: SwitchTables | undefined
  #monitorsMacs = false

  constructor(socket: Duplex, settings: SessionSettings) {
    this.#settings = settings
    this.#localMacs = new LocalMacs(settings.store, settings.host)
    this.ovsdb = new Ovsdb(socket, (method, params) => {
      if (method === 'update') this.#tables?.update(params[1])
      if (method === 'locked') this.#lock = 'held'
      if (method === 'stolen') this.ovsdb.close('another controller has taken its lock')
      settings.wake()
    })
    void this.ovsdb.ended.then(settings.wake)
  }

  get isOwner(): boolean {
    return this.#tables !== undefined && this.ovsdb.isOpen
  }

  /** Synchronizes the switch and the store if this host is the owner. @throws VtepError, StoreError */
  async sync(vtep: Vtep): Promise<void> {
    const { store, host } = this.#settings
    if (!(await this.#mayOwn(vtep))) return
    const tables = this.#tables ?? (await this.#monitor())
    const end = findTunnelIp(store, vtep, tables)
    const found =
      'problem' in end
        ? { problems: [end.problem], localMacs: 0, remoteMacs: 0 }
        : await this.#serve(vtep, tables, end.tunnelIp)
    await this.#writeState(describeSwitch(store, vtep, tables, { host, ...found }))
  }

  /** Removes MidoNet's configuration from the switch if this host is the owner. @throws VtepError */
  async clear(vtep: Vtep): Promise<void> {
    if (this.#tables !== undefined) await this.#converge(vtep, this.#tables, [])
  }

  async #mayOwn({ id }: Vtep): Promise<boolean> {
    if (this.#lock === 'unasked') await this.#requestLock()
    if (this.#lock !== 'unsupported') return this.#lock === 'held'
    // If the switch does not support locks, the owner is the host that wrote the switch's state to the store.
    const { store, host } = this.#settings
    const emptyState = { name: '', description: '', ports: [], localMacs: 0, remoteMacs: 0 }
    if (store.get('vtepState', id) === undefined)
      await this.#writeState({ id, host, ...emptyState, problems: [] })
    const isLocal = store.get('vtepState', id)?.host === host
    if (!isLocal && this.isOwner) this.ovsdb.close('another host controls it now')
    return isLocal
  }

  async #requestLock(): Promise<void> {
    try {
      await this.ovsdb.call('lock', [lock], (result) => {
        this.#lock = objectOf(result).locked === true ? 'held' : 'waiting'
      })
    } catch (error) {
      if (!isRejection(error)) throw error
      this.#lock = 'unsupported'
    }
  }

  async #monitor(): Promise<SwitchTables> {
    const tables = new SwitchTables(await this.ovsdb.call('get_schema', [database]))
    await this.ovsdb.call(
      'monitor',
      [database, 'others', tables.monitorRequests('others')],
      (rows) => {
        tables.update(rows)
        this.#tables = tables
      },
    )
    if (!this.ovsdb.isOpen) throw await this.ovsdb.ended
    return tables
  }

  async #monitorMacs(tables: SwitchTables): Promise<void> {
    if (this.#monitorsMacs) return
    await this.ovsdb.call(
      'monitor',
      [database, 'remoteMacs', tables.monitorRequests('remoteMacs')],
      (rows) => {
        tables.forgetRemoteMacs()
        tables.update(rows)
        this.#monitorsMacs = true
      },
    )
    if (!this.ovsdb.isOpen) throw await this.ovsdb.ended
  }

  /**
   * Pauses the monitor, because echoing each row slows a bulk write. The next synchronization reads the rows
   * back.
   */
  async #stopMonitoringMacs(): Promise<void> {
    await this.ovsdb.call('monitor_cancel', ['remoteMacs'])
    this.#monitorsMacs = false
    this.#settings.wake()
  }

  async #serve(vtep: Vtep, tables: SwitchTables, tunnelIp: string) {
    const { store } = this.#settings
    const faults = tables.physicalSwitch(vtep.managementIp)?.switch_fault_status
    if (vtep.replication === undefined && faults?.includes('unsupported_source_node_replication'))
      await this.#stopReplicating(vtep.id)
    const { hasReplicationMode } = tables
    const wanted = wantedSwitches(store, vtep, { tunnelIp, hasReplicationMode })
    const { existing, problems } = await this.#converge(vtep, tables, wanted)
    // This must come last, so that a VNI with another use on the switch is never connected to the bridge.
    for (const { port } of existing.values()) await this.#writeTunnel(port)
    const localMacs = await this.#localMacs.sync(tables, existing)
    const remoteMacs = [...existing.values()].reduce((sum, { macs }) => sum + macs.size, 0)
    return { tunnelIp, problems: [...problems], localMacs, remoteMacs }
  }

  /** Applies differences until none is left. A server sends updates before its response, so `tables` is current. */
  async #converge(
    vtep: Vtep,
    tables: SwitchTables,
    wanted: readonly LogicalSwitch[],
  ): Promise<Pick<Difference, 'existing' | 'problems'>> {
    let hasMacs = false
    for (let [count, rejections] = [0, 0]; count < limits.differences; count++) {
      if (!hasMacs) await this.#monitorMacs(tables)
      const { transactions, isBulk, existing, problems } = differenceOf(
        tables,
        vtep,
        wanted,
        hasMacs,
      )
      if (transactions.length === 0) return { existing, problems }
      try {
        if (isBulk) await this.#stopMonitoringMacs()
        await this.#commit(transactions)
        hasMacs ||= isBulk
      } catch (error) {
        if (!isRejection(error)) throw error
        if (++rejections === limits.refusals)
          return { existing, problems: [`it rejected a change: ${error.message}`] }
      }
    }
    throw new VtepError('PROTOCOL', 'the switch does not retain its configuration')
  }

  /** Commits with two transactions in flight, so that the switch works while a response is being read. */
  async #commit(transactions: Difference['transactions']): Promise<void> {
    const guard: readonly Operation[] = this.#lock === 'held' ? [{ op: 'assert', lock }] : []
    const waiting = transactions.values()
    const send = async () => {
      for (const operations of waiting)
        await this.ovsdb.transact(database, [...guard, ...operations])
    }
    for (const outcome of await Promise.allSettled([send(), send()]))
      if (outcome.status === 'rejected') throw outcome.reason
  }

  /** Persists the setting, because the fault clears as soon as replication is no longer requested. */
  async #stopReplicating(id: string): Promise<void> {
    await this.#settings.store.transact((draft) => {
      const vtep = draft.get('vtep', id)
      if (vtep !== undefined) draft.put('vtep', { replication: 'service_node', ...vtep })
    })
  }

  async #writeTunnel({ id, vni, tunnel }: LogicalSwitch['port']): Promise<void> {
    const { store } = this.#settings
    if (isDeepStrictEqual(store.get('vtepPort', id)?.tunnel, tunnel)) return
    await store.transact((draft) => {
      const port = draft.get('vtepPort', id)
      if (port?.vni === vni) draft.put('vtepPort', { ...port, tunnel })
    })
  }

  async #writeState(state: VtepState): Promise<void> {
    const { store, host } = this.#settings
    if (isDeepStrictEqual(store.get('vtepState', state.id), state)) return
    await store.transact((draft) => {
      const owner = this.#lock === 'held' ? host : (draft.get('vtepState', state.id)?.host ?? host)
      if (owner === host && this.ovsdb.isOpen && draft.get('vtep', state.id) !== undefined)
        draft.put('vtepState', state)
    })
  }
}

function isRejection(error: unknown): error is VtepError {
  return error instanceof VtepError && error.code === 'REFUSED'
}
