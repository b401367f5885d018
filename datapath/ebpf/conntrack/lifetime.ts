/**
 * A connection's life in the programs, as packet/connection-life.ts has it: what a packet tells of it,
 * how long it is remembered then, and what follows from its beginning and its end.
 */
import {
  bothFins,
  connectionFlags,
  directionFlags,
  fragmentMs,
  idleMs,
  provisionalMax,
  streamAfterMs,
} from '../../../packet/connection-life.ts'
import { protoIcmp, protoIcmpv6, protoTcp, protoUdp } from '../../../packet/extract.ts'
import { tcpAck, tcpFin, tcpRst, tcpSyn } from '../../../packet/tcp.ts'
import { repliedBit } from '../../tcp-state.ts'
import { type Assembler, type Register, r0, r1, r2, r3, r5, r9 } from '../assembler.ts'
import { helper } from '../kernel.ts'
import {
  bornShift,
  closedMark,
  closedMax,
  connection,
  connectionKey,
  countStaleMs,
  datagram,
  numbers,
  table,
  zone,
} from '../layout.ts'
import { copy, join, known, loadKnown, lookUp, nanoseconds, own } from './frame.ts'
import { type Direction, emitSegment, emitSegmentEnd, unlessSet } from './tcp.ts'
import { emitDatagramId } from './tuple.ts'

const { assured, provisional, replied, reset, synced } = connectionFlags

/** The action that a function implements. */
type Tracker = 'track' | 'ct'

/** Jumps when flags say that a connection is over. Uses r1. */
export function whenOver(a: Assembler, flags: Register, label: string): Assembler {
  a.when(flags, 'set', reset, label).mov(1, { r: flags })
  return a.op('and', 1, bothFins).when(1, 'eq', bothFins, label)
}

/** Jumps unless the packet opens a TCP connection. Uses r1. */
export function unlessOpening(a: Assembler, label: string): Assembler {
  a.load(32, 1, 10, own.tcpFlags).op('and', 1, tcpSyn | tcpAck)
  return a.when(1, 'ne', tcpSyn, label)
}

/** Jumps when the time of a value is over. Uses r1 and r2. */
export function whenExpired(a: Assembler, value: Register, label: string): Assembler {
  a.load(64, 1, value, connection.expiresAt).load(64, 2, 10, own.now)
  return a.when(2, 'gt', r1, label)
}

/** r9 = the packet's connection under a key, r5 its flags; to `.new` where there is none. */
export function emitFind(a: Assembler, key: number): void {
  lookUp(a, 'connections', key).mov(9, r0).when(9, 'eq', 0, '.new')
  whenExpired(a, 9, '.new').load(16, 5, 9, connection.flags)
  // A SYN replaces a connection that either side has ended.
  unlessOpening(a, '.goesOn')
    .when(5, 'set', bothFins | reset, '.new')
    .label('.goesOn')
}

/** Jumps when the packet cannot begin a connection, by `mayBegin` of packet/connection.ts. Uses r1. */
export function unlessBeginning(a: Assembler, tracker: Tracker, label: string): void {
  loadKnown(a, 1, known.isError | known.isEcho | known.isAsking).when(1, 'eq', known.isEcho, label)
  a.when(1, 'set', known.isError, label).load(32, 1, 10, own.protocol)
  a.when(1, 'ne', protoTcp, '.mayBegin').load(32, 1, 10, own.tcpFlags)
  a.when(1, 'set', tcpFin | tcpRst, label).op('and', 1, tcpSyn | tcpAck)
  if (tracker === 'track') a.when(1, 'ne', tcpSyn, label)
  else a.when(1, 'eq', tcpSyn | tcpAck, label)
  a.label('.mayBegin')
}

/** Makes the new connection provisional if it is TCP. The caller checks who opened it. Uses r1. */
export function emitMarkProvisional(a: Assembler): void {
  a.load(32, 1, 10, own.protocol).when(1, 'ne', protoTcp, '.judged')
  join(a, own.known, known.isProvisional).label('.judged')
}

/**
 * Adds the flags of a new connection to r5, and writes its expiry to the buffer. r0 = the first value of
 * all its numbers. Uses r1 and r2.
 */
export function emitBirth(a: Assembler): void {
  loadKnown(a, 1, known.isProvisional)
    .op('shr', 1, Math.log2(known.isProvisional / provisional))
    .op('or', 5, r1)
  a.load(64, 0, 10, own.now).op('shr', 0, bornShift)
  unlessOpening(a, '.born').op('or', 5, synced)
  emitSegmentEnd(a)
  emitLifetime(a.label('.born'))
  a.store(64, 10, own.buffer + connection.expiresAt, r2)
}

/**
 * Notes the packet: r9 the value, r3 whether it is a reply, r5 the value's flags. Jumps to `.refused` when
 * it completes a provisional connection for which the zone of `own.counted` has no room.
 */
