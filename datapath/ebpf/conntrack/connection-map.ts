/** The agent's access to the connection table of the eBPF programs. */

import {
  connectionOf,
  datagramIdOf,
  directedKeyOf,
  isEchoKey,
  keyOf,
  type PacketConnection,
  reverseTuple,
  tupleOfKey,
} from '../../../packet/connection.ts'
import { connectionFlags, fragmentMs } from '../../../packet/connection-life.ts'
import { etherTypeIpv6 } from '../../../packet/extract.ts'
import { type FlowKey, fragLater, word } from '../../../packet/flow-key.ts'
import { etherType, ipFrag, ipSrcWord, portsWord } from '../../../packet/key-fields.ts'
import {
  directedKeysOf,
  judgeReply,
  type KnownConnection,
  keyOfFrame,
} from '../../connection-lookup.ts'
import type { Connections, ReplyVerdict, TrackedConnection, ZoneUse } from '../../datapath.ts'
import type { BpfMap } from '../bpf.ts'
import { connection, connectionKey, createdShift, datagram, numbers } from '../layout.ts'
import type { Maps } from '../maps.ts'
import type { Locks } from '../server-name/locks.ts'
import { expiryOf, nanosecondsPerMillisecond, Sweep, zoneOfEntry } from './sweep.ts'
import { ZoneLimits } from './zone-limits.ts'

const { lowBegan: isOrigin } = connectionFlags

/** Implements `Connections` on the `connections` map. */
export class ConnectionMap implements Connections {
  readonly #connections: BpfMap
  readonly #datagrams: BpfMap
  readonly #limits: ZoneLimits
  readonly #sweep: Sweep
  readonly #locks: Locks
  readonly #now: () => number

  /** `now` is the monotonic clock in milliseconds. */
  constructor(maps: Maps, locks: Locks, now: () => number) {
    const { byName, table } = maps
    this.#connections = byName.connections
    this.#datagrams = byName.datagrams
    this.#limits = new ZoneLimits(maps, now)
    this.#sweep = new Sweep(byName.connections, this.#limits, table, now)
    this.#locks = locks
    this.#now = now
  }

