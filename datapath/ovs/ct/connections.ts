/** The agent's access to the connections of the Open vSwitch datapath, through the netfilter table. */

import {
  connectionOf,
  connectionProtocol,
  datagramIdOf,
  isIpv6Connection,
  keyOf,
  mayBegin,
  type PacketConnection,
  tupleOfKey,
} from '../../../packet/connection.ts'
import {
  connectionFlags,
  fragmentMs,
  lifetimeOf,
  openedBy,
} from '../../../packet/connection-life.ts'
import { etherTypeIpv6 } from '../../../packet/extract.ts'
import { type FlowKey, fragLater, word } from '../../../packet/flow-key.ts'
import { etherType, ipFrag, ipSrcWord, portsWord } from '../../../packet/key-fields.ts'
import { valueAt } from '../../../values/lookup.ts'
import { judgeReply, keyOfFrame } from '../../connection-lookup.ts'
import type { Connections, ReplyVerdict, TrackedConnection, ZoneUse } from '../../datapath.ts'
import { monotonicMs } from '../stats.ts'
import type { Census } from './census.ts'
import { type Entry, isEcho, readEntry, type Tuple, writeLife, writeMark } from './entry.ts'
import type { Forks } from './forks.ts'
import { TableScan } from './scan.ts'
import type { ConntrackTable } from './table.ts'
import type { ZoneLimits } from './zone-limits.ts'
import type { Zones } from './zones.ts'

/** The capacity of the fragment cache. */
export const limits = {
  /** The number of datagrams whose first fragment is remembered. The oldest is evicted first. */
  datagrams: 4096,
} as const

/** The dependencies of `KernelConnections`. */
export interface ConnectionDependencies {
  readonly table: ConntrackTable
  readonly zones: Zones
  readonly forks: Forks
  readonly census: Census
  readonly zoneLimits: ZoneLimits
  /** Sends pending packets and flows to the kernel. */
  readonly flush: () => void
}

/** Implements `Connections`. It only sees entries with MidoNet's label in MidoNet's zones. */
export class KernelConnections implements Connections {
  readonly #dependencies: ConnectionDependencies
  /** The time at which the first fragment of each datagram passed. */
  readonly #datagrams = new Map<string, number>()

  constructor(dependencies: ConnectionDependencies) {
    this.#dependencies = dependencies
  }

  limit(zone: number, limit: number | undefined): void {
    const { census, zoneLimits } = this.#dependencies
    this.#finishForgetting(zone)
    zoneLimits.set(zone, limit, census.count.open.get(zone) ?? 0)
  }

  use(zone: number): ZoneUse | undefined {
    const { zoneLimits, forks } = this.#dependencies
    const use = zoneLimits.use(zone)
    return use && { live: use.live, refused: use.refused + forks.dropped(zone) }
  }

  sweep(): void {
    const { zones, forks, census, zoneLimits, flush } = this.#dependencies
    flush()
    forks.tidy()
    if (zones.size === 0) return
    const isUrgent = zoneLimits.mayBeReached(census.growth())
    if (census.step(monotonicMs(), isUrgent)) zoneLimits.follow(census.count)
  }

