/**
 * The next OVSDB transactions that move a switch's tables towards the desired state. MidoNet manages the
 * logical switches that have its description, their remote MAC addresses, and their VLAN bindings.
 */
import type { Vtep } from '../topology/model.ts'
import { valueAt } from '../values/lookup.ts'
import type { SharedSwitch } from './desired.ts'
import type { JsonObject } from './json-stream.ts'
import type { Operation } from './ovsdb.ts'
import type { SwitchTables } from './tables.ts'

/** The maximum size of a transaction. A switch's processing time grows faster than the size. */
export const operationsMax = 1_000

const unknownDst = 'unknown-dst'
const macTables = ['Ucast_Macs_Local', 'Ucast_Macs_Remote', 'Mcast_Macs_Local', 'Mcast_Macs_Remote']

/** A reference to an existing row, or to a row that the same transaction inserts. */
type Reference = readonly ['uuid' | 'named-uuid', string]

/** A switch whose rows MidoNet manages. */
type Managed = Pick<Vtep, 'id' | 'managementIp'>

/** A problem of one switch. */
export interface Conflict {
  readonly vtep: string
  readonly text: string
}

/** The next changes to a database's tables. */
export interface Difference {
  /** Empty if nothing more can be changed. */
  readonly transactions: readonly (readonly Operation[])[]
  /** Whether there are several transactions that together update all remote MAC addresses. */
  readonly isBulk: boolean
  /**
   * The conflicts that prevent the desired state, with remedies. The list is complete if there are no
   * transactions.
   */
  readonly problems: readonly Conflict[]
  /** The desired logical switches that exist on the switch, by UUID. */
  readonly existing: ReadonlyMap<string, SharedSwitch>
}

/** Returns the next changes. Call it again after applying them, until none are left. `hasMacs` skips remote MACs. */
export function differenceOf(
  tables: SwitchTables,
  vteps: readonly Managed[],
  wanted: readonly SharedSwitch[],
  hasMacs = false,
): Difference {
  const plan = new Plan(tables)
  // Each step depends on the rows of the earlier steps. VLANs are bound last, when everything else is ready.
  const steps = [
    () => plan.removeSwitches(vteps, wanted),
    () => plan.putSwitches(wanted),
    () => plan.putFloods(),
    () => hasMacs || plan.putMacs(),
    () => {
      for (const vtep of vteps) plan.bindVlans(vtep)
    },
  ]
  for (const step of steps) if (plan.transactions.length === 0) step()
  return plan
}

class Plan implements Difference {
  isBulk = false
  readonly problems: Conflict[] = []
  readonly existing = new Map<string, SharedSwitch>()
  /** The transactions that are full. `#operations` is the transaction under construction. */
  readonly #closed: Operation[][] = []
  #operations: Operation[] = []
  #hasNamedRows = false
  readonly #tables: SwitchTables
  /** The locators by address. OVSDB rejects duplicates and garbage-collects unreferenced locators. */
  readonly #locators = new Map<string, Reference>()

  constructor(tables: SwitchTables) {
    this.#tables = tables
    for (const [uuid, { dst_ip, tunnel_key }] of tables.rows('Physical_Locator'))
      if (tunnel_key === undefined) this.#locators.set(dst_ip, ['uuid', uuid])
  }

  get transactions(): readonly Operation[][] {
    return this.#operations.length === 0 ? this.#closed : [...this.#closed, this.#operations]
  }