export function emitNote(a: Assembler, tracker: Tracker): void {
  const [origin, reply] = [connection.numbers, connection.other]
  const isShared = tracker === 'track'
  a.store(32, 10, own.before, r5).when(5, 'set', reset, '.noted').when(3, 'ne', 0, '.ofReply')
  emitDirection(a, { isReply: false, numbersAt: origin, peerAt: isShared ? reply : undefined })
  a.jump('.promote').label('.ofReply')
  emitDirection(a, {
    isReply: true,
    ...(isShared ? { numbersAt: reply, peerAt: origin } : { numbersAt: origin, peerAt: undefined }),
  })

  a.label('.promote').load(16, 5, 9, connection.flags)
  unlessSet(a, 5, provisional, '.lives')
  whenOver(unlessSet(a, 5, assured, '.lives'), 5, '.lives')
  emitCount(a)
  a.load(8, 1, 9, connection.flags).op('and', 1, ~provisional).store(8, 9, connection.flags, r1)
  a.load(16, 5, 9, connection.flags)
  emitLifetime(a.label('.lives'))
  a.store(64, 9, connection.expiresAt, r2).label('.noted')
}

/** Updates the direction's byte of the flags, and writes it only if it changes. */
function emitDirection(a: Assembler, direction: Direction): void {
  const [other, write, done] = [a.unique('other'), a.unique('write'), a.unique('written')]
  a.load(32, 1, 10, own.protocol).when(1, 'ne', protoTcp, other)
  emitSegment(a, direction, '.noted')
  a.jump(write)

  a.label(other).mov(3, direction.isReply ? repliedBit : 0)
  unlessSet(a, 5, replied, write).load(64, 1, 10, own.now).op('shr', 1, bornShift)
  a.load(32, 2, 9, connection.numbers + numbers.bornAt).op32('sub', 1, r2)
  a.when(1, 'le', Math.floor((streamAfterMs * 1_000_000) / 2 ** bornShift), write)
  a.op('or', 3, directionFlags.assured)

  const at = connection.flags + Number(direction.isReply)
  a.label(write).load(8, 1, 9, at).op('or', 3, r1).when(3, 'eq', r1, done)
  a.store(8, 9, at, r3).label(done)
}

/** r2 = when a connection with the flags of r5 ends without more packets. Uses r1. */
function emitLifetime(a: Assembler): void {
  const [udp, halfOpen, end] = [a.unique('udp'), a.unique('halfOpen'), a.unique('end')]
  const set = (milliseconds: number): Assembler => nanoseconds(a, 2, milliseconds)
  a.load(32, 1, 10, own.protocol)
  set(idleMs.icmp).when(1, 'eq', protoIcmp, end).when(1, 'eq', protoIcmpv6, end)
  a.when(1, 'eq', protoUdp, udp)
  set(idleMs.other).when(1, 'ne', protoTcp, end)
  set(idleMs.tcpReset).when(5, 'set', reset, end).mov(1, r5).op('and', 1, bothFins)
  set(idleMs.tcpClosed).when(1, 'eq', bothFins, end)
  set(idleMs.tcpHalfClosed).when(1, 'ne', 0, end).when(5, 'set', provisional, halfOpen)
  set(idleMs.tcp).when(5, 'set', assured, end).label(halfOpen)
  set(idleMs.tcpHalfOpen).when(5, 'set', replied, end)
  set(idleMs.tcpNew).jump(end).label(udp)
  set(idleMs.udp).when(5, 'set', assured, end)
  set(idleMs.udpNew).label(end).load(64, 1, 10, own.now).op('add', 2, r1)
}

/**
 * Counts one more for the zone of `own.counted`, or jumps to `.refused`. A provisional connection is only
 * checked. While no agent counts those that time has ended there is no limit: it would only ever be reached.
 */
export function emitCount(a: Assembler): void {
  const [admitted, done] = [a.unique('admitted'), a.unique('counted')]
  a.mapValue(1, 'table', table.hasBegun).store(32, 1, 0, 1)
  lookUp(a, 'zones', own.counted).when(0, 'eq', 0, done)
  a.load(32, 1, 0, zone.live).load(32, 2, 0, zone.limit).when(1, 'lt', r2, admitted)
  a.mapValue(2, 'table', table.countedAt)
    .load(64, 2, 2, 0)
    .load(64, 3, 10, own.now)
    .op('sub', 3, r2)
  nanoseconds(a, 2, countStaleMs).when(3, 'gt', r2, admitted)
  a.mov(1, 1).atomicAdd(0, zone.refused, 1).jump('.refused')
  loadKnown(a.label(admitted), 2, known.isProvisional).when(2, 'ne', 0, done)
  // Two processors may count one: the next look at the table finds it.
  a.op('add', 1, 1).store(32, 0, zone.live, r1).label(done)
}

