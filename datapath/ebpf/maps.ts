/** The maps of one datapath: made anew, or found through the programs of an agent before. */
import { provisionalMax } from '../../packet/connection-life.ts'
import { keyWords } from '../../packet/flow-key.ts'
import type { Arena } from '../linux/syscall.ts'
import { type BpfMap, createMap, describeProgram, type MapShape, openMap } from './bpf.ts'
import { copyConnections, earlierValueSizes } from './conntrack/migrate.ts'
import {
  closedMax,
  connection,
  connectionKey,
  connectionsMax,
  datagram,
  datagramKeySize,
  datagramsMax,
  entriesMax,
  entry,
  flowKeySize,
  flowsMax,
  format,
  type MapName,
  meter,
  portsMax,
  spareConnections,
  table,
  zone,
} from './layout.ts'

export interface Maps {
  readonly byName: Readonly<Record<MapName, BpfMap>>
  /** The connections of an agent before, whose table had another size or form. */
  readonly outgrown: BpfMap | undefined
  /** The memory of `table` and of `entries`. */
  readonly table: Arena
  readonly entries: Arena
}

const shapes: Readonly<Record<MapName, MapShape>> = {
  table: { name: 'table', type: 'array', keySize: 4, valueSize: table.size, count: 1 },
  flows: { name: 'flows', type: 'hash', keySize: flowKeySize, valueSize: 4, count: flowsMax },
  entries: { name: 'entries', type: 'array', keySize: 4, valueSize: entry.size, count: entriesMax },
  ports: { name: 'ports', type: 'hash', keySize: 4, valueSize: 8, count: portsMax },
  meters: { name: 'meters', type: 'hash', keySize: 4, valueSize: meter.size, count: portsMax },
  connections: {
    name: 'connections',
    type: 'recent',
    keySize: connectionKey.size,
    valueSize: connection.size,
    count: connectionsMax + spareConnections,
  },
  closed: {
    name: 'closed',
    type: 'array',
    keySize: 4,
    valueSize: connectionKey.size,
    count: closedMax,
  },
  provisional: {
    name: 'provisional',
    type: 'array',
    keySize: 4,
    valueSize: connectionKey.size,
    count: provisionalMax,
  },
  zones: { name: 'zones', type: 'hash', keySize: 4, valueSize: zone.size, count: portsMax },
  datagrams: {
    name: 'datagrams',
    type: 'recent',
    keySize: datagramKeySize,
    valueSize: datagram.size,
    count: datagramsMax,
  },
}

const earlierConnections: readonly MapShape[] = earlierValueSizes.map((valueSize) => ({
  ...shapes.connections,
  valueSize,
}))

/** Index of the mask's id in the words of a key of `flows`. */
export const maskIdWord = keyWords

/** @throws DatapathError */
export function createMaps(connectionLimit: number = connectionsMax): Maps {
  const maps = withMemory({
    table: createMap(shapes.table),
    flows: createMap(shapes.flows),
    entries: createMap(shapes.entries),
    ports: createMap(shapes.ports),
    meters: createMap(shapes.meters),
    connections: createMap(shapeFor(connectionLimit)),
    closed: createMap(shapes.closed),
    provisional: createMap(shapes.provisional),
    datagrams: createMap(shapes.datagrams),
    zones: createMap(shapes.zones),
  })
  maps.table.view.setUint32(table.format, format, true)
  return maps
}

function shapeFor(connectionLimit: number): MapShape {
  return { ...shapes.connections, count: connectionLimit + spareConnections }
}

/**
 * The maps that a program uses; undefined when they are not as this version makes them. Without a
 * limit the table of connections keeps its size.
 */
export function adoptMaps(programId: number, connectionLimit?: number): Maps | undefined {
  const opened = (describeProgram(programId)?.mapIds ?? [])
    .map((id) => openMap(id, [...Object.values(shapes), ...earlierConnections]))
    .filter((map) => map !== undefined)
  const find = (name: MapName): BpfMap | undefined =>
    opened.find(({ shape }) => shape.name === name)
  const [tableMap, flows, entries, ports, meters] = [
    find('table'),
    find('flows'),
    find('entries'),
    find('ports'),
    find('meters'),
  ]
  if (tableMap && flows && entries && ports && meters) {
    // Versions before this one tracked nothing in the kernel.
    const before = find('connections')
    const kept = before && before.shape.count - spareConnections
    const shape = shapeFor(connectionLimit ?? kept ?? connectionsMax)
    const isRight =
      before?.shape.count === shape.count && before.shape.valueSize === shape.valueSize
    const connections = before !== undefined && isRight ? before : createMap(shape)
    const datagrams = find('datagrams') ?? createMap(shapes.datagrams)
    const zones = find('zones') ?? createMap(shapes.zones)
    const closed = find('closed') ?? createMap(shapes.closed)
    const provisional = find('provisional') ?? createMap(shapes.provisional)
    const known = { table: tableMap, flows, entries, ports, meters, zones, closed, provisional }
    const outgrown = before === connections ? undefined : before
    if (outgrown !== undefined) copyConnections(outgrown, connections)
    const maps = withMemory({ ...known, connections, datagrams }, outgrown)
    if (maps.table.view.getUint32(table.format, true) === format) return maps
  }
  for (const map of opened) map.close()
  return undefined
}

function withMemory(byName: Maps['byName'], outgrown?: BpfMap): Maps {
  return { byName, outgrown, table: byName.table.share(), entries: byName.entries.share() }
}

/** Once no program uses the table of before: what has come into it meanwhile is taken over, too. */
export function leaveOutgrown({ byName, outgrown }: Maps): void {
  if (outgrown !== undefined) copyConnections(outgrown, byName.connections)
  outgrown?.close()
}

export function closeMaps({ byName }: Maps): void {
  for (const map of Object.values(byName)) map.close()
}
