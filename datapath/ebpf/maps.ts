/** The maps of one datapath. They are either created, or adopted through the programs of a previous agent. */

import { provisionalMax } from '../../packet/connection-life.ts'
import { keyWords } from '../../packet/flow-key.ts'
import type { Arena } from '../linux/syscall.ts'
import { type BpfMap, createMap, describeProgram, type MapShape, openMap } from './bpf.ts'
import { copyConnections, earlierValueSizes } from './conntrack/migrate.ts'
import { cpusShape } from './cpu/layout.ts'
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
  floodNode,
  floodNodesMax,
  flowKeySize,
  flowsMax,
  format,
  type MapName,
  meter,
  portState,
  portsMax,
  spareConnections,
  table,
  zone,
} from './layout.ts'
import { sensorShapes } from './sensor/layout.ts'

/** The open maps of a datapath. */
export interface Maps {
  readonly byName: Readonly<Record<MapName, BpfMap>>
  /** The connection table of a previous agent, if it had another size or format. */
  readonly oldConnections: BpfMap | undefined
  /** The memory of `table`, `entries`, `floods` and `cpus`. */
  readonly table: Arena
  readonly entries: Arena
  readonly floods: Arena
  readonly cpus: Arena
}

const shapes: Readonly<Record<Exclude<MapName, 'cpus'>, MapShape>> = {
  table: { name: 'table', type: 'array', keySize: 4, valueSize: table.size, count: 1 },
  flows: { name: 'flows', type: 'hash', keySize: flowKeySize, valueSize: 4, count: flowsMax },
  entries: { name: 'entries', type: 'array', keySize: 4, valueSize: entry.size, count: entriesMax },
  floods: {
    name: 'floods',
    type: 'array',
    keySize: 4,
    valueSize: floodNode.size,
    count: floodNodesMax,
  },
  ports: { name: 'ports', type: 'hash', keySize: 4, valueSize: portState.size, count: portsMax },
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
  // The senders on other hosts have limits too.
  zones: { name: 'zones', type: 'hash', keySize: 4, valueSize: zone.size, count: 2 * portsMax },
  datagrams: {
    name: 'datagrams',
    type: 'recent',
    keySize: datagramKeySize,
    valueSize: datagram.size,
    count: datagramsMax,
  },
  ...sensorShapes,
}

const earlierConnections: readonly MapShape[] = earlierValueSizes.map((valueSize) => ({
  ...shapes.connections,
  valueSize,
}))

/** The index of the mask id among the words of a `flows` key. */
export const maskIdWord = keyWords

/** Creates empty maps. @throws DatapathError */
export function createMaps(connectionLimit: number = connectionsMax): Maps {
  const maps = withMemory({
    table: createMap(shapes.table),
    flows: createMap(shapes.flows),
    entries: createMap(shapes.entries),
    floods: createMap(shapes.floods),
    ports: createMap(shapes.ports),
    meters: createMap(shapes.meters),
    connections: createMap(shapeFor(connectionLimit)),
    closed: createMap(shapes.closed),
    provisional: createMap(shapes.provisional),
    datagrams: createMap(shapes.datagrams),
    zones: createMap(shapes.zones),
    seen: createMap(shapes.seen),
    changed: createMap(shapes.changed),
    cpus: createMap(cpusShape()),
  })
  maps.table.view.setUint32(table.format, format, true)
  return maps
}

function shapeFor(connectionLimit: number): MapShape {
  return { ...shapes.connections, count: connectionLimit + spareConnections }
}

/**
 * Opens the maps that a program uses. Returns undefined if their format is incompatible. Without a limit, the
 * connection table keeps its size.
 */
export function adoptMaps(programId: number, connectionLimit?: number): Maps | undefined {
  const opened = (describeProgram(programId)?.mapIds ?? [])
    .map((id) => openMap(id, [...Object.values(shapes), cpusShape(), ...earlierConnections]))
    .filter((map) => map !== undefined)
  const find = (name: MapName): BpfMap | undefined =>
    opened.find(({ shape }) => shape.name === name)
  const tableMap = find('table')
  const flows = find('flows')
  const entries = find('entries')
  const meters = find('meters')
  if (tableMap && flows && entries && meters) {
    // Earlier versions had no connection table in the kernel.
    const before = find('connections')
    const kept = before && before.shape.count - spareConnections
    const shape = shapeFor(connectionLimit ?? kept ?? connectionsMax)
    const isRight =
      before?.shape.count === shape.count && before.shape.valueSize === shape.valueSize
    const connections = before !== undefined && isRight ? before : createMap(shape)
    // Earlier versions had smaller values. The agent writes them again for each port that it adopts.
    const ports = find('ports') ?? createMap(shapes.ports)
    const floods = find('floods') ?? createMap(shapes.floods)
    const datagrams = find('datagrams') ?? createMap(shapes.datagrams)
    const zones = find('zones') ?? createMap(shapes.zones)
    const closed = find('closed') ?? createMap(shapes.closed)
    const provisional = find('provisional') ?? createMap(shapes.provisional)
    const seen = find('seen') ?? createMap(shapes.seen)
    const changed = find('changed') ?? createMap(shapes.changed)
    const cpus = find('cpus') ?? createMap(cpusShape())
    const known = { table: tableMap, flows, entries, ports, meters, zones, closed, provisional }
    const outgrown = before === connections ? undefined : before
    if (outgrown !== undefined) copyConnections(outgrown, connections)
    const maps = withMemory(
      { ...known, connections, datagrams, floods, seen, changed, cpus },
      outgrown,
    )
    if (maps.table.view.getUint32(table.format, true) === format) return maps
  }
  for (const map of opened) map.close()
  return undefined
}

function withMemory(byName: Maps['byName'], oldConnections?: BpfMap): Maps {
  return {
    byName,
    oldConnections,
    table: byName.table.share(),
    entries: byName.entries.share(),
    floods: byName.floods.share(),
    cpus: byName.cpus.share(),
  }
}

/** Migrates the latest entries of the old connection table. Call it when no program uses that table. */
export function finishMigration({ byName, oldConnections }: Maps): void {
  if (oldConnections !== undefined) copyConnections(oldConnections, byName.connections)
  oldConnections?.close()
}

/** Closes the descriptors of all maps. */
export function closeMaps({ byName }: Maps): void {
  for (const map of Object.values(byName)) map.close()
}
