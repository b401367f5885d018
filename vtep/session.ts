/**
 * One OVSDB connection to a switch. Every host in the zone connects, but only the holder of the database lock
 * reads and writes the tables and publishes the switch's state.
 *
 * A database may describe several switches (vtep(5)), and has one lock for all of them. Its holder therefore serves
 * each switch whose session on this host has reached the same database.
 */
import type { Duplex } from 'node:stream'
import { isDeepStrictEqual } from 'node:util'
import type { Vtep, VtepState } from '../topology/model.ts'
import type { Store } from '../topology/store/store.ts'
import { type LogicalSwitch, type SharedSwitch, shareSwitches, wantedSwitches } from './desired.ts'
import { type Difference, differenceOf } from './diff.ts'
import { VtepError } from './error.ts'
import { objectOf } from './json-stream.ts'
import { LocalMacs } from './local-macs.ts'
import { type Operation, Ovsdb } from './ovsdb.ts'
import { describeSwitch, findTunnelIp } from './state.ts'
import { database, readSwitchRows, SwitchTables, selectSwitches } from './tables.ts'

const lock = 'midonet'
const limits = {
  /** The maximum number of diffs per synchronization, in case a switch does not retain changes. */
  differences: 100,
  /** The maximum number of rejections. A row may disappear between reading it and the transaction. */
  refusals: 3,
  /** The interval for reading which switches the database describes. */
  identifyMs: 5_000,
} as const

/** The dependencies of a session. */
export interface VtepSessionDependencies {
  readonly store: Store
  readonly host: string
  /** Requests a synchronization. */
  readonly wake: () => void
  /** Returns the open sessions of this host, by the id of their switch. */
  readonly sessions: () => ReadonlyMap<string, VtepSession>
}

/** Synchronizes one switch with the store while this host holds the lock. */
export class VtepSession {
  readonly ovsdb: Ovsdb
  readonly #dependencies: VtepSessionDependencies
  /** The switches of the last synchronization, by id. */
  #served = new Map<string, { readonly vtep: Vtep; readonly localMacs: LocalMacs }>()
  /** The UUIDs of the database's physical switches, and that of this session's switch if there are several. */
  #rows: { all: ReadonlySet<string>; own: string | undefined; readMs: number } | undefined
  #lock: 'unasked' | 'waiting' | 'held' | 'unsupported' = 'unasked'
  /** The switch's tables. Only the owner has them. */
  #tables: SwitchTables | undefined
  #monitorsMacs = false

  constructor(socket: Duplex, dependencies: VtepSessionDependencies) {
    this.#dependencies = dependencies
    this.ovsdb = new Ovsdb(socket, (method, params) => {
      if (method === 'update') this.#tables?.update(params[1])
      if (method === 'locked') this.#lock = 'held'
      if (method === 'stolen') this.ovsdb.close('another controller has taken its lock')
      dependencies.wake()
    })
    void this.ovsdb.ended.then(dependencies.wake)
  }

  get isOwner(): boolean {
    return this.#tables !== undefined && this.ovsdb.isOpen
  }

  /** Returns whether this session synchronizes a switch. */
  serves(vtep: string): boolean {
    return this.isOwner && this.#served.has(vtep)
  }

