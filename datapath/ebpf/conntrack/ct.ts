/**
 * Action `ct`: a function that does what connection-table.ts says. It returns the packet's `ctState`, or
 * 0 when the packet is to be dropped.
 *
 * Such a connection has two entries, one under the key of each direction. Each holds the other's ports
 * and addresses, and these, turned round, are what the packet becomes: one look-up either way. An entry
 * tells the other what has changed, and each second that it lives.
 */

import { connectionFlags } from '../../../packet/connection-life.ts'
import { ctStates } from '../../../packet/ct.ts'
import { tcpSyn } from '../../../packet/tcp.ts'
import { type Assembler, r0, r1, r2, r3, r4, r5 } from '../assembler.ts'
import { count, helper } from '../kernel.ts'
import {
  connection,
  connectionKey,
  ctFlags,
  ctGiven,
  ctSlot,
  datagram,
  numbers,
  table,
} from '../layout.ts'
import { emitChoice } from './choose.ts'
import { begin, compare, copy, join, known, loadKnown, lookUp, own, turnPorts } from './frame.ts'
import {
  emitBirth,
  emitClose,
  emitCount,
  emitDatagramKey,
  emitEnqueueProvisional,
  emitFind,
  emitFindFirst,
  emitMarkProvisional,
  emitNote,
  emitRememberFirst,
  unlessBeginning,
} from './lifetime.ts'
import { emitRewrite } from './rewrite.ts'
import { unlessSet } from './tcp.ts'
import { emitEnds } from './tuple.ts'

const { lowBegan: isOrigin, assured, replied } = connectionFlags
const otherEnds = own.other + connectionKey.ports
/** Of ports and both addresses. */
const endsSize = connectionKey.size - connectionKey.ports
/** Nanoseconds shifted by so many bits are about seconds. */
const secondBits = 30
// linux/bpf.h: BPF_ANY, BPF_NOEXIST
const [anyway, ifAbsent] = [0, 1]

export function emitCt(a: Assembler): void {
  begin(a, 'lookUpConnection')
  emitEnds(a)
  emitKeys(a)
  emitKnown(a)
  emitNew(a)
  emitLater(a)

  a.label('.found').load(8, 1, 8, ctSlot.flags).when(1, 'set', ctFlags.nat, '.rewrite')
  a.jump('.done').label('.rewrite')
  emitRewrite(a)
  a.label('.done')
  loadKnown(a, 1, known.isFirst).when(1, 'eq', 0, '.told')
  emitDatagramKey(a, ctSlot.zone, '.told')
  emitRememberFirst(a)
  a.label('.told').load(32, 0, 10, own.state).op('or', 0, ctStates.tracked).exit()

  a.label('.unknown').mov(0, ctStates.tracked | ctStates.new)
  a.exit()
  a.label('.other').mov(0, ctStates.tracked | ctStates.invalid)
  a.exit().label('.portless')
  count(a, table.portless)
  a.jump('.refused').label('.failed')
  count(a, table.failures)
  a.label('.refused').mov(0, 0).exit()
}

/** Zone and kind of the keys of both directions; r1 is protocol and version. */
function emitKeys(a: Assembler): void {
  a.op('or', 1, connectionKey.isDirected).mov(3, r1)
  loadKnown(a, 2, known.isEcho | known.isAsking).when(2, 'eq', 0, '.kinds')
  a.when(2, 'eq', known.isEcho, '.answers').op('or', 1, connectionKey.firstAsks).jump('.kinds')
  a.label('.answers').op('or', 3, connectionKey.firstAsks).label('.kinds')
  a.store(32, 10, own.key + connectionKey.kind, r1).store(
    32,
    10,
    own.other + connectionKey.kind,
    r3,
  )
  a.load(32, 1, 8, ctSlot.zone).store(32, 10, own.key, r1).store(32, 10, own.other, r1)
}

function emitKnown(a: Assembler): void {
  emitFind(a, own.key)
  copy(a, [9, connection.other], [10, otherEnds], endsSize)
  copy(a, [9, connection.owner], [10, own.counted], 4)
  // r3: whether the packet is on its way back.
  a.mov(3, r5).op('and', 3, isOrigin).op('xor', 3, isOrigin).mov(2, r3).op('mul', 2, ctStates.reply)
  a.store(32, 10, own.state, r2)
  loadKnown(a, 1, known.isError).when(1, 'eq', 0, '.plain')
  join(a, own.state, ctStates.related).jump('.found')
  a.label('.plain').mov(2, ctStates.established).when(3, 'ne', 0, '.aged')
  a.when(5, 'set', replied, '.aged').mov(2, ctStates.new).label('.aged')
  join(a, own.state, r2)
  a.load(64, 1, 9, connection.expiresAt).store(64, 10, own.buffer, r1)
  emitNote(a, 'ct')
  emitTell(a)
  emitClose(a, [own.key, own.other])
  a.jump('.found')
}

