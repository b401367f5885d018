/**
 * The reference model of a datapath's connection table. The in-memory datapath uses it, and the kernel
 * datapaths are tested against it.
 *
 * A connection belongs to one zone and is created by its first packet there. tcp-state.ts has the
 * TCP states. A `track` connection has one key for both directions. A `ct` connection has two keys, because
 * NAT may change the reply tuple, so it takes two entries.
 */

import {
  directedKeysOf,
  hasReplied,
  isLive,
  isReplyTo,
  judgeReply,
  type KnownConnection,
  keyOfFrame,
} from '../../datapath/connection-lookup.ts'
import type {
  Connections,
  ReplyVerdict,
  TrackedConnection,
  ZoneUse,
} from '../../datapath/datapath.ts'
import { candidates, probes } from '../../datapath/nat-choice.ts'
import {
  type ConnectionTuple,
  connectionOf,
  connectionProtocol,
  datagramIdOf,
  directedKeyOf,
  isOpening,
  mayBegin,
  type PacketConnection,
  reverseTuple,
  tupleOfKey,
} from '../../packet/connection.ts'
import {
  type ConnectionCount,
  connectionFlags,
  countOf,
  directionFlags,
  fragmentMs,
  isClosed,
  isCounted,
  lifetimeOf,
  provisionalMax,
  replyShift,
  streamAfterMs,
  totalOf,
} from '../../packet/connection-life.ts'
import { type CtAction, ctStates, directOrigin, originMac } from '../../packet/ct.ts'
import { etherTypeIpv6, protoTcp } from '../../packet/extract.ts'
import { type FlowKey, fragFirst, fragLater } from '../../packet/flow-key.ts'
import { etherType, ipDstWord, ipFrag, ipSrcWord, portsWord } from '../../packet/key-fields.ts'
import { isSameAddress, translateFrame } from '../../packet/translate.ts'
import { MemoryPools } from './memory-pools.ts'
import { applySegment, firstNumbers, segmentOf, type TcpState } from './tcp-state.ts'

/** The result of the `ct` action. */
export interface CtResult {
  readonly frame: Uint8Array
  /** `ctStates`. */
  readonly state: number
}

type Identity = Omit<TrackedConnection, 'leftMs' | 'flags'>
type Entry = KnownConnection &
  TcpState &
  Omit<Identity, keyof KnownConnection> & { readonly bornMs: number }

/** The result of a first fragment. */
interface Datagram {
  readonly sinceMs: number
  readonly state: number
  readonly to?: ConnectionTuple
  readonly origin?: number
}

/** A connection table with LRU eviction and per-zone limits. */
export class ConnectionTable implements Connections {
  /** New connections that found no free port. */
  portless = 0
  readonly pools = new MemoryPools()
  readonly #now: () => number
  readonly #limit: number
  /** The connections by key, least recently used first. */
  readonly #connections = new Map<string, Entry>()
  /** The oldest first. */
  readonly #provisional = new Set<Entry>()
  readonly #datagrams = new Map<string, Datagram>()
  readonly #limits = new Map<number, { limit: number; refused: number }>()

  /** `now` in milliseconds. */
  constructor(now: () => number, limit: number) {
    this.#now = now
    this.#limit = limit
  }

