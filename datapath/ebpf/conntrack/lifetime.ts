/**
 * Emitters for the life cycle of a connection: creation, state updates and timeouts.
 * They implement packet/connection-life.ts.
 *
 * Registers: see frame.ts. r5 holds the connection's flags.
 */
import {
  bothFins,
  connectionFlags,
  directionFlags,
  fragmentMs,
  idleMs,
  repliedBit,
  streamAfterMs,
} from '../../../packet/connection-life.ts'
import { protoIcmp, protoIcmpv6, protoTcp, protoUdp } from '../../../packet/extract.ts'
import { tcpAck, tcpFin, tcpRst, tcpSyn } from '../../../packet/tcp.ts'
import {
  type Assembler,
  fp,
  type Register,
  r0,
  r1,
  r2,
  r3,
  r4,
  r5,
  u8,
  u16,
  u32,
  u64,
} from '../assembler.ts'
import { helper } from '../kernel.ts'
import { connection, connectionKey, createdShift, datagram, numbers } from '../layout.ts'
import { emitPromote } from './admission.ts'
import {
  conn,
  copy,
  ctAction,
  loadPacketFlags,
  local,
  lookUp,
  nanoseconds,
  packetFlags,
  type Tracker,
} from './frame.ts'
import { type Direction, emitSegment, emitSegmentEnd, unlessSet } from './tcp.ts'
import { emitDatagramId } from './tuple.ts'

const { assured, provisional, replied, reset, synced } = connectionFlags

/** Jumps if `flags` are those of a closed connection. Clobbers r1. */
export function whenClosed(a: Assembler, flags: Register, label: string): Assembler {
  a.when(flags, 'set', reset, label)
  a.mov(r1, flags)
  a.op('and', r1, bothFins)
  return a.when(r1, 'eq', bothFins, label)
}

/** Jumps unless the packet is a TCP SYN without ACK. Clobbers r1. */
export function unlessOpening(a: Assembler, label: string): Assembler {
  a.load(u32, r1, fp, local.tcpFlags)
  a.op('and', r1, tcpSyn | tcpAck)
  return a.when(r1, 'ne', tcpSyn, label)
}

/** Jumps if the connection that `value` points to has expired. Clobbers r1 and r2. */
export function whenExpired(a: Assembler, value: Register, label: string): Assembler {
  a.load(u64, r1, value, connection.expiresAt)
  a.load(u64, r2, fp, local.now)
  return a.when(r2, 'gt', r1, label)
}

/** Looks up a live connection. Sets `conn`, and r5 to its flags. Jumps to `.new` if there is none. */
export function emitFind(a: Assembler, key: number): void {
  lookUp(a, 'connections', key)
  a.mov(conn, r0)
  a.when(conn, 'eq', 0, '.new')
  whenExpired(a, conn, '.new')
  a.load(u16, r5, conn, connection.flags)
  // A SYN replaces a connection that either side has closed.
  unlessOpening(a, '.live')
  a.when(r5, 'set', bothFins | reset, '.new')
  a.label('.live')
}

/** Jumps if the packet cannot start a connection. See `mayBegin` in packet/connection.ts. Clobbers r1. */
export function unlessMayCreate(a: Assembler, tracker: Tracker, label: string): void {
  loadPacketFlags(a, r1, packetFlags.isError | packetFlags.isEcho | packetFlags.isRequest)
  a.when(r1, 'eq', packetFlags.isEcho, label)
  a.when(r1, 'set', packetFlags.isError, label)
  a.load(u32, r1, fp, local.protocol)
  a.when(r1, 'ne', protoTcp, '.mayBegin')
  a.load(u32, r1, fp, local.tcpFlags)
  a.when(r1, 'set', tcpFin | tcpRst, label)
  a.op('and', r1, tcpSyn | tcpAck)
  if (tracker === 'track') a.when(r1, 'ne', tcpSyn, label)
  else a.when(r1, 'eq', tcpSyn | tcpAck, label)
  a.label('.mayBegin')
}

/**
 * Initializes a new connection. Clobbers r1 and r2.
 *
 *   r5 |= provisional and synced, where they apply
 *   r0 = SYN ? end of the segment : now       (the initial value of all `numbers`)
 *   buffer.expiresAt = now + timeout
 */
export function emitInitialize(a: Assembler): void {
  loadPacketFlags(a, r1, packetFlags.isProvisional)
  a.op('shr', r1, Math.log2(packetFlags.isProvisional / provisional))
  a.op('or', r5, r1)
  a.load(u64, r0, fp, local.now)
  a.op('shr', r0, createdShift)
  unlessOpening(a, '.initialized')
  a.op('or', r5, synced)
  emitSegmentEnd(a)
  a.label('.initialized')
  emitExpiry(a)
  a.store(u64, fp, local.buffer + connection.expiresAt, r2)
}

/**
 * Updates `conn` for the packet. Expects its flags in r5, and a nonzero r3 for a reply.
 *
 *   if (conn was reset) return
 *   update the flags of the packet's direction
 *   if (conn is provisional, assured and open) { count it, or goto .drop; clear provisional }
 *   conn.expiresAt = now + timeout
 */
