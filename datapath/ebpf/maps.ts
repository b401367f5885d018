/** The maps of one datapath. They are either created, or adopted through the programs of a previous agent. */

import { readFileSync } from 'node:fs'
import { release } from 'node:os'
import { provisionalMax } from '../../packet/connection-life.ts'
import { keyWords } from '../../packet/flow-key.ts'
import { measuresMaps } from '../linux/kernel-version.ts'
import type { Arena } from '../linux/syscall.ts'
import { type BpfMap, createMap, describeProgram, type MapShape, openMap } from './bpf.ts'
import { cpusShape } from './cpu/layout.ts'
import {
  connection,
  connectionKey,
  connectionsMax,
  datagram,
  datagramKeySize,
  datagramsMax,
  entriesFor,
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
  rings,
  spareConnections,
  table,
  zone,
} from './layout.ts'
import { poolShapes } from './pool/layout.ts'
import { sensorShapes } from './sensor/layout.ts'
import { serverNameShapes } from './server-name/layout.ts'

/** The open maps of a datapath. */
export interface Maps {
  readonly byName: Readonly<Record<MapName, BpfMap>>
  /** The connection table of a previous agent, if it had another size. */
  readonly oldConnections: BpfMap | undefined
  /** Whether any map is not one that the running programs use. */
  readonly hasNewMaps: boolean
  /** The memory of `table`, `entries`, `floods` and `cpus`. */
  readonly table: Arena
  readonly entries: Arena
  readonly floods: Arena
  readonly cpus: Arena
}

type Ring = keyof typeof rings

const shapes: Readonly<Record<Exclude<MapName, 'cpus' | Ring>, MapShape>> = {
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
    count: connectionsMax,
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
  ...poolShapes,
  ...serverNameShapes,
}

/** The index of the mask id among the words of a `flows` key. */
export const maskIdWord = keyWords

/** The capacities that depend on the host. */
export interface MapSizes {
  readonly flows?: number
  readonly floodNodes?: number
  /** Whether a zone may exceed its connection limit while the table has room. */
  readonly hasSoftLimits?: boolean
  /** The number of entries for open connections. */
  readonly connections?: number | undefined
  /** Whether an existing table keeps its size while its connections would fill much of the new one. */
  readonly keepsConnections?: boolean
}

type Shapes = Readonly<Record<MapName, MapShape>>

function shapesOf(sizes: MapSizes): Shapes {
  const { flows = flowsMax, floodNodes = floodNodesMax, connections = connectionsMax } = sizes
  const cpus = cpusShape()
  const ringOf = (name: Ring): MapShape => {
    const count = ringSizeOf(connections) >> rings[name].shift
    return { name, type: 'array', keySize: 4, valueSize: connectionKey.size, count }
  }
  const closed = ringOf('closed')
  const provisional = ringOf('provisional')
  const brief = ringOf('brief')
  const count = connections + closed.count + provisional.count + brief.count
  const spare = Math.min(spareConnections.most, spareConnections.perCpu * cpus.count)
  const withSpare = (shape: MapShape) => ({ ...shape, count: shape.count + spare })
  return {
    ...shapes,
    cpus,
    datagrams: withSpare(shapes.datagrams),
    seen: withSpare(shapes.seen),
    entries: { ...shapes.entries, count: entriesFor(flows) },
    floods: { ...shapes.floods, count: floodNodes },
    connections: withSpare({ ...shapes.connections, count }),
    closed,
    provisional,
    brief,
  }
}

/** Returns the size of the largest ring, which is a power of two. */
function ringSizeOf(connections: number): number {
  return Math.min(provisionalMax, 2 ** Math.floor(Math.log2(connections / 4)))
}

function mapsOf(all: Shapes, open: (shape: MapShape) => BpfMap): Maps['byName'] {
  // The keys are those of `all`.
  return Object.fromEntries(
    Object.entries(all).map(([name, shape]) => [name, open(shape)]),
  ) as Maps['byName']
}

/** Creates empty maps. @throws DatapathError */
export function createMaps(sizes: MapSizes = {}): Maps {
  const all = shapesOf(sizes)
  const maps = withMemory(mapsOf(all, createMap), true)
  maps.table.view.setUint32(table.format, format, true)
  writeSizes(maps, sizes)
  return maps
}

