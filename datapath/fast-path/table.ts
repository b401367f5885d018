/**
 * The table of connections. Each has a slot in an array, and its two tuples in a hash lead there. A hand goes
 * round the array and takes the next slot whose connection is over or has expired; so nobody has to sweep, and
 * no flood pushes out a connection that stands. Where the hand finds no slot, the host takes the new one.
 *
 * r7 is the slot that was found or taken.
 */

import { protoTcp, protoUdp } from '../../packet/extract.ts'
import { type Assembler, r0, r1, r2, r3 } from '../ebpf/assembler.ts'
import { fastLimits } from '../fast-path.ts'
import { copy, copyTuple, insert, lookUp, readClock, remove } from './emit.ts'
import {
  connection,
  control,
  kinds,
  lifetimes,
  ports,
  type Side,
  sides,
  stack,
  tcp,
  tuple,
} from './layout.ts'
import { ip } from './read.ts'

/** Slots that the hand looks at, and ports that are tried, for one packet. */
const tries = 4
/** From one port that is tried to the next: a prime, far from a client's next port. */
const portStep = 7_919

/** Falls through with the living connection of a tuple on the stack. */
export function find(a: Assembler, at: number, side: Side, otherwise: string): void {
  lookUp(a, 'tuples', at).when(0, 'eq', 0, otherwise)
  // The hand may have given its slot to another meanwhile.
  follow(a, at, side, tuple.size, otherwise)
  readClock(a)
  a.load(32, 1, 7, connection.expiresAt).when(1, 'le', r0, otherwise)
}

/** Falls through with the connection of a later fragment, whose key is on the stack. */
export function findDatagram(a: Assembler, side: Side, otherwise: string): void {
  lookUp(a, 'fragments', stack.fragment).when(0, 'eq', 0, otherwise)
  follow(a, stack.fragment, side, tuple.nearPort, otherwise)
}

/** Goes to the slot whose number r0 points at, if its tuple begins as the one at `at`. */
function follow(a: Assembler, at: number, side: Side, size: number, otherwise: string): void {
  copy(a, 32, stack.slot, [0, 0])
  lookUp(a, 'slots', stack.slot).when(0, 'eq', 0, otherwise).mov(7, r0)
  for (let part = 0; part < size; part += 8) {
    a.load(64, 1, 7, connection[side] + part).load(64, 2, 10, at + part)
    a.when(1, 'ne', r2, otherwise)
  }
}

/** Its tuples go when the hand comes by, or when they are wanted. */
export function expire(a: Assembler): Assembler {
  return a.store(32, 7, connection.expiresAt, 0)
}

/** Jumps when the packet is UDP and a port on the stack is that of a tunnel. Uses `stack.key`. */
export function whenTunnelPort(a: Assembler, port: number, label: string): void {
  const other = a.unique('other')
  a.load(8, 1, 10, stack.tuple + tuple.protocol).when(1, 'ne', protoUdp, other)
  a.store(64, 10, stack.key, 0).store(64, 10, stack.key + 8, 0)
  a.store(8, 10, stack.key + tuple.protocol, protoUdp)
  copy(a, 16, stack.key + tuple.farPort, port)
  lookUp(a, 'published', stack.key).when(0, 'ne', 0, label).label(other)
}

/** Gives `stack.outside` a port that neither we nor the host use towards its far end. */
export function choosePort(a: Assembler, otherwise: string): void {
  const chosen = a.unique('chosen')
  for (let attempt = 0; attempt < tries; attempt++) {
    const taken = a.unique('taken')
    // By the port inside alone, so that all far ends see the same: RFC 4787, section 4.1.
    a.load(16, 1, 10, stack.inside + tuple.nearPort).swap(1, 16)
    a.op32('add', 1, attempt * portStep).op32('mod', 1, ports.count)
    a.op32('add', 1, ports.first).swap(1, 16)
    a.store(16, 10, stack.outside + tuple.nearPort, r1)
    lookUp(a, 'left', stack.outside).when(0, 'ne', 0, taken)
    whenTunnelPort(a, stack.outside + tuple.nearPort, taken)
    find(a, stack.outside, 'outside', chosen)
    a.label(taken)
  }
  a.jump(otherwise).label(chosen)
}