  /** Synchronizes the database and the store if this host is the owner. @throws VtepError, StoreError */
  async sync(vtep: Vtep): Promise<void> {
    await this.#identify(vtep)
    if (!(await this.#mayOwn(vtep))) return
    await this.#serve(this.#tables ?? (await this.#monitor()), [vtep, ...this.#siblingsOf(vtep)])
  }

  /** Removes a deleted switch's configuration if this host is the owner. @throws VtepError, StoreError */
  async clear(vtep: Vtep): Promise<void> {
    if (this.#tables !== undefined) await this.#serve(this.#tables, this.#siblingsOf(vtep))
  }

  async #identify({ managementIp }: Vtep): Promise<void> {
    const { store, sessions } = this.#dependencies
    const readMs = performance.now()
    const isRecent = this.#rows !== undefined && readMs - this.#rows.readMs < limits.identifyMs
    if (isRecent || store.list('vtep').length < 2) return
    const [result] = await this.ovsdb.transact(database, [selectSwitches])
    const rows = readSwitchRows(result)
    const own =
      rows.size < 2 ? undefined : [...rows].find(([, ips]) => ips.includes(managementIp))?.[0]
    const hasChanged = own !== this.#rows?.own
    this.#rows = { all: new Set(rows.keys()), own, readMs }
    if (hasChanged) for (const session of sessions().values()) session.#dependencies.wake()
  }

  /** Returns the other switches of the zone that this database describes. */
  #siblingsOf({ id, zone }: Vtep): readonly Vtep[] {
    const { store, sessions } = this.#dependencies
    return [...sessions()].flatMap(([other, session]) => {
      const vtep = store.get('vtep', other)
      const row = session.#rows?.own
      const isSibling =
        row !== undefined && row !== this.#rows?.own && this.#rows?.all.has(row) === true
      return isSibling && other !== id && vtep?.zone === zone ? [vtep] : []
    })
  }

  async #mayOwn(vtep: Vtep): Promise<boolean> {
    if (this.#lock === 'unasked') await this.#requestLock()
    if (this.#lock !== 'unsupported') return this.#lock === 'held'
    // If the switch does not support locks, the owner is the host that wrote the switch's state to the store.
    const { store, host } = this.#dependencies
    const { id } = vtep
    if (this.#siblingsOf(vtep).some((other) => other.id < id)) {
      if (this.isOwner) this.ovsdb.close('the session of another switch controls its database now')
      return false
    }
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
    this.#dependencies.wake()
  }

  async #serve(tables: SwitchTables, vteps: readonly Vtep[]): Promise<void> {
    const { store, host } = this.#dependencies
    const before = this.#served
    const deleted = [...before.values()].flatMap(({ vtep }) =>
      store.get('vtep', vtep.id) ? [] : [vtep],
    )
    const ends = vteps
      .toSorted((a, b) => (a.id < b.id ? -1 : 1))
      .map((vtep) => ({
        vtep,
        localMacs: before.get(vtep.id)?.localMacs ?? new LocalMacs(store, host),
        ...findTunnelIp(store, vtep, tables),
      }))
    // A deleted switch stays in the list until its rows are gone.
    for (const end of ends) before.set(end.vtep.id, end)
    const usable = ends.filter((end) => 'tunnelIp' in end)
    const wanted = shareSwitches(await this.#wantedBy(tables, usable))
    const managed = [...usable.map(({ vtep }) => vtep), ...deleted]
    const { existing, problems } = await this.#converge(managed, tables, wanted)
    this.#served = new Map(ends.map((end) => [end.vtep.id, end]))
    for (const { vtep, localMacs, ...end } of ends) {
      const found =
        'problem' in end
          ? { problems: [end.problem], localMacs: 0, remoteMacs: 0 }
          : {
              ...end,
              problems: problems.flatMap((problem) =>
                problem.vtep === vtep.id ? [problem.text] : [],
              ),
              ...(await this.#publish(tables, partsOf(existing, vtep), localMacs)),
            }
      await this.#writeState(describeSwitch(store, vtep, tables, { host, ...found }))
    }
  }

  async #wantedBy(
    tables: SwitchTables,
    ends: readonly { readonly vtep: Vtep; readonly tunnelIp: string }[],
  ): Promise<readonly LogicalSwitch[]> {
    const { hasReplicationMode } = tables
    const wanted: LogicalSwitch[] = []
    for (const { vtep, tunnelIp } of ends) {
      const faults = tables.physicalSwitch(vtep.managementIp)?.switch_fault_status
      if (vtep.replication === undefined && faults?.includes('unsupported_source_node_replication'))
        await this.#stopReplicating(vtep.id)
      wanted.push(
        ...wantedSwitches(this.#dependencies.store, vtep, { tunnelIp, hasReplicationMode }, wanted),
      )
    }
    return wanted
  }

  /** Stores the tunnels and the MAC addresses of one switch. Returns the numbers of addresses. */
  async #publish(
    tables: SwitchTables,
    existing: ReadonlyMap<string, LogicalSwitch>,
    local: LocalMacs,
  ) {
    // This must come last, so that a VNI with another use on the switch is never connected to the bridge.
    for (const { port } of existing.values()) await this.#writeTunnel(port)
    const localMacs = await local.sync(tables, existing)
    const remoteMacs = [...existing.values()].reduce((sum, { macs }) => sum + macs.size, 0)
    return { localMacs, remoteMacs }
  }

  /** Applies differences until none is left. A server sends updates before its response, so `tables` is current. */
  async #converge(
    vteps: readonly Vtep[],
    tables: SwitchTables,
    wanted: readonly SharedSwitch[],
  ): Promise<Pick<Difference, 'existing' | 'problems'>> {
    let hasMacs = false
    let rejections = 0
    for (let count = 0; count < limits.differences; count++) {
      if (!hasMacs) await this.#monitorMacs(tables)
      const { transactions, isBulk, existing, problems } = differenceOf(
        tables,
        vteps,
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
        const text = `it rejected a change: ${error.message}`
        if (++rejections === limits.refusals)
          return { existing, problems: vteps.map(({ id }) => ({ vtep: id, text })) }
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
    await this.#dependencies.store.transact((draft) => {
      const vtep = draft.get('vtep', id)
      if (vtep !== undefined) draft.put('vtep', { replication: 'service_node', ...vtep })
    })
  }

  async #writeTunnel({ id, vni, tunnel }: LogicalSwitch['port']): Promise<void> {
    const { store } = this.#dependencies
    if (isDeepStrictEqual(store.get('vtepPort', id)?.tunnel, tunnel)) return
    await store.transact((draft) => {
      const port = draft.get('vtepPort', id)
      if (port?.vni === vni) draft.put('vtepPort', { ...port, tunnel })
    })
  }

  async #writeState(state: VtepState): Promise<void> {
    const { store, host } = this.#dependencies
    if (isDeepStrictEqual(store.get('vtepState', state.id), state)) return
    await store.transact((draft) => {
      const owner = this.#lock === 'held' ? host : (draft.get('vtepState', state.id)?.host ?? host)
      if (owner === host && this.ovsdb.isOpen && draft.get('vtep', state.id) !== undefined)
        draft.put('vtepState', state)
    })
  }
}

/** Returns one switch's part of each logical switch, by UUID. */
function partsOf(
  existing: Difference['existing'],
  { id }: Vtep,
): ReadonlyMap<string, LogicalSwitch> {
  return new Map(
    [...existing].flatMap(([uuid, { parts }]) =>
      parts.flatMap((part) => (part.port.vtep === id ? [[uuid, part] as const] : [])),
    ),
  )
}

function isRejection(error: unknown): error is VtepError {
  return error instanceof VtepError && error.code === 'REFUSED'
}
