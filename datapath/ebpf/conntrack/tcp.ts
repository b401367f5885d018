/**
 * The emitter of the TCP state machine. Its model is test/datapath/tcp-state.ts. The code is emitted once for each
 * direction, so that all offsets are constants.
 *
 * Registers: those of frame.ts. In addition, r5 holds the connection's flags, r4 the TCP flags, r0 the end of
 * the segment, and r3 the resulting bits.
 *
 *   new ──SYN-ACK──▶ half-open ──ACK──▶ established ──FIN──▶ half-closed ──FIN──▶ closed
 *                                            └──RST──▶ reset
 *
 * A segment changes the state only if its numbers match those that its direction has sent before. An off-path
 * sender can therefore neither complete nor close a connection. Other segments are left to the receiver's
 * TCP.
 */
import {
  connectionFlags,
  directionFlags,
  repliedBit,
  replyShift,
  tolerance,
} from '../../../packet/connection-life.ts'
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
  u16,
  u32,
} from '../assembler.ts'
import { context, skb } from '../kernel.ts'
import { numbers } from '../layout.ts'
import { conn, headerField, headers, local } from './frame.ts'

/** One direction of a connection. */
export interface Direction {
  readonly isReply: boolean
  /** The offset of this direction's sequence state in the value. */
  readonly numbersAt: number
  /** The offset of the other direction's sequence state, or undefined if it is in another entry. */
  readonly peerAt: number | undefined
}

const { assured, replied } = connectionFlags

/** Sets r0 to the sequence number that follows the segment. Clobbers r1. */
export function emitSegmentEnd(a: Assembler): void {
  a.load(u32, r0, fp, local.sequence)
  a.load(u32, r1, skb, context.len)
  a.op32('add', r0, r1)
  a.load(u32, r1, headers, headerField.l4)
  a.op32('sub', r0, r1)
  a.load(u16, r1, fp, local.padding)
  a.op32('sub', r0, r1)
  a.load(u16, r1, fp, local.tcpFlags)
  a.op('shr', r1, 12)
  a.op('shl', r1, 2)
  a.op32('sub', r0, r1)
  // Add 1 if SYN or FIN is set. This is branch-free to save the verifier work.
  a.load(u32, r1, fp, local.tcpFlags)
  a.op('and', r1, tcpSyn | tcpFin)
  a.op('add', r1, 3)
  a.op('shr', r1, 2)
  a.op32('add', r0, r1)
}

/**
 * Sets r3 to the bits that the segment adds to its direction's byte. Jumps to `ignored` if the segment must
 * not extend the connection's life. Clobbers r0 to r4.
 *
 *   r3 = RST ? reset() : SYN ? syn() : data()
 */
export function emitSegment(a: Assembler, direction: Direction, ignored: string): void {
  const syn = a.unique('syn')
  const reset = a.unique('reset')
  const done = a.unique('segment')
  a.mov(r3, 0)
  a.load(u32, r4, fp, local.tcpFlags)
  a.when(r4, 'set', tcpRst, reset)
  emitSegmentEnd(a)
  a.when(r4, 'set', tcpSyn, syn)
  emitData(a, direction, done)
  a.jump(done)
  a.label(syn)
  emitSyn(a, direction, done)
  a.jump(done)
  a.label(reset)
  emitReset(a, direction, ignored)
  a.label(done)
}

/**
 * Handles a segment without SYN and RST.
 *
 *   if (no ACK, or no reply seen yet, or outside the window) return 0
 *   advance next and acknowledged; return synced | fin | (reply ? replied : assured)
 */