  /** Creates or updates the packet's connection. Returns false if the owner's limit is reached. */
  track(frame: Uint8Array, zone: number, mark: number, owner?: number): boolean {
    const flowKey = keyOfFrame(frame)
    const packet = connectionOf(frame, flowKey)
    if (packet === undefined || packet.kind === 'error') return true
    const known = this.#find(nameOf(zone, packet.key), packet)
    if (known !== undefined) {
      const isReply = isReplyTo(known, packet)
      if (!isReply) known.mark = mark
      if (!this.#note(known, frame, packet, isReply)) return false
    } else if (mayBegin(packet, 'track')) {
      const identity = { zone, key: packet.key, mark, ...ownership(zone, owner) }
      if (this.#begin(identity, frame, packet) === undefined) return false
    }
    this.#noteFragment(frame, flowKey, zone)
    return true
  }

  /** Runs the `ct` action. Returns undefined if the packet is dropped. */
  ct(frame: Uint8Array, action: CtAction): CtResult | undefined {
    const flowKey = keyOfFrame(frame)
    if (ipFrag(flowKey) === fragLater) return this.#followFirst(frame, flowKey, action)
    const untouched = (state: number) => ({ frame, state: state | ctStates.tracked })
    const packet = connectionOf(frame, flowKey)
    if (packet === undefined) return untouched(ctStates.invalid)
    const name = nameOf(action.zone ^ (action.origin ?? 0), directedKeyOf(packet.key, packet.isLow))
    const found = this.#find(name, packet)
    if (found === undefined && !mayBegin(packet, 'ct')) return untouched(ctStates.invalid)
    if (found === undefined && !action.commit) return untouched(ctStates.new)
    if (found === undefined && !fitsFamily(action, flowKey)) return untouched(ctStates.invalid)
    const committing = found ? action : this.#resolve(action, packet, flowKey)
    if (committing === undefined) return untouched(ctStates.new)
    const known = found ?? this.#commit(frame, packet, committing)
    if (known?.translated === undefined) return undefined
    const isReply = name !== namesOf(known)[0]
    const age = isReply || hasReplied(known) ? ctStates.established : ctStates.new
    const state =
      (packet.kind === 'error' ? ctStates.related : age) | (isReply ? ctStates.reply : 0)
    const isNoted = found !== undefined && packet.kind !== 'error'
    if (isNoted && !this.#note(known, frame, packet, isReply)) return undefined
    const isLow = (known.flags & connectionFlags.lowBegan) !== 0
    const to = isReply ? tupleOfKey(known.key, !isLow) : known.translated
    this.#noteFragment(frame, flowKey, action.zone, { state, to, origin: known.mark })
    const result = withOrigin(frame, state, known.mark)
    return translate(result, flowKey, action, tupleOfKey(packet.key, packet.isLow), to)
  }

  /** Returns the action for a new connection, or undefined if it creates none. */
  #resolve(action: CtAction, packet: PacketConnection, flowKey: FlowKey): CtAction | undefined {
    const { needsSyn, pool } = action
    if (needsSyn && protocolOf(packet) === protoTcp && !isOpening(packet)) return undefined
    if (pool === undefined) return action
    const tuple = tupleOfKey(packet.key, packet.isLow)
    const nat = this.pools.choose(pool, tuple, etherType(flowKey) === etherTypeIpv6)
    return nat && { ...action, nat }
  }

  #commit(frame: Uint8Array, packet: PacketConnection, action: CtAction): Entry | undefined {
    const { zone, owner, nat, origin: mark = 0 } = action
    const { key, isLow } = packet
    const name = nameOf(zone ^ mark, directedKeyOf(key, isLow))
    const translated = [...candidates(key, tupleOfKey(key, isLow), nat)].find((ends, tried) => {
      const replyName = nameOf(zone, directedKeyOf(key, !isLow, reverseTuple(ends)))
      const holder = this.#connections.get(replyName)
      if (holder === undefined || holder.expiresMs < this.#now()) return true
      // A connection from an endpoint to itself has the same key in both directions.
      const [there, back] = namesOf(holder)
      const isOwn = (there === replyName ? back : there) === name
      return isOwn || (tried >= probes.fresh && isClosed(holder.flags))
    })
    if (translated === undefined) {
      this.portless++
      return undefined
    }
    const identity = { zone, key, translated, mark, ...ownership(zone, owner) }
    return this.#begin(identity, frame, packet)
  }

  /** Creates an entry, unless its limit is reached. */
  #begin(identity: Identity, frame: Uint8Array, packet: PacketConnection): Entry | undefined {
    const protocol = protocolOf(packet)
    const isForeign = countFor(identity) === 'accepted'
    if ((protocol === protoTcp || !isForeign) && !this.#hasRoom(identity)) return undefined
    const flags =
      (packet.isLow ? connectionFlags.lowBegan : 0) |
      (isOpening(packet) ? connectionFlags.synced : 0) |
      (isForeign ? connectionFlags.provisional : 0)
    const numbers = firstNumbers(protocol === protoTcp ? segmentOf(frame, packet) : noSegment)
    return this.#add({ ...identity, flags, leftMs: lifetimeOf(protocol, flags) }, numbers)
  }

  /** A later fragment must not leave untranslated if its first fragment may have been translated. */
  #followFirst(frame: Uint8Array, flowKey: FlowKey, action: CtAction): CtResult {
    const first = this.#firstOf(frame, flowKey, action.zone)
    if (first?.to === undefined)
      return { frame, state: ctStates.tracked | (action.commit ? ctStates.invalid : ctStates.new) }
    const from = {
      src: flowKey.slice(ipSrcWord, ipDstWord),
      dst: flowKey.slice(ipDstWord, portsWord),
      ports: first.to.ports,
    }
    return translate(withOrigin(frame, first.state, first.origin), flowKey, action, from, first.to)
  }

  #hasRoom(identity: Identity): boolean {
    const zone = identity.owner ?? identity.zone
    const limited = this.#limits.get(zone)
    if (limited === undefined || this.#countOf(zone, countFor(identity)) < limited.limit)
      return true
    limited.refused++
    return false
  }

  #countOf(zone: number, which: ConnectionCount): number {
    let count = 0
    const nowMs = this.#now()
    for (const entry of new Set(this.#connections.values()))
      if (
        (entry.owner ?? entry.zone) === zone &&
        entry.expiresMs >= nowMs &&
        isCounted(entry.flags) &&
        countFor(entry) === which
      )
        count++
    return count
  }

  limit(zone: number, limit: number | undefined): void {
    if (limit === undefined) this.#limits.delete(zone)
    else this.#limits.set(zone, { limit, refused: this.#limits.get(zone)?.refused ?? 0 })
  }

  use(zone: number): ZoneUse | undefined {
    const limited = this.#limits.get(zone)
    const read = (which: ConnectionCount) => this.#countOf(zone, which)
    return limited && { ...totalOf(read, limited.limit), refused: limited.refused }
  }

  /** Does nothing, because this table counts on demand. */
  sweep(): void {}

  /** Runs the `checkReply` action, and updates the connection if the packet is a reply. */
  checkReply(frame: Uint8Array, zone: number, mark: number): ReplyVerdict {
    const verdict = this.verdict(frame, zone, mark)
    if (verdict !== 'reply') return verdict
    const flowKey = keyOfFrame(frame)
    const packet = connectionOf(frame, flowKey)
    const known = packet && this.#find(nameOf(zone, packet.key), packet)
    if (known === undefined || packet?.kind === 'error') return verdict
    if (packet !== undefined && !this.#note(known, frame, packet, true)) return 'other'
    this.#noteFragment(frame, flowKey, zone)
    return verdict
  }

  verdict(frame: Uint8Array, zone: number, mark: number): ReplyVerdict {
    const flowKey = keyOfFrame(frame)
    if (ipFrag(flowKey) === fragLater)
      return this.#firstOf(frame, flowKey, zone) === undefined ? 'other' : 'reply'
    const packet = connectionOf(frame, flowKey)
    if (packet === undefined) return 'other'
    const known = this.#connections.get(nameOf(zone, packet.key))
    return judgeReply(known, packet, mark, this.#now())
  }

  setMark(frame: Uint8Array, zone: number, mark: number): void {
    const packet = connectionOf(frame, keyOfFrame(frame))
    const known = packet && this.#connections.get(nameOf(zone, packet.key))
    if (known !== undefined) known.mark = mark
  }

  find(frame: Uint8Array, zone: number): TrackedConnection | undefined {
    const packet = connectionOf(frame, keyOfFrame(frame))
    const name = packet && nameOf(zone, directedKeyOf(packet.key, packet.isLow))
    return this.#snapshot(this.#connections.get(name ?? ''))
  }

  flagsOf(zone: number, { key }: Pick<PacketConnection, 'key'>): number | undefined {
    const known = this.#connections.get(nameOf(zone, key))
    return known === undefined || known.expiresMs < this.#now() ? undefined : known.flags
  }

  remove(connection: TrackedConnection): void {
    for (const name of namesOf(connection)) this.#remove(name)
  }

  flushZone(zone: number): void {
    for (const [name, entry] of this.#connections)
      if (entry.zone === zone || entry.owner === zone) this.#connections.delete(name)
  }

  count(): number {
    let count = 0
    for (const _ of this.list()) count++
    return count
  }

  list(hasZone = (_: number) => true): Iterable<TrackedConnection> {
    return [...this.#all()].filter(({ zone }) => hasZone(zone))
  }

  *#all(): Iterable<TrackedConnection> {
    for (const entry of new Set(this.#connections.values())) {
      const one = this.#snapshot(entry)
      if (one !== undefined) yield one
    }
  }

  #snapshot(entry: Entry | undefined): TrackedConnection | undefined {
    if (entry === undefined || entry.expiresMs < this.#now()) return undefined
    const { expiresMs, bornMs: _born, origin: _origin, reply: _reply, flags, ...rest } = entry
    return { ...rest, flags: flags & ~connectionFlags.synced, leftMs: expiresMs - this.#now() }
  }

  put(connection: TrackedConnection): void {
    this.#add(connection, firstNumbers(noSegment))
  }

  #add({ leftMs, ...rest }: TrackedConnection, numbers: Omit<TcpState, 'flags'>): Entry {
    const entry = { ...rest, ...numbers, bornMs: this.#now(), expiresMs: this.#now() + leftMs }
    for (const name of namesOf(entry)) this.#remove(name)
    for (const name of namesOf(entry)) this.#connections.set(name, entry)
    if ((entry.flags & connectionFlags.provisional) !== 0) this.#addProvisional(entry)
    for (const oldest of this.#connections.keys())
      if (this.#connections.size > this.#limit) this.#remove(oldest)
      else break
    return entry
  }

  #addProvisional(entry: Entry): void {
    this.#provisional.add(entry)
    const [oldest] = this.#provisional
    if (oldest === undefined || this.#provisional.size <= provisionalMax) return
    this.#provisional.delete(oldest)
    const [name = ''] = namesOf(oldest)
    if (this.#connections.get(name) === oldest) this.#remove(name)
  }

  /** Removes a connection under all of its keys. */
  #remove(name: string): void {
    const entry = this.#connections.get(name)
    for (const key of entry === undefined ? [] : namesOf(entry)) this.#connections.delete(key)
  }

  #find(name: string, packet: PacketConnection): Entry | undefined {
    const known = this.#connections.get(name)
    if (known === undefined || !isLive(known, packet, this.#now())) return undefined
    for (const key of namesOf(known)) {
      this.#connections.delete(key)
      this.#connections.set(key, known)
    }
    return known
  }

  /** False when the packet completes a provisional connection for which its limit has no room. */
  #note(known: Entry, frame: Uint8Array, packet: PacketConnection, isReply: boolean): boolean {
    const { assured, provisional, replied } = connectionFlags
    const [nowMs, protocol] = [this.#now(), protocolOf(packet)]
    if (protocol !== protoTcp) {
      if ((known.flags & replied) !== 0 && nowMs - known.bornMs > streamAfterMs)
        known.flags |= directionFlags.assured << (isReply ? replyShift : 0)
      if (isReply) known.flags |= replied
    } else if (!applySegment(known, packet.tcpFlags, segmentOf(frame, packet), isReply)) return true
    if (
      (known.flags & provisional) !== 0 &&
      (known.flags & assured) !== 0 &&
      !isClosed(known.flags)
    ) {
      if (!this.#hasRoom(known)) return false
      known.flags &= ~provisional
      this.#provisional.delete(known)
    }
    known.expiresMs = nowMs + lifetimeOf(protocol, known.flags)
    return true
  }

  #noteFragment(
    frame: Uint8Array,
    flowKey: FlowKey,
    zone: number,
    fate: Omit<Datagram, 'sinceMs'> = { state: 0 },
  ): void {
    if (ipFrag(flowKey) !== fragFirst) return
    const datagram = datagramIn(zone, frame, flowKey)
    if (datagram !== undefined) this.#datagrams.set(datagram, { ...fate, sinceMs: this.#now() })
  }

  #firstOf(frame: Uint8Array, flowKey: FlowKey, zone: number): Datagram | undefined {
    const first = this.#datagrams.get(datagramIn(zone, frame, flowKey) ?? '')
    return first !== undefined && this.#now() - first.sinceMs <= fragmentMs ? first : undefined
  }
}

function withOrigin(frame: Uint8Array, state: number, origin = 0): CtResult {
  if (origin <= directOrigin || (state & ctStates.reply) === 0) return { frame, state }
  const marked = Buffer.from(frame)
  marked.writeUIntBE(originMac + origin, 0, 6)
  return { frame: new Uint8Array(marked), state }
}

/** Applies NAT if the action requests it, and adds the NAT bits to the state. */
function translate(
  { frame, state }: CtResult,
  flowKey: FlowKey,
  { nat }: CtAction,
  from: ConnectionTuple,
  to: ConnectionTuple,
): CtResult {
  if (nat === undefined) return { frame, state: state | ctStates.tracked }
  const ports = from.ports ^ to.ports
  const src = (ports & 0xffff) === 0 && isSameAddress(from.src, to.src) ? 0 : ctStates.srcNat
  const dst = ports >>> 16 === 0 && isSameAddress(from.dst, to.dst) ? 0 : ctStates.dstNat
  const translated = translateFrame(frame, etherType(flowKey) === etherTypeIpv6, from, to)
  return { frame: translated, state: state | ctStates.tracked | src | dst }
}

function fitsFamily({ nat }: CtAction, flowKey: FlowKey): boolean {
  if (typeof nat !== 'object') return true
  return (typeof nat.firstAddress === 'bigint') === (etherType(flowKey) === etherTypeIpv6)
}

/** Returns the map keys of a connection, original direction first. */
function namesOf(connection: Omit<TrackedConnection, 'leftMs'>): readonly string[] {
  const { zone, mark, key } = connection
  const keys = directedKeysOf(connection)
  return keys ? [nameOf(zone ^ mark, keys[0]), nameOf(zone, keys[1])] : [nameOf(zone, key)]
}

function countFor({ translated, owner, mark }: Identity): ConnectionCount {
  return countOf(translated !== undefined, owner !== undefined, mark)
}

const noSegment = { sequence: 0, acknowledgment: 0, end: 0 } as const

/** An entry has an owner only if the owner differs from its zone. */
function ownership(zone: number, owner: number | undefined): Pick<Identity, 'owner'> {
  return owner === undefined || owner === zone ? {} : { owner }
}

function nameOf(zone: number, key: Uint32Array): string {
  return `${zone >>> 0} ${key.join()}`
}

function datagramIn(zone: number, frame: Uint8Array, key: FlowKey): string | undefined {
  const id = datagramIdOf(frame, etherType(key) === etherTypeIpv6)
  return id === undefined ? undefined : `${zone} ${id} ${key.slice(ipSrcWord, portsWord).join()}`
}

function protocolOf({ key }: PacketConnection): number {
  return connectionProtocol(key)
}
