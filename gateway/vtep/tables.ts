/** A copy of a switch's tables (schema `hardware_vtep`, vtep(5)), kept current by a monitor. */
import { VtepError } from './error.ts'
import { type JsonObject, objectOf } from './json-stream.ts'

export const database = 'hardware_vtep'
/** Of one table. */
const rowsMax = 500_000

/** Values as RFC 7047, 5.1 writes them; a UUID is read as its text. */
function text(value: unknown): string {
  const atom = Array.isArray(value) && value[0] === 'uuid' ? value[1] : value
  return typeof atom === 'string' || typeof atom === 'number' ? String(atom) : ''
}

/** A set of one element may be written as that element. */
function set(value: unknown): readonly string[] {
  return value === undefined ? [] : (elementsOf('set', value) ?? [value]).map(text)
}

function optional(value: unknown): string | undefined {
  return set(value)[0]
}

function mac(value: unknown): string {
  return text(value).toLowerCase()
}

function byVlan(value: unknown): ReadonlyMap<number, string> {
  const pairs = (elementsOf('map', value) ?? []).filter((pair) => Array.isArray(pair))
  return new Map(pairs.map(([vlan, uuid]) => [Number(text(vlan)), text(uuid)]))
}

function elementsOf(kind: 'set' | 'map', value: unknown): readonly unknown[] | undefined {
  return Array.isArray(value) && value[0] === kind && Array.isArray(value[1]) ? value[1] : undefined
}

/** The columns that matter, and how each is read. */
const readers = {
  Physical_Switch: {
    name: text,
    description: text,
    ports: set,
    management_ips: set,
    tunnel_ips: set,
    switch_fault_status: set,
  },
  Physical_Port: { name: text, vlan_bindings: byVlan, port_fault_status: set },
  Logical_Switch: {
    name: text,
    description: text,
    tunnel_key: optional,
    replication_mode: optional,
  },
  Physical_Locator: { dst_ip: text, tunnel_key: optional },
  Physical_Locator_Set: { locators: set },
  Ucast_Macs_Local: { MAC: mac, logical_switch: text },
  Ucast_Macs_Remote: { MAC: mac, logical_switch: text, locator: text },
  Mcast_Macs_Remote: { MAC: mac, logical_switch: text, locator_set: text },
} as const

/** Remote MAC addresses have a monitor of their own, which is ended while many are written. */
export type Monitor = 'remoteMacs' | 'others'
export type Table = keyof typeof readers
export type Row<T extends Table> = {
  readonly [C in keyof (typeof readers)[T]]: (typeof readers)[T][C] extends (
    value: unknown,
  ) => infer V
    ? V
    : never
}

export class SwitchTables {
  readonly #schema: JsonObject
  readonly #rows = new Map(
    Object.keys(readers).map((table) => [table, new Map<string, JsonObject>()]),
  )

  /** `schema` is the answer to `get_schema`: its versions differ in their columns. */
  constructor(schema: unknown) {
    this.#schema = objectOf(objectOf(schema).tables)
  }

  /** Whether logical switches have a configurable replication mode. */
  get hasReplicationMode(): boolean {
    return this.#has('Logical_Switch', 'replication_mode')
  }

  /** What `monitor` is to ask for. */
  monitorRequests(monitor: Monitor): JsonObject {
    return Object.fromEntries(
      Object.entries(readers)
        .filter(([table]) => (table === 'Ucast_Macs_Remote') === (monitor === 'remoteMacs'))
        .map(([table, columns]) => [
          table,
          { columns: Object.keys(columns).filter((column) => this.#has(table, column)) },
        ]),
    )
  }

  /** Clears the remote MAC addresses before they are monitored again. */
  forgetRemoteMacs(): void {
    this.#rows.get('Ucast_Macs_Remote')?.clear()
  }

  /** By UUID. */
  rows<T extends Table>(table: T): ReadonlyMap<string, Row<T>> {
    // Rows are made by their table's readers; the type system cannot see it.
    return this.#rows.get(table) as Map<string, Row<T>>
  }

  /** Takes <table-updates>, RFC 7047, 4.1.6. @throws VtepError code `PROTOCOL` */
  update(updates: unknown): void {
    for (const [table, columns] of Object.entries(readers)) {
      const rows = this.#rows.get(table) ?? new Map()
      const reading = Object.entries(columns)
      for (const [uuid, update] of Object.entries(objectOf(objectOf(updates)[table]))) {
        const values = objectOf(update).new
        if (values === undefined) rows.delete(uuid)
        else {
          const row: Record<string, unknown> = {}
          for (const [column, read] of reading) row[column] = read(objectOf(values)[column])
          rows.set(uuid, row)
        }
      }
      if (rows.size > rowsMax)
        throw new VtepError('PROTOCOL', `its table ${table} has more than ${rowsMax} rows`)
    }
  }

  /** The switch with this management address; the only one, if the database has no other. */
  physicalSwitch(managementIp: string): Row<'Physical_Switch'> | undefined {
    const all = [...this.rows('Physical_Switch').values()]
    return all.length === 1 ? all[0] : all.find((one) => one.management_ips.includes(managementIp))
  }

  /** The ports of that switch, by UUID. */
  physicalPorts(managementIp: string): ReadonlyMap<string, Row<'Physical_Port'>> {
    const own = new Set(this.physicalSwitch(managementIp)?.ports)
    return new Map([...this.rows('Physical_Port')].filter(([uuid]) => own.has(uuid)))
  }

  #has(table: string, column: string): boolean {
    return column in objectOf(objectOf(this.#schema[table]).columns)
  }
}