  removeSwitches(vteps: readonly Managed[], wanted: readonly SharedSwitch[]): void {
    const managed = new Set(vteps.map(({ id }) => descriptionOf(id)))
    const names = new Set(wanted.map(({ name }) => name))
    for (const [uuid, { name, description }] of this.#tables.rows('Logical_Switch')) {
      if (!managed.has(description) || names.has(name) || !this.#makeRoom()) continue
      for (const [port, { vlan_bindings }] of this.#tables.rows('Physical_Port'))
        for (const [vlan, bound] of vlan_bindings)
          if (bound === uuid) this.#mutateVlan(port, 'delete', vlan, uuid)
      // MAC rows refer to the logical switch and would block its deletion.
      const where = [['logical_switch', '==', ['uuid', uuid]]]
      for (const table of macTables) this.#operations.push({ op: 'delete', table, where })
      this.#delete('Logical_Switch', uuid)
    }
  }

  putSwitches(wanted: readonly SharedSwitch[]): void {
    const rows = [...this.#tables.rows('Logical_Switch')]
    const byName = new Map(rows.map(([uuid, row]) => [row.name, { uuid, ...row }]))
    const names = new Set(wanted.map(({ name }) => name))
    const others = [...byName.values()].filter(({ name }) => !names.has(name))
    for (const segment of wanted) {
      const { vni, tunnel } = segment.port
      const holder = others.find(({ tunnel_key }) => tunnel_key === String(vni))
      if (holder !== undefined) {
        const what = `VNI ${vni} is used by logical switch ${holder.name}, which MidoNet does not manage`
        const text = `${what}; remove that switch, or give it a VNI below 10000`
        for (const { port } of segment.parts) this.problems.push({ vtep: port.vtep, text })
        continue
      }
      const mode = this.#tables.hasReplicationMode ? tunnel.replication : undefined
      const found = byName.get(segment.name)
      const description = descriptionOf(segment.port.vtep)
      const isSame = found?.tunnel_key === String(vni) && found.replication_mode === mode
      if (isSame && found.description === description) this.existing.set(found.uuid, segment)
      else if (this.#makeRoom()) {
        const row = { name: segment.name, description, tunnel_key: vni, replication_mode: mode }
        this.#put('Logical_Switch', found?.uuid, row)
      }
    }
  }

  putFloods(): void {
    const found = new Map<string, { uuid: string; locator_set: string }>()
    for (const [uuid, row] of this.#tables.rows('Mcast_Macs_Remote'))
      if (row.MAC === unknownDst) found.set(row.logical_switch, { uuid, ...row })
    for (const [uuid, { floodTo }] of this.existing) {
      const row = found.get(uuid)
      const set = valueAt(this.#tables.rows('Physical_Locator_Set'), row?.locator_set)
      const flooded = set?.locators.map((locator) => this.#addressOf(locator)).sort()
      if (String(flooded) === String(floodTo) || !this.#makeRoom()) continue
      const locators = ['set', floodTo.map((address) => this.#locator(address))]
      this.#put('Mcast_Macs_Remote', row?.uuid, {
        MAC: unknownDst,
        logical_switch: ['uuid', uuid],
        locator_set: this.#insertNamed('Physical_Locator_Set', { locators }),
      })
    }
  }

  putMacs(): void {
    const table = 'Ucast_Macs_Remote'
    const advertised = new Map([...this.existing.keys()].map((uuid) => [uuid, new Set<string>()]))
    for (const [uuid, { MAC, logical_switch, locator }] of this.#tables.rows(table)) {
      if (!this.#makeRoom()) return
      const macs = advertised.get(logical_switch)
      if (macs === undefined) continue
      const address = this.existing.get(logical_switch)?.macs.get(MAC)
      if (address === undefined || macs.has(MAC)) this.#delete(table, uuid)
      else if (address !== this.#addressOf(locator))
        this.#put(table, uuid, { locator: this.#locator(address) })
      macs.add(MAC)
    }
    for (const [uuid, { macs }] of this.existing)
      for (const [MAC, address] of macs) {
        if (!this.#makeRoom()) return
        if (advertised.get(uuid)?.has(MAC)) continue
        const row = { MAC, logical_switch: ['uuid', uuid], locator: this.#locator(address) }
        this.#put(table, undefined, row)
      }
    this.isBulk = this.#closed.length > 0
  }

  bindVlans({ id: vtep, managementIp }: Managed): void {
    const report = (text: string) => this.problems.push({ vtep, text })
    const wanted = new Map<string, Map<number, string>>()
    for (const [uuid, { parts }] of this.existing)
      for (const { physicalPort, vlan } of parts.find(({ port }) => port.vtep === vtep)?.bindings ??
        [])
        wanted.set(physicalPort, (wanted.get(physicalPort) ?? new Map()).set(vlan, uuid))
    for (const [port, { name, vlan_bindings }] of this.#tables.physicalPorts(managementIp)) {
      if (!this.#makeRoom()) return
      const vlans = wanted.get(name)
      wanted.delete(name)
      for (const [vlan, bound] of vlan_bindings)
        if (this.existing.has(bound) && vlans?.get(vlan) !== bound)
          this.#mutateVlan(port, 'delete', vlan, bound)
      for (const [vlan, uuid] of vlans ?? []) {
        const bound = vlan_bindings.get(vlan)
        if (bound !== undefined && !this.existing.has(bound)) {
          const other = this.#tables.rows('Logical_Switch').get(bound)?.name
          const what = `VLAN ${vlan} of port ${name} is bound to logical switch ${other}`
          report(`${what}, which MidoNet does not manage; unbind it, or use another VLAN`)
        } else if (bound !== uuid) this.#mutateVlan(port, 'insert', vlan, uuid)
      }
    }
    for (const name of wanted.keys())
      report(`it has no port ${name}; put the port under OVSDB control, or bind another port`)
  }

  /** Starts a new transaction if the current one is full. Returns false if the UUIDs of new rows are needed first. */
  #makeRoom(): boolean {
    if (this.#operations.length < operationsMax) return true
    if (this.#hasNamedRows) return false
    this.#closed.push(this.#operations)
    this.#operations = []
    return true
  }

  #addressOf(locator: string): string | undefined {
    return this.#tables.rows('Physical_Locator').get(locator)?.dst_ip
  }

  #locator(dst_ip: string): Reference {
    const locator =
      this.#locators.get(dst_ip) ??
      this.#insertNamed('Physical_Locator', { encapsulation_type: 'vxlan_over_ipv4', dst_ip })
    this.#locators.set(dst_ip, locator)
    return locator
  }

  #insertNamed(table: string, row: JsonObject): Reference {
    this.#hasNamedRows = true
    const name = `row${this.#operations.length}`
    this.#operations.push({ op: 'insert', table, row, 'uuid-name': name })
    return ['named-uuid', name]
  }

  #put(table: string, uuid: string | undefined, row: JsonObject): void {
    if (uuid === undefined) this.#operations.push({ op: 'insert', table, row })
    else this.#operations.push({ op: 'update', table, where: whereIs(uuid), row })
  }

  #delete(table: string, uuid: string): void {
    this.#operations.push({ op: 'delete', table, where: whereIs(uuid) })
  }

  /** Neither mutation affects a VLAN that has been bound elsewhere in the meantime (RFC 7047, section 5.1). */
  #mutateVlan(port: string, mutator: 'insert' | 'delete', vlan: number, uuid: string): void {
    const mutations = [['vlan_bindings', mutator, ['map', [[vlan, ['uuid', uuid]]]]]]
    this.#operations.push({ op: 'mutate', table: 'Physical_Port', where: whereIs(port), mutations })
  }
}

function descriptionOf(vtep: string): string {
  return `kept by midonet for vtep ${vtep}`
}

function whereIs(uuid: string): readonly unknown[] {
  return [['_uuid', '==', ['uuid', uuid]]]
}