/** Updates the entry of the other direction; the buffer has when this one was to end before. */
function emitTell(a: Assembler): void {
  a.load(16, 1, 9, connection.flags).load(32, 2, 10, own.before).when(1, 'ne', r2, '.tell')
  a.load(32, 1, 10, own.tcpFlags).when(1, 'set', tcpSyn, '.tell')
  a.load(64, 1, 9, connection.expiresAt).load(64, 2, 10, own.buffer).op('xor', 1, r2)
  a.op('shr', 1, secondBits).when(1, 'eq', 0, '.agreed').label('.tell')
  lookUp(a, 'connections', own.other).when(0, 'eq', 0, '.halved')
  compare(a, [0, connection.other], [10, own.ports], endsSize)
  a.when(3, 'eq', 0, '.paired')
  // The map has evicted the other entry. Without it the connection would live on in one direction only.
  a.label('.halved').store(64, 9, connection.expiresAt, 0).jump('.refused')

  // Only this direction's byte: another processor may be writing the other one.
  a.label('.paired').load(16, 5, 9, connection.flags).when(5, 'set', isOrigin, '.ofOrigin')
  a.load(8, 1, 9, connection.flags + 1)
    .store(8, 0, connection.flags + 1, r1)
    .jump('.copied')
  // A connection from an end to itself has one entry, which must remain the origin's.
  a.label('.ofOrigin').load(8, 1, 0, connection.flags).op('or', 1, ~isOrigin).op('and', 1, r5)
  a.store(8, 0, connection.flags, r1)
  a.label('.copied').load(64, 1, 9, connection.expiresAt).store(64, 0, connection.expiresAt, r1)
  // During the handshake, the other direction must acknowledge this one's SYN.
  a.when(5, 'set', assured, '.agreed').load(32, 4, 10, own.tcpFlags)
  unlessSet(a, 4, tcpSyn, '.agreed')
  const { next, acknowledged } = numbers
  copy(a, [9, connection.numbers + next], [0, connection.numbers + acknowledged], 4)
  a.label('.agreed')
}

function emitNew(a: Assembler): void {
  a.label('.new')
  unlessBeginning(a, 'ct', '.other')
  a.load(8, 1, 8, ctSlot.flags).op('and', 1, ctFlags.commit).when(1, 'eq', 0, '.unknown')
  a.load(32, 1, 10, own.ports)
  turnPorts(a).store(32, 10, otherEnds, r1)
  copy(a, [10, own.ends], [10, otherEnds + 20], 16)
  copy(a, [10, own.ends + 16], [10, otherEnds + 4], 16)
  emitChoice(a)
  a.load(32, 1, 8, ctSlot.given).when(1, 'set', ctGiven.owner, '.count')
  emitMarkProvisional(a)
  copy(a.label('.count'), [8, ctSlot.counted], [10, own.counted], 4)
  emitCount(a)
  emitVacate(a, own.key)
  a.load(32, 1, 10, own.before).when(1, 'eq', 0, '.add')
  emitVacate(a, own.other)

  a.label('.add').load(32, 5, 10, own.state)
  emitBirth(a)
  a.store(32, 10, own.before, r5)
  for (const at of [numbers.next, numbers.acknowledged])
    a.store(32, 10, own.buffer + connection.numbers + at, r0)
  a.load(32, 1, 8, ctSlot.mark)
  a.load(32, 2, 8, ctSlot.markMask).op('and', 1, r2)
  a.store(32, 10, own.buffer + connection.mark, r1)
  copy(a, [10, own.counted], [10, own.buffer + connection.owner], 4)
  // The answers' first: of two processors that have chosen the same port, one is refused here.
  emitAdd(a, own.other, own.ports, 0, ifAbsent)
  emitAdd(a, own.key, otherEnds, isOrigin, anyway)
  emitEnqueueProvisional(a, [own.key, own.other])
  join(a, own.state, ctStates.new).jump('.found')
}

/** Removes what has a key, and its entry of the other direction. */
function emitVacate(a: Assembler, key: number): void {
  const [alone, done] = [a.unique('alone'), a.unique('vacant')]
  lookUp(a, 'connections', key).when(0, 'eq', 0, done)
  copy(a, [10, key === own.key ? own.other : own.key], [10, own.buffer], connectionKey.ports)
  copy(a, [0, connection.other], [10, own.buffer + connectionKey.ports], endsSize)
  lookUp(a, 'connections', own.buffer).when(0, 'eq', 0, alone)
  compare(a, [0, connection.other], [10, key + connectionKey.ports], endsSize)
  a.when(3, 'ne', 0, alone).map(1, 'connections').pointAt(2, own.buffer).helper(helper.mapDelete)
  a.label(alone).map(1, 'connections').pointAt(2, key).helper(helper.mapDelete).label(done)
}

/** Completes the value in the buffer, and puts it under a key. `own.before` has the common flags. */
function emitAdd(a: Assembler, key: number, ends: number, flags: number, how: number): void {
  a.load(32, 4, 10, own.before)
    .op('or', 4, flags)
    .store(32, 10, own.buffer + connection.flags, r4)
  copy(a, [10, ends], [10, own.buffer + connection.other], endsSize)
  a.map(1, 'connections').pointAt(2, key).pointAt(3, own.buffer).mov(4, how)
  a.helper(helper.mapUpdate).when(0, 'ne', 0, '.refused')
}

/** A later fragment; it must not leave as it is where its first one may have been translated. */
function emitLater(a: Assembler): void {
  a.label('.orphan').load(8, 1, 8, ctSlot.flags).when(1, 'set', ctFlags.commit, '.other')
  a.jump('.unknown').label('.later')
  emitDatagramKey(a, ctSlot.zone, '.orphan')
  emitFindFirst(a, '.orphan')
  a.load(32, 1, 0, datagram.state).op('and', 1, ~(ctStates.srcNat | ctStates.dstNat))
  a.store(32, 10, own.state, r1)
  copy(a, [0, datagram.other], [10, otherEnds], endsSize)
}
