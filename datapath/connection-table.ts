/**
 * A datapath's own table of connections, in plain code: what the memory datapath forwards by, and
 * what the programs of the embedded one are compared with.
 *
 * A connection is of one zone. It is remembered by the first packet that is tracked there, and known
 * by its answers from then on:
 *
 *   new ──answer──▶ established ──both FIN, or RST──▶ closing ──▶ gone
 *    ▲                                                  │
 *    └────────────────────── SYN ───────────────────────┘
 */
import { connectionOf, datagramOf, type PacketConnection } from '../packet/connection.ts'
import {
  connectionFlags,
  fragmentMs,
  idleMs,
  isOver,
  lifetimeOf,
  reviveMs,
} from '../packet/connection-life.ts'
import { etherTypeIpv6, extractKey } from '../packet/extract.ts'
import { createKey, type FlowKey, fragFirst, fragLater, word } from '../packet/flow-key.ts'
import { tcpAck, tcpFin, tcpRst, tcpSyn } from '../packet/tcp.ts'
import type { Connections, ReplyVerdict, TrackedConnection, ZoneUse } from './datapath.ts'

/** What is known of one connection, as each datapath keeps it. */
export interface KnownConnection {
  expiresMs: number
  mark: number
  flags: number
}

/** What `checkReply` says of a packet whose connection is `known`. */
export function judgeReply(
  known: KnownConnection | undefined,
  packet: PacketConnection,
  mark: number,
  nowMs: number,
): ReplyVerdict {
  if (known === undefined || !isLive(known, packet, nowMs) || !isAnswer(known, packet))
    return 'other'
  if (isOpening(packet) && (known.flags & connectionFlags.replied) !== 0) return 'other'
  return known.mark === mark ? 'reply' : 'stale'
}

/** One that is over makes room for the next between the same ports. */
function isLive(known: KnownConnection, packet: PacketConnection, nowMs: number): boolean {
  return known.expiresMs >= nowMs && !(isOpening(packet) && isOver(known.flags))
}

type Entry = KnownConnection & Pick<TrackedConnection, 'zone' | 'key'>

export class ConnectionTable implements Connections {
  readonly #now: () => number
  readonly #limit: number
  /** The least recently used first. */
  readonly #connections = new Map<string, Entry>()
  readonly #datagrams = new Map<string, number>()
  readonly #limits = new Map<number, { limit: number; refused: number }>()

  /** `now` in milliseconds. */
  constructor(now: () => number, limit: number) {
    this.#now = now
    this.#limit = limit
  }

  /** Remembers the packet's connection, or that it goes on. False when its zone has no room. */
  track(frame: Uint8Array, zone: number, mark: number): boolean {
    const flowKey = keyOfFrame(frame)
    const packet = connectionOf(frame, flowKey)
    if (packet === undefined || packet.kind === 'error') return true
    const known = this.#find(zone, packet)
    if (known !== undefined) {
      const isReply = isAnswer(known, packet)
      if (!isReply) known.mark = mark
      this.#note(known, packet, isReply)
    } else if (packet.kind === 'plain' && (packet.tcpFlags & (tcpFin | tcpRst)) === 0) {
      if (!this.#hasRoom(zone)) return false
      const flags = packet.isLow ? connectionFlags.lowBegan : 0
      this.put({
        zone,
        key: packet.key,
        mark,
        flags,
        leftMs: lifetimeOf(protocolOf(packet), flags),
      })
    }
    this.#noteFragment(frame, flowKey, zone)
    return true
  }

  #hasRoom(zone: number): boolean {
    const limited = this.#limits.get(zone)
    if (limited === undefined || this.#countOf(zone) < limited.limit) return true
    limited.refused++
    return false
  }

  #countOf(zone: number): number {
    let count = 0
    for (const one of this.list()) if (one.zone === zone) count++
    return count
  }

  limit(zone: number, limit: number | undefined): void {
    if (limit === undefined) this.#limits.delete(zone)
    else this.#limits.set(zone, { limit, refused: this.#limits.get(zone)?.refused ?? 0 })
  }