  verdict(frame: Uint8Array, zone: number, mark: number): ReplyVerdict {
    const key = keyOfFrame(frame)
    if (ipFrag(key) === fragLater) {
      const sinceMs = valueAt(this.#datagrams, datagramIn(zone, frame, key))
      return sinceMs !== undefined && monotonicMs() - sinceMs <= fragmentMs ? 'reply' : 'other'
    }
    const packet = connectionOf(frame, key)
    const entry = packet && this.#get(zone, packet)
    if (packet === undefined || entry === undefined) return 'other'
    const { flags } = describe(zone, entry)
    // The module also writes the mark for a reply that rules accept.
    // The side is therefore trusted only if the current rules wrote it.
    const isCurrent = ((entry.mark ^ mark) & ~openedBy.mask) === 0
    const known = isCurrent ? entry.mark : entry.mark & ~openedBy.mask
    return judgeReply({ expiresMs: entry.leftMs, mark: known, flags }, packet, mark, 0)
  }

  setMark(frame: Uint8Array, zone: number, mark: number): void {
    const entry = this.#ofFrame(frame, zone)
    if (entry !== undefined) this.#dependencies.table.change(writeMark(entry, mark))
  }

  /**
   * Tracks a first fragment as the kernel would track a complete packet, and admits its later fragments. With
   * a mark, the fragment is tracked. Without one, it has passed as a reply.
   */
  noteFragment(frame: Uint8Array, zone: number, mark: number | undefined): void {
    const key = keyOfFrame(frame)
    const packet = connectionOf(frame, key)
    if (packet === undefined || packet.kind === 'error') return
    const entry = this.#get(zone, packet)
    if (entry !== undefined) this.#refresh(zone, entry, packet, mark)
    else if (mark !== undefined && mayBegin(packet, 'track')) {
      const flags = packet.isLow ? connectionFlags.lowBegan : 0
      const leftMs = lifetimeOf(connectionProtocol(packet.key), flags)
      this.put({ zone, key: packet.key, mark, flags, leftMs })
    }
    const datagram = datagramIn(zone, frame, key)
    if (datagram === undefined) return
    this.#datagrams.delete(datagram)
    this.#datagrams.set(datagram, monotonicMs())
    const [oldest = ''] = this.#datagrams.keys()
    if (this.#datagrams.size > limits.datagrams) this.#datagrams.delete(oldest)
  }

  /** Returns whether a packet would start a connection in a zone. */
  begins(frame: Uint8Array, zone: number): boolean {
    const packet = connectionOf(frame, keyOfFrame(frame))
    return packet !== undefined && mayBegin(packet, 'ct') && this.#get(zone, packet) === undefined
  }

  *list(hasZone?: (zone: number) => boolean): Iterable<TrackedConnection> {
    const { zones, census, flush } = this.#dependencies
    if (zones.size === 0) return
    flush()
    const scan = new TableScan()
    try {
      while (!scan.isComplete) {
        const part: TrackedConnection[] = []
        scan.next((bytes, at) => {
          const entry = readEntry(bytes, at)
          const zone = entry && zones.at(entry.zone)
          if (entry === undefined || zone === undefined || hasZone?.(zone) === false) return
          if (!census.isFlushed(zone) && !census.isFlushed(entry.owner))
            part.push(describe(zone, entry))
        })
        yield* part
      }
    } finally {
      scan.close()
    }
  }

  count(): number {
    return this.#dependencies.census.count.total
  }

  /** Inserts a connection. It is lost if the table is full or its reply tuple is taken. */
  put(connection: TrackedConnection): void {
    const { table, zones } = this.#dependencies
    const { zone, owner, mark, flags, leftMs, translated } = connection
    for (const affected of [zone, owner]) this.#finishForgetting(affected)
    this.remove(connection)
    const original = originOf(connection)
    const isOfCt = translated !== undefined
    const life = { mark, flags, leftMs, translated: translated ?? original.ends }
    table.create({ zone: zones.use(zone), owner, isOfCt, original, ...life })
  }

  find(frame: Uint8Array, zone: number): TrackedConnection | undefined {
    const entry = this.#ofFrame(frame, zone)
    return entry && describe(zone, entry)
  }

  flagsOf(zone: number, connection: Pick<PacketConnection, 'key' | 'isLow'>): number | undefined {
    return this.#get(zone, connection)?.flags
  }

  remove({ zone, key, flags }: TrackedConnection): void {
    const entry = this.#get(zone, { key, isLow: (flags & connectionFlags.lowBegan) !== 0 })
    if (entry !== undefined) this.#dependencies.table.remove(entry)
  }

  flushZone(zone: number): void {
    this.#dependencies.census.flushZone(zone)
  }

  #finishForgetting(zone: number | undefined): void {
    const { census, zoneLimits, flush } = this.#dependencies
    if (!census.isFlushed(zone)) return
    flush()
    census.readAll()
    zoneLimits.follow(census.count)
  }

  #refresh(zone: number, entry: Entry, packet: PacketConnection, mark: number | undefined): void {
    const isLow = (describe(zone, entry).flags & connectionFlags.lowBegan) !== 0
    const isReply = packet.isLow !== isLow
    const flags = entry.flags | (isReply ? connectionFlags.replied : 0)
    const leftMs = lifetimeOf(entry.original.protocol, flags)
    const marked = isReply ? entry.mark : (mark ?? entry.mark)
    this.#dependencies.table.change(writeLife({ ...entry, flags, leftMs, mark: marked }))
  }

  #ofFrame(frame: Uint8Array, zone: number): Entry | undefined {
    const packet = connectionOf(frame, keyOfFrame(frame))
    return packet && this.#get(zone, packet)
  }

  #get(zone: number, { key, isLow }: Pick<PacketConnection, 'key' | 'isLow'>): Entry | undefined {
    const { table, zones, census, flush } = this.#dependencies
    const number = zones.find(zone)
    if (number === undefined || census.isFlushed(zone)) return undefined
    // The connection's first packet may still be queued.
    flush()
    const entry = table.get(number, tupleOf(key, isLow))
    return census.isFlushed(entry?.owner) ? undefined : entry
  }
}

function datagramIn(zone: number, frame: Uint8Array, key: FlowKey): string | undefined {
  const id = datagramIdOf(frame, etherType(key) === etherTypeIpv6)
  return id === undefined ? undefined : `${zone} ${id} ${key.subarray(ipSrcWord, portsWord)}`
}

/** Returns the direction in which the first endpoint of a key sends or, if `isLow` is false, the second. */
function tupleOf(key: Uint32Array, isLow: boolean): Tuple {
  const protocol = connectionProtocol(key)
  const isIpv6 = isIpv6Connection(key)
  const asksLow = ((word(key, 0) >>> 16) & 1) !== 0
  const isRequest = isEcho(protocol, isIpv6) ? asksLow === isLow : undefined
  return { protocol, isIpv6, ends: tupleOfKey(key, isLow), isRequest }
}

function originOf({ key, flags }: TrackedConnection): Tuple {
  return tupleOf(key, (flags & connectionFlags.lowBegan) !== 0)
}

function describe(zone: number, entry: Entry): TrackedConnection {
  const { original, mark, leftMs, translated, owner, isOfCt } = entry
  const { key, isLow } = keyOf(
    original.protocol,
    original.isIpv6,
    original.ends,
    original.isRequest,
  )
  const flags = entry.flags | (isLow ? connectionFlags.lowBegan : 0)
  return {
    zone,
    key,
    mark,
    flags,
    leftMs,
    ...(isOfCt ? { translated } : {}),
    ...(owner === undefined ? {} : { owner }),
  }
}
