/**
 * The part of the check that `track` and `checkReply` do themselves. A verified connection needs nothing else, and the
 * server's packets need no action of their own. It implements `readServer` of simulator/state/tls-handshake.ts.
 *
 * Registers: see conntrack/frame.ts.
 */
import { handshakeLimits } from '../../../packet/client-hello.ts'
import { tcpAck, tcpRst, tcpSyn } from '../../../packet/tcp.ts'
import { type Assembler, fp, r0, r1, r2, r4, u32, u64 } from '../assembler.ts'
import { conn, ctAction, local, packetFlags, setBits } from '../conntrack/frame.ts'
import { emitSegmentEnd } from '../conntrack/tcp.ts'
import { checked, phases, setAt } from './layout.ts'

/** Jumps unless `conn` is verified. Clobbers r1 and r2. */
export function unlessVerified(a: Assembler, label: string): void {
  a.load(u32, r1, conn, checked.phase)
  a.load(u32, r2, conn, checked.serverStart)
  a.op32('or', r2, phases.verified)
  a.when(r1, 'ne', r2, label)
}

/** Sets `isVerified` if a packet of the client needs no check. Clobbers r1 and r2. */
export function emitFollowClient(a: Assembler, done: string): void {
  unlessVerified(a, done)
  a.load(u32, r1, conn, checked.set)
  a.load(u32, r2, ctAction, setAt)
  a.when(r1, 'ne', r2, done)
  a.load(u32, r1, fp, local.tcpFlags)
  a.when(r1, 'set', tcpSyn, done)
  setBits(a, local.flags, packetFlags.isVerified)
}

/**
 * Records a packet of the server. Clobbers r0, r1, r2 and r4.
 *
 *   SYN-ACK:  the first that acknowledges exactly the client's SYN sets serverStart
 *   others:   advance served; within that, advance acknowledged
 */
export function emitFollowServer(a: Assembler, done: string): void {
  a.load(u32, r1, conn, checked.phase)
  a.when(r1, 'ne', phases.opening, done)
  a.load(u32, r4, fp, local.tcpFlags)
  a.op('and', r4, tcpSyn | tcpAck | tcpRst)
  a.load(u32, r0, conn, checked.start)
  a.load(u32, r1, conn, checked.answered)
  a.when(r1, 'eq', r0, '.answered')
  a.when(r4, 'ne', tcpSyn | tcpAck, done)
  a.load(u32, r2, fp, local.acknowledgment)
  a.when(r2, 'ne', r0, done)
  // A packet of the previous connection may have written these while the client's SYN was being handled.
  a.store(u64, conn, checked.served, 0)
  a.load(u32, r1, fp, local.sequence)
  a.op32('add', r1, 1)
  a.op('shl', r2, 32)
  a.op('or', r1, r2)
  a.store(u64, conn, checked.serverStart, r1)
  a.jump(done)

  a.label('.answered')
  a.when(r4, 'ne', tcpAck, done)
  a.load(u32, r4, fp, local.acknowledgment)
  a.op32('sub', r4, r0)
  emitSegmentEnd(a)
  a.load(u32, r2, fp, local.sequence)
  a.load(u32, r1, conn, checked.serverStart)
  a.op32('sub', r0, r1)
  a.op32('sub', r2, r1)
  a.when(r0, 'ge', handshakeLimits.window, done)
  a.load(u32, r1, conn, checked.served)
  a.when(r0, 'le', r1, '.served')
  a.when(r0, 'eq', r2, done)
  a.store(u32, conn, checked.served, r0)
  a.label('.served')
  a.when(r2, 'gt', r0, done)
  a.when(r4, 'ge', handshakeLimits.window, done)
  a.load(u32, r1, conn, checked.acknowledged)
  a.when(r4, 'le', r1, done)
  a.store(u32, conn, checked.acknowledged, r4)
}