  limit(zone: number, limit: number | undefined): void {
    if (this.#sweep.flushed.has(zone)) this.#sweep.finish()
    this.#limits.set(zone, limit)
    this.#sweep.hurry()
  }

  use(zone: number): ZoneUse | undefined {
    return this.#limits.use(zone)
  }

  get isFull(): boolean {
    return this.#limits.isTableFull
  }

  sweep(): void {
    this.#sweep.step()
  }

  close(): void {
    this.#sweep.close()
  }

  count(): number {
    return this.#sweep.count
  }

  flushZone(zone: number): void {
    this.#sweep.flushed.add(zone)
  }

  verdict(frame: Uint8Array, zone: number, mark: number): ReplyVerdict {
    const flowKey = keyOfFrame(frame)
    if (ipFrag(flowKey) === fragLater) return this.#hasPassed(frame, flowKey, zone)
    const packet = connectionOf(frame, flowKey)
    if (packet === undefined) return 'other'
    const isThere = this.#lookUp(zone, packet.key)
    const known = isThere ? readValue(this.#connections.valueView, 0) : undefined
    return judgeReply(known, packet, mark, this.#now())
  }

  setMark(frame: Uint8Array, zone: number, mark: number): void {
    const packet = connectionOf(frame, keyOfFrame(frame))
    if (packet === undefined) return
    // The update replaces the whole value, and must not give a verified server name to the next connection.
    this.#locks.during(Uint32Array.of(zone, ...packet.key), () => {
      if (!this.#lookUp(zone, packet.key)) return
      this.#connections.valueView.setUint32(connection.mark, mark, true)
      this.#connections.update()
    })
  }

  find(frame: Uint8Array, zone: number): TrackedConnection | undefined {
    const packet = connectionOf(frame, keyOfFrame(frame))
    const key = packet && directedKeyOf(packet.key, packet.isLow)
    if (key === undefined || !this.#lookUp(zone, key)) return undefined
    const { valueView: view } = this.#connections
    const found = readConnection(
      zoneOfEntry(zone, word(key, 0), view, 0),
      key,
      view,
      0,
      this.#now(),
    )
    return found.leftMs < 0 ? undefined : found
  }

  flagsOf(zone: number, { key }: Pick<PacketConnection, 'key'>): number | undefined {
    if (!this.#lookUp(zone, key)) return undefined
    const { expiresMs, flags } = readValue(this.#connections.valueView, 0)
    return expiresMs < this.#now() ? undefined : flags
  }

  *list(hasZone?: (zone: number) => boolean): Iterable<TrackedConnection> {
    const nowMs = this.#now()
    const { flushed } = this.#sweep
    const words = connectionKey.size / 4
    for (const { keys, values, count } of this.#connections.batches())
      for (let index = 0; index < count; index++) {
        const at = index * connection.size
        const kind = word(keys.words, index * words + 1)
        const zone = zoneOfEntry(word(keys.words, index * words), kind, values.view, at)
        if (hasZone?.(zone) === false) continue
        const { expiresMs, flags } = readValue(values.view, at)
        const key = keys.words.slice(index * words + 1, (index + 1) * words)
        if (expiresMs < nowMs || (isDirected(key) && (flags & isOrigin) === 0)) continue
        const tracked = readConnection(zone, key, values.view, at, nowMs)
        if (!flushed.has(zone) && !flushed.has(tracked.owner ?? zone)) yield tracked
      }
  }

  put(tracked: TrackedConnection): void {
    const { zone, key, mark, flags, leftMs, owner } = tracked
    const { valueView: view } = this.#connections
    const write = (under: Uint32Array, written: number, other?: Uint32Array): void => {
      this.#writeKey(other !== undefined && (written & isOrigin) !== 0 ? zone ^ mark : zone, under)
      const expiresAt = BigInt(Math.round((this.#now() + leftMs) * nanosecondsPerMillisecond))
      this.#connections.valueBytes.fill(0, 0, connection.size)
      view.setBigUint64(connection.expiresAt, expiresAt, true)
      view.setUint32(connection.mark, mark, true)
      view.setUint32(connection.flags, written, true)
      view.setUint32(connection.owner, owner ?? zone, true)
      const bornAt = Math.floor((this.#now() * nanosecondsPerMillisecond) / 2 ** createdShift)
      view.setUint32(connection.numbers + numbers.createdAt, bornAt, true)
      for (const [index, value] of other?.subarray(1).entries() ?? [])
        view.setUint32(connection.other + 4 * index, value, true)
      this.#connections.update()
    }
    const [there, back] = directedKeysOf(tracked) ?? []
    if (there === undefined || back === undefined) write(key, flags)
    else {
      write(back, flags & ~isOrigin, there)
      write(there, flags | isOrigin, back)
    }
    this.#sweep.noteNew()
  }

  remove(connection: TrackedConnection): void {
    const directed = directedKeysOf(connection)
    for (const key of directed ?? [connection.key]) {
      this.#writeKey(
        key === directed?.[0] ? connection.zone ^ connection.mark : connection.zone,
        key,
      )
      this.#connections.remove()
    }
  }

  #writeKey(zone: number, key: Uint32Array): void {
    this.#connections.keyWords[0] = zone
    this.#connections.keyWords.set(key, 1)
  }

  /** Looks up a key. The result is in the map's value buffer. */
  #lookUp(zone: number, key: Uint32Array): boolean {
    this.#writeKey(zone, key)
    return this.#connections.lookup()
  }

  #hasPassed(frame: Uint8Array, flowKey: FlowKey, zone: number): ReplyVerdict {
    const id = datagramIdOf(frame, etherType(flowKey) === etherTypeIpv6)
    if (id === undefined) return 'other'
    const { keyWords, valueView } = this.#datagrams
    keyWords.set([zone, id, ...flowKey.subarray(ipSrcWord, portsWord)])
    if (!this.#datagrams.lookup()) return 'other'
    const passedAt = Number(valueView.getBigUint64(datagram.passedAt, true))
    return this.#now() - passedAt / nanosecondsPerMillisecond <= fragmentMs ? 'reply' : 'other'
  }
}

function isDirected(key: Uint32Array): boolean {
  return (word(key, 0) & connectionKey.isDirected) !== 0
}

function readValue(view: DataView, at: number): KnownConnection {
  return {
    expiresMs: expiryOf(view, at),
    mark: view.getUint32(at + connection.mark, true),
    // Sequence numbers are not migrated with a connection.
    flags: view.getUint16(at + connection.flags, true) & ~connectionFlags.synced,
  }
}

/** Decodes the connection of an entry of either direction. */
function readConnection(
  zone: number,
  key: Uint32Array,
  view: DataView,
  at: number,
  nowMs: number,
): TrackedConnection {
  const { expiresMs, mark, flags } = readValue(view, at)
  const owner = view.getUint32(at + connection.owner, true) || zone
  const known = { zone, mark, leftMs: expiresMs - nowMs, ...(owner !== zone && { owner }) }
  if (!isDirected(key)) return { ...known, key, flags }
  const otherKey = key.map((value, index) =>
    index === 0 ? value : view.getUint32(at + connection.other + 4 * (index - 1), true),
  )
  const isOfOrigin = (flags & isOrigin) !== 0
  const [there, back] = isOfOrigin ? [key, otherKey] : [otherKey, key]
  const kind = word(key, 0)
  const asks = isEchoKey(key)
    ? ((kind & connectionKey.firstIsRequester) !== 0) === isOfOrigin
    : undefined
  const keyed = keyOf(kind & 0xff, ((kind >>> 8) & 0xff) === 6, tupleOfKey(there, true), asks)
  return {
    ...known,
    key: keyed.key,
    flags: (flags & ~isOrigin) | (keyed.isLow ? connectionFlags.lowBegan : 0),
    translated: reverseTuple(tupleOfKey(back, true)),
  }
}