function emitData(a: Assembler, direction: Direction, ignored: string): void {
  const { isReply, numbersAt } = direction
  const synced = a.unique('synced')
  const advance = a.unique('advance')
  const repeated = a.unique('repeated')
  const acknowledge = a.unique('acknowledge')
  const recorded = a.unique('noted')
  unlessSet(a, r4, tcpAck, ignored)
  a.when(r5, 'set', syncedBit(direction), synced)
  if (!isReply) unlessSet(a, r5, replied, ignored)
  a.jump(advance)
  a.label(synced)
  unlessSet(a, r5, replied, ignored)
  if (!isReply) {
    const established = a.unique('established')
    a.when(r5, 'set', assured, established)
    unlessInWindow(a, numbersAt, tolerance.close, ignored)
    a.label(established)
  }
  unlessInWindow(a, numbersAt, tolerance.window, ignored)
  // A retransmitted or reordered segment moves neither number back.
  a.mov(r1, r0)
  a.load(u32, r2, conn, numbersAt + numbers.next)
  a.op32('sub', r1, r2)
  a.op('shr', r1, 31)
  a.when(r1, 'ne', 0, repeated)
  a.store(u32, conn, numbersAt + numbers.next, r0)
  a.label(repeated)
  a.load(u32, r1, fp, local.acknowledgment)
  a.load(u32, r2, conn, numbersAt + numbers.acknowledged)
  a.op32('sub', r1, r2)
  a.op('shr', r1, 31)
  a.when(r1, 'ne', 0, recorded)
  a.jump(acknowledge)
  a.label(advance)
  a.store(u32, conn, numbersAt + numbers.next, r0)
  a.label(acknowledge)
  a.load(u32, r1, fp, local.acknowledgment)
  a.store(u32, conn, numbersAt + numbers.acknowledged, r1)
  a.label(recorded)
  a.mov(r3, r4)
  a.op('and', r3, tcpFin)
  a.op('mul', r3, directionFlags.fin)
  a.op('or', r3, directionFlags.synced | (isReply ? repliedBit : directionFlags.assured))
}

/**
 * Handles a SYN or SYN-ACK.
 *
 *   if (the handshake is complete, or the acknowledgment is wrong) return 0
 *   next = peer.acknowledged = end of the segment; return reply ? replied : 0
 */
function emitSyn(a: Assembler, direction: Direction, ignored: string): void {
  const { isReply, numbersAt, peerAt } = direction
  const valid = a.unique('valid')
  const recorded = a.unique('noted')
  a.when(r5, 'set', assured, ignored)
  unlessSet(a, r5, syncedBit(direction), recorded)
  unlessSet(a, r4, tcpAck, valid)
  unlessWithin(a, local.acknowledgment, numbersAt + numbers.acknowledged, tolerance.close, ignored)
  a.label(valid)
  a.store(u32, conn, numbersAt + numbers.next, r0)
  if (peerAt !== undefined) a.store(u32, conn, peerAt + numbers.acknowledged, r0)
  a.label(recorded)
  a.mov(r3, isReply ? repliedBit : 0)
}

/**
 * Handles an RST. It is valid if it has the expected sequence number or, as the first reply, if it
 * acknowledges the SYN. Any RST is valid while the direction's numbers are unknown.
 */
function emitReset(a: Assembler, direction: Direction, ignored: string): void {
  const { isReply, numbersAt } = direction
  const valid = a.unique('valid')
  const bySequence = a.unique('bySequence')
  unlessSet(a, r5, syncedBit(direction), valid)
  if (isReply) {
    a.when(r5, 'set', replied, bySequence)
    unlessSet(a, r4, tcpAck, ignored)
    unlessWithin(
      a,
      local.acknowledgment,
      numbersAt + numbers.acknowledged,
      tolerance.close,
      ignored,
    )
    a.jump(valid)
    a.label(bySequence)
  }
  unlessWithin(a, local.sequence, numbersAt + numbers.next, tolerance.close, ignored)
  a.label(valid)
  a.mov(r3, directionFlags.reset)
}

function syncedBit({ isReply }: Direction): number {
  return directionFlags.synced << (isReply ? replyShift : 0)
}

/** Jumps unless the register has at least one of the bits set. Clobbers r1. */
export function unlessSet(
  a: Assembler,
  register: Register,
  bits: number,
  label: string,
): Assembler {
  a.mov(r1, register)
  a.op('and', r1, bits)
  return a.when(r1, 'eq', 0, label)
}

function unlessInWindow(a: Assembler, numbersAt: number, radius: number, label: string): Assembler {
  unlessWithin(a, local.sequence, numbersAt + numbers.next, radius, label)
  return unlessWithin(a, local.acknowledgment, numbersAt + numbers.acknowledged, radius, label)
}

/** Jumps unless a number on the stack is within `radius` of a number in `conn`. Clobbers r1 and r2. */
function unlessWithin(
  a: Assembler,
  onStack: number,
  inValue: number,
  radius: number,
  label: string,
): Assembler {
  a.load(u32, r1, fp, onStack)
  a.load(u32, r2, conn, inValue)
  a.op32('sub', r1, r2)
  a.op32('add', r1, radius)
  return a.when(r1, 'gt', 2 * radius, label)
}