/**
 * What follows when the packet that was noted has ended the connection of r9, which has these keys: it
 * counts no more, and waits its turn to be removed.
 */
export function emitClose(a: Assembler, keys: readonly number[]): void {
  a.load(32, 5, 10, own.before)
  whenOver(a, 5, '.closed').load(16, 5, 9, connection.flags)
  whenOver(a, 5, '.closes').jump('.closed').label('.closes')
  a.when(5, 'set', provisional, '.uncounted')
  lookUp(a, 'zones', own.counted).when(0, 'eq', 0, '.uncounted').load(32, 1, 0, zone.live)
  a.when(1, 'eq', 0, '.uncounted').op('sub', 1, 1).store(32, 0, zone.live, r1).label('.uncounted')
  for (const key of keys) emitEnqueue(a, key, 'closed')
  a.label('.closed')
}

/** Puts the keys of a new connection into their ring, if it is provisional. */
export function emitEnqueueProvisional(a: Assembler, keys: readonly number[]): void {
  loadKnown(a, 1, known.isProvisional).when(1, 'eq', 0, '.enqueued')
  for (const key of keys) emitEnqueue(a, key, 'provisional')
  a.label('.enqueued')
}

/** `mark` is added to a place, because 0 means no place. */
const rings = {
  closed: { counter: table.closedCount, size: closedMax, mark: closedMark },
  provisional: { counter: table.provisionalCount, size: provisionalMax, mark: 1 },
} as const

/**
 * Puts a key into a ring, and removes the connection whose place it takes if that is still closed, or
 * still provisional. Otherwise short connections or a SYN flood would evict idle established ones. r9 is lost.
 */
function emitEnqueue(a: Assembler, key: number, ring: keyof typeof rings): void {
  const [evict, keep, done] = [a.unique('evict'), a.unique('keep'), a.unique('enqueued')]
  const { counter, size, mark } = rings[ring]
  const loadPlace = (): Assembler => a.load(32, 2, 10, own.buffer).op('add', 2, mark)
  a.mapValue(2, 'table', counter).load(32, 1, 2, 0).op('add', 1, 1).store(32, 2, 0, r1)
  a.op('and', 1, size - 1).store(32, 10, own.buffer, r1)
  lookUp(a, ring, own.buffer).when(0, 'eq', 0, done).mov(9, r0)
  a.map(1, 'connections').mov(2, r9).helper(helper.mapLookup).when(0, 'eq', 0, keep)
  // Another connection may have its key by now, also one that waits for its last ACK.
  loadPlace().load(16, 1, 0, connection.ringPlace).when(1, 'ne', r2, keep)
  a.load(16, 5, 0, connection.flags)
  if (ring === 'closed') whenOver(a, 5, evict)
  else a.when(5, 'set', provisional, evict)
  a.jump(keep).label(evict).map(1, 'connections').mov(2, r9).helper(helper.mapDelete).label(keep)
  copy(a, [10, key], [9, 0], connectionKey.size)
  lookUp(a, 'connections', key).when(0, 'eq', 0, done)
  loadPlace().store(16, 0, connection.ringPlace, r2).label(done)
}

/** Where a key of `datagrams` stands once `emitDatagramKey` has made it of the packet's own. */
export const datagramKey = own.key + 4

/** Later fragments have no ports: they fare as the first one did, which has the same Identification. */
export function emitDatagramKey(a: Assembler, zoneAt: number, otherwise: string): void {
  emitDatagramId(a, otherwise)
  a.store(32, 10, datagramKey + 4, r1)
    .load(32, 1, 8, zoneAt)
    .store(32, 10, datagramKey, r1)
}

/** Remembers a first fragment, with `own.state` and the ends of `own.other`. */
export function emitRememberFirst(a: Assembler): void {
  copy(a, [10, own.now], [10, own.buffer + datagram.passedAt], 8)
  copy(a, [10, own.state], [10, own.buffer + datagram.state], 4)
  copy(a, [10, own.other + connectionKey.ports], [10, own.buffer + datagram.other], 36)
  a.map(1, 'datagrams').pointAt(2, datagramKey).pointAt(3, own.buffer).mov(4, 0)
  a.helper(helper.mapUpdate)
}

/** r0 = what the first fragment has left, if it has passed lately. */
export function emitFindFirst(a: Assembler, otherwise: string): void {
  lookUp(a, 'datagrams', datagramKey).when(0, 'eq', 0, otherwise)
  a.load(64, 3, 0, datagram.passedAt).load(64, 1, 10, own.now).op('sub', 1, r3)
  nanoseconds(a, 2, fragmentMs).when(1, 'sgt', r2, otherwise)
}