export function emitUpdate(a: Assembler, tracker: Tracker): void {
  const origin = connection.numbers
  const reply = connection.other
  const isShared = tracker === 'track'
  a.store(u32, fp, local.oldFlags, r5)
  a.when(r5, 'set', reset, '.updated')
  a.when(r3, 'ne', 0, '.ofReply')
  emitDirection(a, { isReply: false, numbersAt: origin, peerAt: isShared ? reply : undefined })
  a.jump('.promote')
  a.label('.ofReply')
  emitDirection(a, {
    isReply: true,
    ...(isShared ? { numbersAt: reply, peerAt: origin } : { numbersAt: origin, peerAt: undefined }),
  })

  a.label('.promote')
  a.load(u16, r5, conn, connection.flags)
  unlessSet(a, r5, provisional, '.refresh')
  unlessSet(a, r5, assured, '.refresh')
  whenClosed(a, r5, '.refresh')
  emitPromote(a, tracker, '.refresh')
  a.load(u8, r1, conn, connection.flags)
  a.op('and', r1, ~provisional)
  a.store(u8, conn, connection.flags, r1)
  a.label('.refresh')
  a.load(u16, r5, conn, connection.flags)
  emitExpiry(a)
  // The time changes once in a tick, and a write takes the cache line from the CPU of the other direction.
  a.load(u64, r1, conn, connection.expiresAt)
  a.when(r1, 'eq', r2, '.updated')
  a.store(u64, conn, connection.expiresAt, r2)
  a.label('.updated')
}

/**
 * Updates one direction's byte of the flags, and writes it only if it changes.
 *
 *   r3 = TCP ? result of the TCP state machine : replied for a reply, assured for a stream
 *   byte |= r3
 */
function emitDirection(a: Assembler, direction: Direction): void {
  const other = a.unique('other')
  const write = a.unique('write')
  const done = a.unique('written')
  a.load(u32, r1, fp, local.protocol)
  a.when(r1, 'ne', protoTcp, other)
  emitSegment(a, direction, '.updated')
  a.jump(write)

  a.label(other)
  a.mov(r3, direction.isReply ? repliedBit : 0)
  unlessSet(a, r5, replied, write)
  a.load(u64, r1, fp, local.now)
  a.op('shr', r1, createdShift)
  a.load(u32, r2, conn, connection.numbers + numbers.createdAt)
  a.op32('sub', r1, r2)
  a.when(r1, 'le', Math.floor((streamAfterMs * 1_000_000) / 2 ** createdShift), write)
  a.op('or', r3, directionFlags.assured)

  const at = connection.flags + Number(direction.isReply)
  a.label(write)
  a.load(u8, r1, conn, at)
  a.op('or', r3, r1)
  a.when(r3, 'eq', r1, done)
  a.store(u8, conn, at, r3)
  a.label(done)
}

/** Sets r2 to the expiry time for the flags in r5. This implements `lifetimeOf`. Clobbers r1. */
function emitExpiry(a: Assembler): void {
  const udp = a.unique('udp')
  const halfOpen = a.unique('halfOpen')
  const end = a.unique('end')
  const set = (milliseconds: number): Assembler => nanoseconds(a, r2, milliseconds)
  a.load(u32, r1, fp, local.protocol)
  set(idleMs.icmp)
  a.when(r1, 'eq', protoIcmp, end)
  a.when(r1, 'eq', protoIcmpv6, end)
  a.when(r1, 'eq', protoUdp, udp)
  set(idleMs.other)
  a.when(r1, 'ne', protoTcp, end)
  set(idleMs.tcpReset)
  a.when(r5, 'set', reset, end)
  a.mov(r1, r5)
  a.op('and', r1, bothFins)
  set(idleMs.tcpClosed)
  a.when(r1, 'eq', bothFins, end)
  a.when(r5, 'set', provisional, halfOpen)
  unlessSet(a, r5, assured, halfOpen)
  set(idleMs.tcpHalfClosed)
  a.when(r5, 'set', bothFins, end)
  set(idleMs.tcp)
  a.jump(end)
  a.label(halfOpen)
  set(idleMs.tcpHalfOpen)
  a.when(r5, 'set', replied, end)
  set(idleMs.tcpNew)
  a.jump(end)
  a.label(udp)
  set(idleMs.udp)
  a.when(r5, 'set', assured, end)
  set(idleMs.udpNew)
  a.label(end)
  a.load(u64, r1, fp, local.now)
  a.op('add', r2, r1)
}

/** The stack offset of the `datagrams` key, which `emitDatagramKey` builds over the packet's key. */
export const datagramKey = local.key + 4

/** Builds the `datagrams` key. Later fragments have no ports, so the IP Identification links them to the first. */
export function emitDatagramKey(a: Assembler, zoneAt: number, otherwise: string): void {
  emitDatagramId(a, otherwise)
  a.store(u32, fp, datagramKey + 4, r1)
  a.load(u32, r1, ctAction, zoneAt)
  a.store(u32, fp, datagramKey, r1)
}

/** Records a first fragment, with `local.state` and the tuple of `local.otherKey`. */
export function emitStoreFirstFragment(a: Assembler): void {
  copy(a, [fp, local.now], [fp, local.buffer + datagram.passedAt], 8)
  copy(a, [fp, local.state], [fp, local.buffer + datagram.state], 4)
  copy(a, [fp, local.otherKey + connectionKey.ports], [fp, local.buffer + datagram.other], 36)
  a.map(r1, 'datagrams')
  a.pointAt(r2, datagramKey)
  a.pointAt(r3, local.buffer)
  a.mov(r4, 0)
  a.helper(helper.mapUpdate)
}

/** Points r0 at the record of the first fragment. Jumps to `otherwise` if it is missing or too old. */
export function emitFindFirstFragment(a: Assembler, otherwise: string): void {
  lookUp(a, 'datagrams', datagramKey)
  a.when(r0, 'eq', 0, otherwise)
  a.load(u64, r3, r0, datagram.passedAt)
  a.load(u64, r1, fp, local.now)
  a.op('sub', r1, r3)
  nanoseconds(a, r2, fragmentMs)
  a.when(r1, 'sgt', r2, otherwise)
}