/** Makes the connection of `stack.inside` and `stack.outside`; no living one has the latter. */
export function create(a: Assembler, kind: (typeof kinds)[number], otherwise: string): void {
  readClock(a)
  takeSlot(a, otherwise)
  for (const side of ['inside', 'outside'] as const) {
    const forgotten = a.unique('forgotten')
    // A tuple that was wanted again leads to another slot.
    lookUp(a, 'tuples', [7, connection[side]]).when(0, 'eq', 0, forgotten)
    a.load(32, 1, 0, 0).load(32, 2, 10, stack.slot).when(1, 'ne', r2, forgotten)
    remove(a, 'tuples', [7, connection[side]]).label(forgotten)
    copyTuple(a, [7, connection[side]], stack[side])
  }
  a.store(32, 7, connection.said.inside, kinds.indexOf(kind) << 24)
  a.load(32, 1, 10, stack.now).store(32, 7, connection.bornAt, r1)
  a.op('add', 1, lifetimes.question).store(32, 7, connection.expiresAt, r1)
  remove(a, 'tuples', stack.key)

  const [failed, made] = [a.unique('failed'), a.unique('made')]
  remove(a, 'tuples', stack.outside)
  insert(a, 'tuples', stack.outside, 'fresh').when(0, 'ne', 0, failed)
  insert(a, 'tuples', stack.inside, 'any').when(0, 'eq', 0, made)
  expire(a.label(failed)).jump(otherwise).label(made)
}

/**
 * Falls through with a free slot, and its lock in `stack.key`. Two processors may read the same hand, and
 * Linux 5.10 has no atomic exchange: who puts the slot's lock into the hash has it.
 */
function takeSlot(a: Assembler, otherwise: string): void {
  const taken = a.unique('taken')
  for (let attempt = 0; attempt < tries; attempt++) {
    const [busy, next] = [a.unique('busy'), a.unique('next')]
    a.mapValue(2, 'control', control.hand).load(32, 1, 2, 0)
    a.store(32, 10, stack.slot, r1).store(64, 10, stack.key, r1)
    a.op32('add', 1, 1).op32('and', 1, fastLimits.connections - 1)
    a.store(32, 2, 0, r1).store(64, 10, stack.key + 8, 0)
    a.store(8, 10, stack.key + tuple.side, sides.lock)
    insert(a, 'tuples', stack.key, 'fresh').when(0, 'ne', 0, next)
    lookUp(a, 'slots', stack.slot).when(0, 'eq', 0, busy).mov(7, r0)
    a.load(8, 1, 7, connection.isOver).when(1, 'ne', 0, taken)
    a.load(32, 1, 7, connection.expiresAt).load(32, 2, 10, stack.now).when(1, 'le', r2, taken)
    remove(a.label(busy), 'tuples', stack.key).label(next)
  }
  a.jump(otherwise).label(taken)
}

/** Notes a packet from a side: how long the connection may be silent after it. */
export function renew(a: Assembler, from: Side): void {
  const [isTcp, over, chosen] = [a.unique('tcp'), a.unique('over'), a.unique('chosen')]
  a.load(8, 1, 10, stack.tuple + tuple.protocol).when(1, 'eq', protoTcp, isTcp)
  a.load(32, 1, 10, stack.now).load(32, 2, 7, connection.bornAt).op32('sub', 1, r2)
  // UDP has no flags: each of its packets counts as an acknowledgment.
  a.store(8, 7, connection.said[from], tcp.ack)
  a.mov(0, lifetimes.question).when(1, 'le', lifetimes.streamAfter, chosen)
  a.mov(0, lifetimes.stream).jump(chosen)

  a.label(isTcp).load(8, 3, 10, stack.tcpFlags).load(8, 1, 7, connection.said[from])
  a.op('or', 1, r3).store(8, 7, connection.said[from], r1)
  noteNumbers(a, from, over)
  a.load(8, 1, 7, connection.said.inside).when(1, 'set', tcp.rst, over)
  a.load(8, 2, 7, connection.isOver).when(2, 'ne', 0, over)
  a.load(8, 2, 7, connection.said.outside).op('and', 1, r2).when(1, 'set', tcp.fin, over)
  a.mov(0, lifetimes.opening).op('and', 1, tcp.ack).when(1, 'eq', 0, chosen)
  a.mov(0, lifetimes.reset).when(3, 'set', tcp.rst, chosen)
  a.mov(0, lifetimes.established).jump(chosen)
  a.label(over).store(8, 7, connection.isOver, 1).mov(0, lifetimes.over)

  a.label(chosen).load(32, 1, 10, stack.now).op32('add', 1, r0)
  a.store(32, 7, connection.expiresAt, r1)
}

/** Jumps to `over` for a reset from outside that has the expected number (RFC 5961). r3 has TCP's flags. */
function noteNumbers(a: Assembler, from: Side, over: string): void {
  const done = a.unique('numbers')
  a.mov(1, r3)
    .op('and', 1, from === 'inside' ? tcp.ack : tcp.rst)
    .when(1, 'eq', 0, done)
  if (from === 'inside') copy(a, 32, [7, connection.acknowledged], stack.acknowledgment)
  else {
    a.load(32, 1, 10, stack.header + ip.l4 + 4).load(32, 2, 7, connection.acknowledged)
    a.when(1, 'eq', r2, over)
  }
  a.label(done)
}
