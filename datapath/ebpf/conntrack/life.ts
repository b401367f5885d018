/**
 * A connection's life in the programs, as packet/connection-life.ts has it: what a packet tells of it,
 * how long it is remembered then, and what follows from its beginning and its end.
 */
import { connectionFlags, fragmentMs, idleMs, reviveMs } from '../../../packet/connection-life.ts'
import { protoIcmp, protoIcmpv6, protoTcp, protoUdp } from '../../../packet/extract.ts'
import { tcpAck, tcpFin, tcpRst, tcpSyn } from '../../../packet/tcp.ts'
import { type Assembler, type Register, r0, r1, r2, r3, r4, r5, r9 } from '../assembler.ts'
import { helper } from '../kernel.ts'
import {
  closedMax,
  connection,
  connectionKey,
  countStaleMs,
  datagram,
  table,
  zone,
} from '../layout.ts'
import { emitDatagramId } from './ends.ts'
import { copy, known, loadKnown, lookUp, nanoseconds, own } from './frame.ts'

const { replied, finOrigin, finReply, reset } = connectionFlags
const bothFins = finOrigin | finReply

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
  // One that is over makes room for the next between the same ports.
  unlessOpening(a, '.goesOn')
  whenOver(a, 5, '.new').label('.goesOn')
}

/** Jumps when the packet cannot begin a connection. Uses r1. */
export function unlessBeginning(a: Assembler, label: string): void {
  loadKnown(a, 1, known.isError | known.isEcho | known.isAsking).when(1, 'eq', known.isEcho, label)
  a.when(1, 'set', known.isError, label)
  a.load(32, 1, 10, own.tcpFlags).when(1, 'set', tcpFin | tcpRst, label)
}

/** Notes the packet: r9 the value, r3 whether it is an answer, r5 the value's flags. */
export function emitNote(a: Assembler): void {
  a.store(32, 10, own.before, r5).load(32, 4, 10, own.tcpFlags)
  a.mov(2, finOrigin).when(3, 'eq', 0, '.fin').op('or', 5, replied).mov(2, finReply)
  a.label('.fin').mov(1, r4).op('and', 1, tcpFin).when(1, 'eq', 0, '.reset').op('or', 5, r2)
  a.label('.reset').mov(1, r4).op('and', 1, tcpRst).when(1, 'eq', 0, '.revive')
  a.op('or', 5, reset).jump('.lives')
  a.label('.revive').mov(1, r5).op('and', 1, reset).when(1, 'eq', 0, '.lives')
  // Traffic that goes on shows that the reset was false.
  a.store(16, 9, connection.flags, r5).when(4, 'set', tcpFin | tcpSyn, '.noted')
  a.load(64, 1, 9, connection.expiresAt).load(64, 2, 10, own.now)
  nanoseconds(a, 4, idleMs.tcpReset - reviveMs)
  a.op('add', 2, r4).when(2, 'lt', r1, '.noted').op('and', 5, ~reset)
  a.label('.lives').store(16, 9, connection.flags, r5)
  emitLifetime(a)
  a.store(64, 9, connection.expiresAt, r2).label('.noted')
}

/** r2 = when a connection with the flags of r5 ends without more packets. Uses r1. */
export function emitLifetime(a: Assembler): void {
  const [udp, end] = [a.unique('udp'), a.unique('end')]
  const set = (milliseconds: number): Assembler => nanoseconds(a, 2, milliseconds)
  a.load(32, 1, 10, own.protocol)
  set(idleMs.icmp).when(1, 'eq', protoIcmp, end).when(1, 'eq', protoIcmpv6, end)
  a.when(1, 'eq', protoUdp, udp)
  set(idleMs.other).when(1, 'ne', protoTcp, end)
  set(idleMs.tcpReset).when(5, 'set', reset, end).mov(1, r5).op('and', 1, bothFins)
  set(idleMs.tcpClosed).when(1, 'eq', bothFins, end)
  set(idleMs.tcp).when(5, 'set', replied, end)
  set(idleMs.tcpNew).jump(end).label(udp)
  set(idleMs.udp).when(5, 'set', replied, end)
  set(idleMs.udpNew).label(end).load(64, 1, 10, own.now).op('add', 2, r1)
}

/**
 * Counts one more for the zone of `own.counted`, or jumps to `.refused`. While no agent counts those that
 * time has ended there is no limit: it would only ever be reached.
 */
export function emitCount(a: Assembler): void {
  a.mapValue(1, 'table', table.hasBegun).store(32, 1, 0, 1)
  lookUp(a, 'zones', own.counted).when(0, 'eq', 0, '.unlimited')
  a.load(32, 1, 0, zone.live).load(32, 2, 0, zone.limit).when(1, 'lt', r2, '.counted')
  a.mapValue(2, 'table', table.countedAt)
    .load(64, 2, 2, 0)
    .load(64, 3, 10, own.now)
    .op('sub', 3, r2)
  nanoseconds(a, 2, countStaleMs).when(3, 'gt', r2, '.counted')
  a.mov(1, 1).atomicAdd(0, zone.refused, 1).jump('.refused')
  // Two processors may count one: the next look at the table finds it.
  a.label('.counted').op('add', 1, 1).store(32, 0, zone.live, r1).label('.unlimited')
}

/**
 * What follows when the packet that was noted has ended the connection of r9, which has these keys: it
 * counts no more, and waits its turn to be removed.
 */
export function emitClose(a: Assembler, keys: readonly number[]): void {
  a.load(32, 5, 10, own.before)
  whenOver(a, 5, '.closed').load(16, 5, 9, connection.flags)
  whenOver(a, 5, '.closes').jump('.closed').label('.closes')
  lookUp(a, 'zones', own.counted).when(0, 'eq', 0, '.uncounted').load(32, 1, 0, zone.live)
  a.when(1, 'eq', 0, '.uncounted').op('sub', 1, 1).store(32, 0, zone.live, r1).label('.uncounted')
  for (const key of keys) emitRetire(a, key)
  a.label('.closed')
}

/**
 * Puts a key into the ring of those that are over, and removes the connection whose place it takes.
 * Else many short connections would push out those that stand and are silent. r9 is lost.
 */
function emitRetire(a: Assembler, key: number): void {
  const [over, keep, done] = [a.unique('over'), a.unique('keep'), a.unique('retired')]
  const loadPlace = (): Assembler => a.load(32, 2, 10, own.buffer).op('add', 2, closedMax)
  a.mapValue(2, 'table', table.closedCount).load(32, 1, 2, 0).op('add', 1, 1).store(32, 2, 0, r1)
  a.op('and', 1, closedMax - 1).store(32, 10, own.buffer, r1)
  lookUp(a, 'closed', own.buffer).when(0, 'eq', 0, done).mov(9, r0)
  a.map(1, 'connections').mov(2, r9).helper(helper.mapLookup).when(0, 'eq', 0, keep)
  // Another connection may have its key by now, also one that waits for its last ACK.
  loadPlace().load(16, 1, 0, connection.closedAt).when(1, 'ne', r2, keep)
  a.load(16, 5, 0, connection.flags)
  whenOver(a, 5, over).jump(keep)
  a.label(over).map(1, 'connections').mov(2, r9).helper(helper.mapDelete).label(keep)
  copy(a, [10, key], [9, 0], connectionKey.size)
  lookUp(a, 'connections', key).when(0, 'eq', 0, done)
  loadPlace().store(16, 0, connection.closedAt, r2).label(done)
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
