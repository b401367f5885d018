/**
 * The state machine of tcp-state.ts as instructions. r9 is the connection's value and r5 its flags. The
 * code is emitted once for each direction, so that all offsets are constants.
 */
import {
  connectionFlags,
  directionFlags,
  replyShift,
  tolerance,
} from '../../../packet/connection-life.ts'
import { tcpAck, tcpFin, tcpRst, tcpSyn } from '../../../packet/tcp.ts'
import { repliedBit } from '../../tcp-state.ts'
import { type Assembler, type Register, r0, r1, r2 } from '../assembler.ts'
import { context } from '../kernel.ts'
import { numbers } from '../layout.ts'
import { own, place } from './frame.ts'

/** One direction of a connection. */
export interface Direction {
  readonly isReply: boolean
  /** Where its numbers are in the value. */
  readonly numbersAt: number
  /** Where those of the other direction are; undefined when another entry has them. */
  readonly peerAt: number | undefined
}

const { assured, replied } = connectionFlags

/** r0 = the sequence number that follows the segment. Uses r1. */
export function emitSegmentEnd(a: Assembler): void {
  a.load(32, 0, 10, own.sequence).load(32, 1, 6, context.len).op32('add', 0, r1)
  a.load(32, 1, 7, place.l4).op32('sub', 0, r1)
  a.load(32, 1, 10, own.tcpFlags).op('shr', 1, 12).op('shl', 1, 2).op32('sub', 0, r1)
  // 1 if SYN or FIN is set, without a jump that the verifier would follow.
  a.load(32, 1, 10, own.tcpFlags).op('and', 1, tcpSyn | tcpFin)
  a.op('add', 1, 3).op('shr', 1, 2).op32('add', 0, r1)
}

/**
 * Continues with r3 = the bits that the segment adds to its direction's byte, or jumps to `ignored` when
 * it must not extend the connection's life. Uses r0 to r4.
 */
export function emitSegment(a: Assembler, direction: Direction, ignored: string): void {
  const [syn, reset, done] = [a.unique('syn'), a.unique('reset'), a.unique('segment')]
  a.mov(3, 0).load(32, 4, 10, own.tcpFlags).when(4, 'set', tcpRst, reset)
  emitSegmentEnd(a)
  a.when(4, 'set', tcpSyn, syn)
  emitData(a, direction, done)
  a.jump(done).label(syn)
  emitSyn(a, direction, done)
  a.jump(done).label(reset)
  emitReset(a, direction, ignored)
  a.label(done)
}

function emitData(a: Assembler, direction: Direction, ignored: string): void {
  const { isReply, numbersAt } = direction
  const [synced, advance, noted] = [a.unique('synced'), a.unique('advance'), a.unique('noted')]
  unlessSet(a, 4, tcpAck, ignored).when(5, 'set', syncedBit(direction), synced)
  if (!isReply) unlessSet(a, 5, replied, ignored)
  a.jump(advance).label(synced)
  unlessSet(a, 5, replied, ignored)
  if (!isReply) {
    const established = a.unique('established')
    a.when(5, 'set', assured, established)
    unlessInWindow(a, numbersAt, tolerance.close, ignored).label(established)
  }
  unlessInWindow(a, numbersAt, tolerance.window, ignored)
  // A retransmission does not move `next` back.
  a.mov(1, r0).load(32, 2, 9, numbersAt + numbers.next)
  a.op32('sub', 1, r2).op('shr', 1, 31).when(1, 'ne', 0, noted)
  a.label(advance).store(32, 9, numbersAt + numbers.next, r0)
  a.label(noted).load(32, 1, 10, own.acknowledgment)
  a.store(32, 9, numbersAt + numbers.acknowledged, r1)
  a.mov(3, { r: 4 }).op('and', 3, tcpFin).op('mul', 3, directionFlags.fin)
  a.op('or', 3, directionFlags.synced | (isReply ? repliedBit : directionFlags.assured))
}

function emitSyn(a: Assembler, direction: Direction, ignored: string): void {
  const { isReply, numbersAt, peerAt } = direction
  const [valid, noted] = [a.unique('valid'), a.unique('noted')]
  a.when(5, 'set', assured, ignored)
  unlessSet(a, 5, syncedBit(direction), noted)
  unlessSet(a, 4, tcpAck, valid)
  unlessNear(a, own.acknowledgment, numbersAt + numbers.acknowledged, tolerance.close, ignored)
  a.label(valid).store(32, 9, numbersAt + numbers.next, r0)
  if (peerAt !== undefined) a.store(32, 9, peerAt + numbers.acknowledged, r0)
  a.label(noted).mov(3, isReply ? repliedBit : 0)
}

function emitReset(a: Assembler, direction: Direction, ignored: string): void {
  const { isReply, numbersAt } = direction
  const [valid, bySequence] = [a.unique('valid'), a.unique('bySequence')]
  unlessSet(a, 5, syncedBit(direction), valid)
  if (isReply) {
    unlessSet(a.when(5, 'set', replied, bySequence), 4, tcpAck, ignored)
    unlessNear(a, own.acknowledgment, numbersAt + numbers.acknowledged, tolerance.close, ignored)
    a.jump(valid).label(bySequence)
  }
  unlessNear(a, own.sequence, numbersAt + numbers.next, tolerance.close, ignored)
  a.label(valid).mov(3, directionFlags.reset)
}

function syncedBit({ isReply }: Direction): number {
  return directionFlags.synced << (isReply ? replyShift : 0)
}

/** Jumps unless a register has one of some bits. Uses r1. */
export function unlessSet(
  a: Assembler,
  register: Register,
  bits: number,
  label: string,
): Assembler {
  return a.mov(1, { r: register }).op('and', 1, bits).when(1, 'eq', 0, label)
}

function unlessInWindow(a: Assembler, numbersAt: number, radius: number, label: string): Assembler {
  unlessNear(a, own.sequence, numbersAt + numbers.next, radius, label)
  return unlessNear(a, own.acknowledgment, numbersAt + numbers.acknowledged, radius, label)
}

/** Jumps unless a number on the stack is within `radius` of one in the value. Uses r1 and r2. */
function unlessNear(
  a: Assembler,
  onStack: number,
  inValue: number,
  radius: number,
  label: string,
): Assembler {
  a.load(32, 1, 10, onStack).load(32, 2, 9, inValue).op32('sub', 1, r2).op32('add', 1, radius)
  return a.when(1, 'gt', 2 * radius, label)
}
