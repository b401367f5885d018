/** The table of connections that the programs keep, for the agent. */
import {
  connectionOf,
  connectionWords,
  datagramOf,
  type PacketConnection,
} from '../../packet/connection.ts'
import { fragmentMs } from '../../packet/connection-life.ts'
import { etherTypeIpv6 } from '../../packet/extract.ts'
import { type FlowKey, fragLater, word } from '../../packet/flow-key.ts'
import { judgeReply, type KnownConnection, keyOfFrame } from '../connection-table.ts'
import type { Connections, ReplyVerdict, TrackedConnection, ZoneUse } from '../datapath.ts'
import type { BpfMap } from './bpf.ts'
import { connection, connectionKeySize } from './layout.ts'
import type { Maps } from './maps.ts'
import { ZoneLimits } from './zone-limits.ts'

const nanosecondsPerMillisecond = 1_000_000

export class ConnectionMap implements Connections {
  readonly #connections: BpfMap
  readonly #datagrams: BpfMap
  readonly #limits: ZoneLimits
  readonly #now: () => number

  /** `now` is the monotonic clock in milliseconds. */
  constructor({ byName, table }: Maps, now: () => number) {
    this.#connections = byName.connections
    this.#datagrams = byName.datagrams
    this.#limits = new ZoneLimits(byName.zones, byName.connections, table, now)
    this.#now = now
  }

  limit(zone: number, limit: number | undefined): void {
    this.#limits.set(zone, limit)
  }

  use(zone: number): ZoneUse | undefined {
    return this.#limits.use(zone)
  }

  countOn(): void {
    this.#limits.countOn()
  }

  verdict(frame: Uint8Array, zone: number, mark: number): ReplyVerdict {
    const flowKey = keyOfFrame(frame)
    if (word(flowKey, 9) >>> 24 === fragLater) return this.#hasPassed(frame, flowKey, zone)
    const packet = connectionOf(frame, flowKey)
    if (packet === undefined) return 'other'
    return judgeReply(this.#read(zone, packet), packet, mark, this.#now())
  }

  remark(frame: Uint8Array, zone: number, mark: number): void {
    const packet = connectionOf(frame, keyOfFrame(frame))
    if (packet === undefined || this.#read(zone, packet) === undefined) return
    this.#connections.valueView.setUint32(connection.mark, mark, true)
    this.#connections.update()
  }

  find(_frame: Uint8Array, _zone: number): TrackedConnection | undefined {
    return undefined
  }

  remove(_connection: TrackedConnection): void {}

  forget(_zone: number): void {}

  count(): number {
    const now = BigInt(Math.round(this.#now() * nanosecondsPerMillisecond))
    let live = 0
    for (const { values, count } of this.#connections.batches())
      for (let index = 0; index < count; index++) {
        const at = index * connection.size + connection.expiresAt
        if (values.view.getBigUint64(at, true) >= now) live++
      }
    return live
  }

  *list(): Iterable<TrackedConnection> {
    const nowMs = this.#now()
    const words = connectionKeySize / 4
    for (const { keys, values, count } of this.#connections.batches())
      for (let index = 0; index < count; index++) {
        const { expiresMs, mark, flags } = readValue(values.view, index * connection.size)
        if (expiresMs < nowMs) continue
        const all = keys.words.slice(index * words, (index + 1) * words)
        yield {
          ...{ zone: word(all, 0), key: all.subarray(1), mark, flags },
          leftMs: expiresMs - nowMs,
        }
      }
  }

  put({ zone, key, mark, flags, leftMs }: TrackedConnection): void {
    this.#writeKey(zone, key)
    const { valueView: view } = this.#connections
    const expiresAt = BigInt(Math.round((this.#now() + leftMs) * nanosecondsPerMillisecond))
    view.setBigUint64(connection.expiresAt, expiresAt, true)
    view.setUint32(connection.mark, mark, true)
    view.setUint32(connection.flags, flags, true)
    this.#connections.update()
  }

  #writeKey(zone: number, key: Uint32Array): void {
    this.#connections.keyWords[0] = zone
    this.#connections.keyWords.set(key.subarray(0, connectionWords), 1)
  }

  /** What is known stands in the map's value, too. */
  #read(zone: number, { key }: PacketConnection): KnownConnection | undefined {
    this.#writeKey(zone, key)
    return this.#connections.lookup() ? readValue(this.#connections.valueView, 0) : undefined
  }

  #hasPassed(frame: Uint8Array, flowKey: FlowKey, zone: number): ReplyVerdict {
    const id = datagramOf(frame, flowKey[8] === etherTypeIpv6)
    if (id === undefined) return 'other'
    const { keyWords, valueView } = this.#datagrams
    keyWords.set([zone, id, ...flowKey.subarray(10, 18)])
    if (!this.#datagrams.lookup()) return 'other'
    const sinceMs = Number(valueView.getBigUint64(0, true)) / nanosecondsPerMillisecond
    return this.#now() - sinceMs <= fragmentMs ? 'reply' : 'other'
  }
}

function readValue(view: DataView, at: number): KnownConnection {
  const expiresAt = Number(view.getBigUint64(at + connection.expiresAt, true))
  return {
    expiresMs: expiresAt / nanosecondsPerMillisecond,
    mark: view.getUint32(at + connection.mark, true),
    flags: view.getUint32(at + connection.flags, true),
  }
}