  use(zone: number): ZoneUse | undefined {
    const limited = this.#limits.get(zone)
    return limited && { live: this.#countOf(zone), refused: limited.refused }
  }

  /** It counts when it is asked. */
  countOn(): void {}

  /** Whether the packet is on its way back to who began a connection of the zone; notes it then. */
  checkReply(frame: Uint8Array, zone: number, mark: number): ReplyVerdict {
    const verdict = this.verdict(frame, zone, mark)
    if (verdict !== 'reply') return verdict
    const flowKey = keyOfFrame(frame)
    const packet = connectionOf(frame, flowKey)
    const known = packet && this.#find(zone, packet)
    if (known === undefined || packet?.kind === 'error') return verdict
    if (packet !== undefined) this.#note(known, packet, true)
    this.#noteFragment(frame, flowKey, zone)
    return verdict
  }

  verdict(frame: Uint8Array, zone: number, mark: number): ReplyVerdict {
    const flowKey = keyOfFrame(frame)
    if (word(flowKey, 9) >>> 24 === fragLater) return this.#hasPassed(frame, flowKey, zone)
    const packet = connectionOf(frame, flowKey)
    if (packet === undefined) return 'other'
    const known = this.#connections.get(nameOf(zone, packet.key))
    return judgeReply(known, packet, mark, this.#now())
  }

  remark(frame: Uint8Array, zone: number, mark: number): void {
    const packet = connectionOf(frame, keyOfFrame(frame))
    const known = packet && this.#connections.get(nameOf(zone, packet.key))
    if (known !== undefined) known.mark = mark
  }

  find(_frame: Uint8Array, _zone: number): TrackedConnection | undefined {
    return undefined
  }

  remove(_connection: TrackedConnection): void {}

  forget(_zone: number): void {}

  count(): number {
    let count = 0
    for (const _ of this.list()) count++
    return count
  }

  *list(): Iterable<TrackedConnection> {
    const nowMs = this.#now()
    for (const { zone, key, mark, flags, expiresMs } of this.#connections.values())
      if (expiresMs >= nowMs) yield { zone, key, mark, flags, leftMs: expiresMs - nowMs }
  }

  put({ zone, key, mark, flags, leftMs }: TrackedConnection): void {
    const name = nameOf(zone, key)
    this.#connections.delete(name)
    this.#connections.set(name, { zone, key, mark, flags, expiresMs: this.#now() + leftMs })
    const [oldest] = this.#connections.keys()
    if (oldest !== undefined && this.#connections.size > this.#limit)
      this.#connections.delete(oldest)
  }

  #find(zone: number, packet: PacketConnection): Entry | undefined {
    const name = nameOf(zone, packet.key)
    const known = this.#connections.get(name)
    if (known === undefined || !isLive(known, packet, this.#now())) return undefined
    this.#connections.delete(name)
    this.#connections.set(name, known)
    return known
  }

  #note(known: KnownConnection, packet: PacketConnection, isReply: boolean): void {
    const nowMs = this.#now()
    if (isReply) known.flags |= connectionFlags.replied
    if ((packet.tcpFlags & tcpFin) !== 0)
      known.flags |= isReply ? connectionFlags.finReply : connectionFlags.finOrigin
    if ((packet.tcpFlags & tcpRst) !== 0) known.flags |= connectionFlags.reset
    else if ((known.flags & connectionFlags.reset) !== 0) {
      const silentMs = nowMs - (known.expiresMs - idleMs.tcpReset)
      if ((packet.tcpFlags & (tcpFin | tcpSyn)) !== 0 || silentMs < reviveMs) return
      known.flags &= ~connectionFlags.reset
    }
    known.expiresMs = nowMs + lifetimeOf(protocolOf(packet), known.flags)
  }

  #noteFragment(frame: Uint8Array, flowKey: FlowKey, zone: number): void {
    if (word(flowKey, 9) >>> 24 !== fragFirst) return
    const datagram = datagramIn(zone, frame, flowKey)
    if (datagram !== undefined) this.#datagrams.set(datagram, this.#now())
  }

  #hasPassed(frame: Uint8Array, flowKey: FlowKey, zone: number): ReplyVerdict {
    const sinceMs = this.#datagrams.get(datagramIn(zone, frame, flowKey) ?? '')
    return sinceMs !== undefined && this.#now() - sinceMs <= fragmentMs ? 'reply' : 'other'
  }
}

/** The flow key of a frame, wherever it comes from. */
export function keyOfFrame(frame: Uint8Array): FlowKey {
  const flowKey = createKey()
  extractKey(frame, 0, flowKey)
  return flowKey
}

function nameOf(zone: number, key: Uint32Array): string {
  return `${zone} ${key.join()}`
}

function datagramIn(zone: number, frame: Uint8Array, key: FlowKey): string | undefined {
  const id = datagramOf(frame, key[8] === etherTypeIpv6)
  return id === undefined ? undefined : `${zone} ${id} ${key.slice(10, 18).join()}`
}

function isAnswer({ flags }: KnownConnection, { isLow }: PacketConnection): boolean {
  return isLow !== ((flags & connectionFlags.lowBegan) !== 0)
}

function isOpening({ tcpFlags }: PacketConnection): boolean {
  return (tcpFlags & (tcpSyn | tcpAck)) === tcpSyn
}

function protocolOf({ key }: PacketConnection): number {
  return word(key, 0) & 0xff
}
