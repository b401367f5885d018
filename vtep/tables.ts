/** A copy of a switch's tables (schema `hardware_vtep`, vtep(5)), kept current by a monitor. */
import { VtepError } from './error.ts'
import { type JsonObject, objectOf } from './json-stream.ts'

/** The name of the OVSDB database of a hardware VTEP. */
export const database = 'hardware_vtep'
/** The maximum number of rows in one table. */
const rowsMax = 500_000

/** Reads an atom in the notation of RFC 7047, section 5.1. A UUID is returned as text. */
function text(value: unknown): string {
  const atom = Array.isArray(value) && value[0] === 'uuid' ? value[1] : value
  return typeof atom === 'string' || typeof atom === 'number' ? String(atom) : ''
}

/** Reads a set. A set with one element may be encoded as that element. */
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

/** The monitored columns of each table, with their parsers. */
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
  Ucast_Macs_Local: { MAC: mac, logical_switch: text, locator: text },
  Ucast_Macs_Remote: { MAC: mac, logical_switch: text, locator: text },
  Mcast_Macs_Remote: { MAC: mac, logical_switch: text, locator_set: text },
} as const

/** The id of a monitor. Remote MAC addresses have a separate monitor, which is cancelled during bulk writes. */
export type Monitor = 'remoteMacs' | 'others'
/** The name of a monitored table. */
export type Table = keyof typeof readers
/** A parsed row of a table. */
export type Row<T extends Table> = {
  readonly [C in keyof (typeof readers)[T]]: (typeof readers)[T][C] extends (
    value: unknown,
  ) => infer V
    ? V
    : never
}

/** The operation whose result `readSwitchRows` parses. */
export const selectSwitches = {
  op: 'select',
  table: 'Physical_Switch',
  where: [],
  columns: ['_uuid', 'management_ips'],
} as const

/** Returns the management addresses of a database's physical switches, by row UUID. */
export function readSwitchRows(result: unknown): ReadonlyMap<string, readonly string[]> {
  const { rows } = objectOf(result)
  const all = Array.isArray(rows) ? rows.map(objectOf) : []
  return new Map(all.map((row) => [text(row._uuid), set(row.management_ips)]))
}

/** The cached rows of one database. */
export class SwitchTables {
  readonly #schema: JsonObject
  readonly #rows = new Map(
    Object.keys(readers).map((table) => [table, new Map<string, JsonObject>()]),
  )

  /** `schema` is the response to `get_schema`. The available columns depend on the schema version. */
  constructor(schema: unknown) {
    this.#schema = objectOf(objectOf(schema).tables)
  }

  /** Whether logical switches have a configurable replication mode. */
  get hasReplicationMode(): boolean {
    return this.#has('Logical_Switch', 'replication_mode')
  }

  /** Returns the tables and columns for a `monitor` request. */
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

  /** Returns the rows of a table by UUID. */
  rows<T extends Table>(table: T): ReadonlyMap<string, Row<T>> {
    // The table's parsers created these rows, but the type system cannot express that.
    return this.#rows.get(table) as Map<string, Row<T>>
  }

  /** Applies <table-updates> (RFC 7047, section 4.1.6). @throws VtepError code `PROTOCOL` */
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

  /** Returns the physical switch with this management address, or the only switch if the database has just one. */
  physicalSwitch(managementIp: string): Row<'Physical_Switch'> | undefined {
    const all = [...this.rows('Physical_Switch').values()]
    return all.length === 1
      ? all[0]
      : all.find((device) => device.management_ips.includes(managementIp))
  }

  /** Returns the ports of that physical switch by UUID. */
  physicalPorts(managementIp: string): ReadonlyMap<string, Row<'Physical_Port'>> {
    const portIds = new Set(this.physicalSwitch(managementIp)?.ports)
    return new Map([...this.rows('Physical_Port')].filter(([uuid]) => portIds.has(uuid)))
  }

  #has(table: string, column: string): boolean {
    return column in objectOf(objectOf(this.#schema[table]).columns)
  }
}