function writeSizes({ table: { view } }: Maps, sizes: MapSizes): void {
  const { connections = connectionsMax, hasSoftLimits = false } = sizes
  // The counts refer to the previous capacity. Nothing is refused until the first sweep has ended.
  if (view.getUint32(table.capacity, true) !== connections) {
    view.setBigUint64(table.countedAt, 0n, true)
    view.setUint32(table.charged, 0, true)
  }
  view.setUint32(table.capacity, connections, true)
  view.setUint32(table.hasSoftLimits, Number(hasSoftLimits), true)
  view.setUint32(table.ringMask, ringSizeOf(connections) - 1, true)
}

/**
 * Opens the maps that a program uses. Returns undefined if their format is incompatible. A map that is missing or too
 * small is replaced. Only the connection table shrinks, because the flows refer to positions in the other maps.
 */
export function adoptMaps(programId: number, sizes: MapSizes = {}): Maps | undefined {
  const opened = (describeProgram(programId)?.mapIds ?? [])
    .map((id) => openMap(id, Object.values(shapesOf({}))))
    .filter((map) => map !== undefined)
  const find = (name: string) => opened.find(({ shape }) => shape.name === name)
  const before = find('connections')
  const header = find('table')?.share().view
  // The versions before 0.3.0 have the same format number for another layout, and no map `points`.
  const isComplete = before !== undefined && ['flows', 'entries', 'meters', 'points'].every(find)
  if (!isComplete || header?.getUint32(table.format, true) !== format) {
    for (const map of opened) map.close()
    return undefined
  }
  const capacity = header.getUint32(table.capacity, true)
  const chosen = { ...sizes, connections: connectionLimitOf(before, capacity, sizes) }
  const all = shapesOf(chosen)
  const isAsked: Partial<Record<string, boolean>> = {
    entries: sizes.flows !== undefined,
    floods: sizes.floodNodes !== undefined,
    closed: true,
    provisional: true,
    brief: true,
  }
  const byName = mapsOf(all, (shape) => {
    const old = find(shape.name)
    if (old === undefined) return createMap(shape)
    if (old === before) return adoptConnections(old, shape)
    return isAsked[shape.name] === true && old.shape.count < shape.count ? grow(old, shape) : old
  })
  const hasNewMaps = Object.values(byName).some((map) => !opened.includes(map))
  const maps = withMemory(byName, hasNewMaps, before === byName.connections ? undefined : before)
  writeSizes(maps, chosen)
  return maps
}

function connectionLimitOf(
  before: BpfMap,
  capacity: number,
  { connections, keepsConnections }: MapSizes,
): number {
  // An agent that has crashed while it enlarged the table leaves the new capacity with the old table.
  const old = Math.min(capacity, before.shape.count)
  if (connections === undefined) return old
  if (keepsConnections !== true || old <= connections + spareConnections.most) return connections
  let count = 0
  for (const batch of before.batches()) count += batch.count
  return count > connections / 2 ? old : connections
}

/** A table that is slightly larger is kept, which saves the copy. */
function adoptConnections(old: BpfMap, shape: MapShape): BpfMap {
  const surplus = old.shape.count - shape.count
  if (surplus >= 0 && surplus <= shape.count / 16) return old
  const map = createMap(shape)
  map.copyFrom(old)
  return map
}

/** Replaces an array with a longer one. */
function grow(old: BpfMap, shape: MapShape): BpfMap {
  const map = createMap(shape)
  map.share().bytes.set(old.share().bytes.subarray(0, old.shape.count * shape.valueSize))
  old.close()
  return map
}

function withMemory(byName: Maps['byName'], hasNewMaps: boolean, oldConnections?: BpfMap): Maps {
  return {
    byName,
    hasNewMaps,
    oldConnections,
    table: byName.table.share(),
    entries: byName.entries.share(),
    floods: byName.floods.share(),
    cpus: byName.cpus.share(),
  }
}

/**
 * Returns the kernel's memory for the maps in bytes. Before Linux 6.4, that is the kernel's estimate, without the maps
 * of server names, which are nearly always empty.
 */
export function memoryOf({ byName }: Maps): number {
  return Object.values(byName)
    .filter(({ shape }) => measuresMaps(release()) || !(shape.name in serverNameShapes))
    .map(({ fd }) => /memlock:\s+(\d+)/.exec(readFileSync(`/proc/self/fdinfo/${fd}`, 'utf8'))?.[1])
    .reduce((sum, bytes) => sum + Number(bytes ?? 0), 0)
}

/** Copies the latest entries of the old connection table. Call it when no program uses that table. */
export function finishResize({ byName, oldConnections }: Maps): void {
  if (oldConnections !== undefined) byName.connections.copyFrom(oldConnections)
  oldConnections?.close()
}

/** Closes the descriptors of all maps. */
export function closeMaps({ byName }: Maps): void {
  for (const map of Object.values(byName)) map.close()
}
