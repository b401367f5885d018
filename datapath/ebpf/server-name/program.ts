/**
 * The emitter of `checkName`, which follows a `track` slot with names until its connection is verified. It implements
 * simulator/state/tls-handshake.ts for common hellos. It never drops a packet, but leaves it to the agent.
 *
 *   SYN ─▶ opening ── the server acknowledges an allowed hello ──▶ verified
 *
 * A client can send from several CPUs at once, so each change of a connection happens under its lock. Linux 5.10 has no
 * atomic exchange, and allows no call under a spin lock. The lock is therefore an entry of a hash map.
 *
 * Registers: see frame.ts.
 */
import { handshakeLimits } from '../../../packet/client-hello.ts'
import { connectionFlags } from '../../../packet/connection-life.ts'
import { etherTypeIpv6, protoTcp } from '../../../packet/extract.ts'
import { optionKinds, paddedSize } from '../../../packet/segment.ts'
import { tcpAck, tcpFin, tcpRst, tcpSyn, tcpUrg } from '../../../packet/tcp.ts'
import { type Assembler, fp, r0, r1, r2, r3, r4, r5, u8, u16, u32, u64 } from '../assembler.ts'
import {
  conn,
  copy,
  ctAction,
  headerField,
  loadBytes,
  loadPacketFlags,
  local,
  lookUp,
  nanoseconds,
  packetFlags,
} from '../conntrack/frame.ts'
import { whenExpired } from '../conntrack/lifetime.ts'
import { emitKey } from '../conntrack/track.ts'
import { emitTuple } from '../conntrack/tuple.ts'
import { action, context, helper, skb, stack } from '../kernel.ts'
import { connection, slotPayload } from '../layout.ts'
import { unlessVerified } from './follow.ts'
import {
  held,
  insert,
  keyAt,
  lookUpMemory,
  memory,
  pointAtMemory,
  pointAtZeros,
  removeKey,
  testZero,
} from './frame.ts'
import { checked, hello, idMark, nameKey, nameUse, phases, scratch, setAt } from './layout.ts'
import { countUse, emitRecord, findUse } from './record.ts'
import { emitStream } from './stream.ts'

/** The return values of the function. */
export const nameResult = { pass: 0, ask: 1 } as const

const tcpHeader = { min: 20, max: 60 } as const

/** Calls the function for the slot at `action`. The result is in r0. */
export function callCheckName(a: Assembler): void {
  a.mov(r1, skb)
  a.load(u32, r2, action, slotPayload)
  a.load(u32, r3, action, setAt)
  a.load(u32, r4, fp, stack.headers.l4)
  a.load(u32, r5, fp, stack.headers.kind)
  a.op('shl', r5, 16)
  a.load(u32, r0, fp, stack.headers.l3)
  a.op('or', r5, r0)
  a.call('checkName')
}

/**
 * Emits the function. It is global, so that the verifier checks it only once. Without `withStream`, it passes nothing
 * but a SYN, which is all that the agent leaves to it.
 *
 *   if (reply) pass
 *   if (SYN) begin the opening
 *   if (verified) pass if the set has the connection's name
 *   judge the header; if (the server has acknowledged the hello) verify; else judge the payload
 */
export function emitCheckName(a: Assembler, withStream: boolean): void {
  a.begin('checkName', 'global', 4)
  emitArguments(a)
  emitTuple(a)
  emitKey(a)
  emitFindConnection(a)
  loadPacketFlags(a, r3, packetFlags.isLow)
  a.op('shr', r3, Math.log2(packetFlags.isLow))
  a.load(u16, r1, conn, connection.flags)
  a.op('and', r1, connectionFlags.lowBegan)
  a.when(r3, 'ne', r1, '.pass')
  a.load(u32, r1, fp, local.tcpFlags)
  a.when(r1, 'set', tcpSyn, '.syn')
  if (withStream) emitSegment(a)
  else a.jump('.ask')
  a.label('.syn')
  emitSyn(a)
  emitResults(a)
}

/** Moves the arguments to `scratch`, where the emitters of conntrack/ find them. */
function emitArguments(a: Assembler): void {
  const saved = [r2, r3, r4, r5]
  a.mov(skb, r1)
  for (const [index, register] of saved.entries())
    a.store(u32, fp, local.buffer + 8 * index + 4, register)
  a.helper(helper.ktime)
  a.store(u64, fp, local.now, r0)
  a.op('xor', r0, r0)
  const { ports, tcpFlags, sequence, acknowledgment, flags, state, protocol } = local
  for (const at of [ports, tcpFlags, sequence, acknowledgment, flags, state, protocol])
    a.store(u32, fp, at, r0)
  lookUp(a, 'scratch', local.state)
  a.when(r0, 'eq', 0, '.refused')
  a.mov(memory, r0)
  pointAtMemory(a, ctAction, scratch.slot)
  a.store(u32, memory, scratch.isLocked, 0)
  a.store(u32, memory, headerField.proto, protoTcp)
  for (const [index, register] of saved.entries())
    a.load(u32, register, fp, local.buffer + 8 * index + 4)
  a.store(u32, memory, scratch.zone, r2)
  a.store(u32, memory, scratch.set, r3)
  a.store(u32, memory, headerField.l4, r4)
  a.mov(r1, r5)
  a.op('and', r1, 0xffff)
  a.store(u32, memory, headerField.l3, r1)
  a.op('shr', r5, 16)
  a.store(u32, memory, headerField.kind, r5)
  // The client may still be able to write the pages of a zero-copy packet. This copies the bytes that are checked.
  a.load(u32, r2, skb, context.len)
  a.op('add', r4, tcpHeader.max + hello.capacity)
  a.when(r2, 'le', r4, '.pull')
  a.mov(r2, r4)
  a.label('.pull')
  a.mov(r1, skb)
  a.helper(helper.pullData)
  a.when(r0, 'ne', 0, '.ask')
}

function emitFindConnection(a: Assembler): void {
  lookUp(a, 'connections', keyAt)
  a.when(r0, 'eq', 0, '.ask')
  a.mov(conn, r0)
  whenExpired(a, conn, '.ask')
}

/** Takes the lock, or jumps to `otherwise`. The connection may have been replaced in the meantime. */
function emitLock(a: Assembler, otherwise: string): void {
  pointAtZeros(a, 4)
  a.pointAt(r2, keyAt)
  insert(a, 'locks')
  a.when(r0, 'ne', 0, otherwise)
  a.store(u32, memory, scratch.isLocked, 1)
  emitFindConnection(a)
}

/** Finds the payload, and leaves its size in r2. It implements `readSegment` in packet/segment.ts. */
function emitLengths(a: Assembler): void {
  const ipv6 = a.unique('ipv6')
  const measured = a.unique('measured')
  const exact = a.unique('exact')
  a.load(u32, r2, memory, headerField.l3)
  loadBytes(a, 6, '.ask')
  a.load(u32, r1, memory, headerField.kind)
  a.when(r1, 'eq', etherTypeIpv6, ipv6)
  a.load(u16, r2, fp, local.buffer + 2)
  a.swap(r2, u16)
  a.jump(measured)
  a.label(ipv6)
  a.load(u16, r2, fp, local.buffer + 4)
  a.swap(r2, u16)
  a.op('add', r2, 40)
  a.label(measured)
  a.load(u32, r1, memory, headerField.l3)
  a.op('add', r2, r1)
  a.load(u32, r1, skb, context.len)
  a.when(r2, 'eq', r1, exact)
  a.when(r2, 'gt', r1, '.ask')
  a.when(r1, 'gt', paddedSize, '.ask')
  a.label(exact)
  a.load(u16, r1, fp, local.tcpFlags)
  a.op('shr', r1, 12)
  a.op('shl', r1, 2)
  a.when(r1, 'lt', tcpHeader.min, '.ask')
  a.load(u32, r3, memory, headerField.l4)
  a.op('add', r3, r1)
  a.when(r3, 'gt', r2, '.ask')
  a.store(u32, memory, scratch.payloadAt, r3)
  a.op('sub', r2, r3)
  a.store(u32, memory, scratch.payloadSize, r2)
}

/** Begins an opening, and falls through if the SYN passes. */
function emitSyn(a: Assembler): void {
  emitLengths(a)
  a.when(r2, 'ne', 0, '.ask')
  a.load(u32, r1, fp, local.tcpFlags)
  a.when(r1, 'set', tcpFin | tcpRst | tcpUrg | tcpAck, '.ask')
  emitOptions(a)
  emitLock(a, '.ask')
  a.load(u32, r1, conn, checked.phase)
  a.when(r1, 'ne', phases.opening, '.begin')
  a.load(u32, r1, conn, checked.start)
  a.load(u32, r2, fp, local.sequence)
  a.op32('add', r2, 1)
  a.when(r1, 'eq', r2, '.pass')
  a.label('.begin')
  lookUp(a, 'hellos', keyAt)
  a.when(r0, 'eq', 0, '.forgotten')
  // The server may still have a part of the earlier hello, which other bytes must not continue.
  a.load(u64, r3, r0, hello.heldAt)
  a.load(u64, r1, fp, local.now)
  a.op('sub', r1, r3)
  nanoseconds(a, r2, handshakeLimits.lingerMs)
  a.when(r1, 'slt', r2, '.ask')
  emitRelease(a)
  a.label('.forgotten')
  a.store(u32, conn, checked.phase, phases.opening)
  a.load(u32, r1, fp, local.sequence)
  a.store(u32, conn, checked.answered, r1)
  a.op32('add', r1, 1)
  a.store(u32, conn, checked.start, r1)
  a.store(u64, conn, checked.served, 0)
}

/** Asks about a SYN of Multipath TCP. It implements `isMultipath`, in a loop that has no branches that join. */
function emitOptions(a: Assembler): void {
  a.load(u32, r2, memory, headerField.l4)
  a.op('add', r2, tcpHeader.min)
  a.load(u32, r4, memory, scratch.payloadAt)
  a.op('sub', r4, r2)
  a.when(r4, 'lt', 1, '.plain')
  a.when(r4, 'gt', tcpHeader.max - tcpHeader.min, '.ask')
  a.store(u32, memory, scratch.total, r4)
  a.store(u32, memory, scratch.cursor, 0)
  a.mov(r1, skb)
  pointAtMemory(a, r3, scratch.options)
  a.helper(helper.loadBytes)
  a.when(r0, 'ne', 0, '.ask')
  a.mov(r5, 0)
  a.label('.option')
  a.load(u32, r4, memory, scratch.cursor)
  a.load(u32, r1, memory, scratch.total)
  a.when(r4, 'ge', r1, '.plain')
  a.mov(r3, r4)
  a.op('and', r3, 63)
  a.op('add', r3, memory)
  a.load(u8, r1, r3, scratch.options)
  a.when(r1, 'eq', optionKinds.end, '.plain')
  a.when(r1, 'eq', optionKinds.multipath, '.ask')
  // r2 = the option's length, or 1 if it has none.
  a.load(u8, r2, r3, scratch.options + 1)
  a.op('xor', r1, optionKinds.noOperation)
  testZero(a, r1)
  a.op('xor', r1, 1)
  a.op('mul', r2, r1)
  a.mov(r1, r2)
  testZero(a, r1)
  a.op('add', r4, r1)
  a.op('add', r4, r2)
  a.store(u32, memory, scratch.cursor, r4)
  a.op('add', r5, 1)
  a.when(r5, 'lt', tcpHeader.max - tcpHeader.min, '.option')
  a.label('.plain')
}

/** Judges a segment other than a SYN. One without payload continues without the lock, which its hello may need. */
function emitSegment(a: Assembler): void {
  unlessVerified(a, '.unverified')
  a.jump('.renew')
  a.label('.unverified')
  emitLengths(a)
  a.when(r2, 'ne', 0, '.lock')
  a.load(u32, r1, conn, checked.acknowledged)
  a.when(r1, 'eq', 0, '.judge')
  a.label('.lock')
  emitLock(a, '.contended')
  unlessVerified(a, '.judge')
  a.jump('.renew')
  a.label('.contended')
  a.load(u32, r1, memory, scratch.payloadSize)
  a.when(r1, 'ne', 0, '.ask')

  a.label('.judge')
  emitHeader(a)
  a.load(u32, r1, memory, scratch.isLocked)
  a.when(r1, 'eq', 0, '.pass')
  lookUp(a, 'hellos', keyAt)
  a.mov(held, r0)
  emitVerify(a)
  a.load(u32, r1, memory, scratch.payloadSize)
  a.when(r1, 'eq', 0, '.pass')
  emitStream(a)
  emitRecord(a)
  emitRenew(a)
}

/** Implements `readClient` of simulator/state/tls-handshake.ts. */
function emitHeader(a: Assembler): void {
  a.load(u32, r1, conn, checked.phase)
  a.when(r1, 'ne', phases.opening, '.ask')
  a.load(u32, r1, fp, local.tcpFlags)
  a.op('and', r1, tcpRst | tcpUrg | tcpAck)
  a.when(r1, 'eq', tcpAck, '.acknowledges')
  a.op('and', r1, tcpRst)
  a.when(r1, 'eq', 0, '.ask')
  a.load(u32, r1, memory, scratch.payloadSize)
  a.when(r1, 'ne', 0, '.ask')
  a.jump('.judged')
  a.label('.acknowledges')
  a.load(u32, r1, conn, checked.answered)
  a.load(u32, r2, conn, checked.start)
  a.when(r1, 'ne', r2, '.ask')
  a.load(u32, r1, fp, local.acknowledgment)
  a.load(u32, r2, conn, checked.serverStart)
  a.op32('sub', r1, r2)
  a.load(u32, r2, conn, checked.served)
  a.when(r1, 'gt', r2, '.ask')
  a.label('.judged')
}

/** Verifies the connection and jumps to `.renew` if the server has acknowledged the whole hello in `held`. */
function emitVerify(a: Assembler): void {
  a.when(held, 'eq', 0, '.opening')
  a.load(u32, r3, held, hello.name)
  a.when(r3, 'eq', 0, '.opening')
  a.load(u32, r1, conn, checked.answered)
  a.load(u32, r2, conn, checked.start)
  a.when(r1, 'ne', r2, '.opening')
  a.load(u32, r1, conn, checked.acknowledged)
  a.load(u32, r2, held, hello.length)
  a.when(r1, 'lt', r2, '.opening')
  a.store(u32, conn, checked.name, r3)
  a.load(u32, r1, conn, checked.serverStart)
  a.op32('or', r1, phases.verified)
  a.store(u32, conn, checked.phase, r1)
  a.store(u32, conn, checked.set, 0)
  copy(a, [held, hello.digest], [conn, checked.digest], 4)
  emitRelease(a)
  a.jump('.renew')
  a.label('.opening')
}

function emitRelease(a: Assembler): void {
  removeKey(a, 'hellos')
  findUse(a)
  countUse(a, nameUse.hellos, -1)
}

/** Passes a verified connection if the set has its name, and lets `track` alone pass its further packets. */
function emitRenew(a: Assembler): void {
  const key = scratch.nameKey
  a.label('.renew')
  a.store(u32, memory, key + nameKey.bits, 8 * (nameKey.text - nameKey.set + 8))
  a.load(u32, r1, memory, scratch.set)
  a.store(u32, memory, key + nameKey.set, r1)
  a.store(u32, memory, key + nameKey.text, idMark)
  a.load(u32, r1, conn, checked.name)
  a.store(u32, memory, key + nameKey.text + 4, r1)
  lookUpMemory(a, 'names', key)
  a.when(r0, 'eq', 0, '.ask')
  a.load(u32, r1, memory, scratch.set)
  a.store(u32, conn, checked.set, r1)
  a.jump('.pass')
}

function emitResults(a: Assembler): void {
  for (const name of ['pass', 'ask'] as const) {
    const unlocked = a.unique('unlocked')
    // conntrack/tuple.ts jumps to these for a packet that is not a whole TCP segment.
    if (name === 'ask') for (const label of ['.later', '.other']) a.label(label)
    a.label(`.${name}`)
    a.load(u32, r1, memory, scratch.isLocked)
    a.when(r1, 'eq', 0, unlocked)
    removeKey(a, 'locks')
    a.label(unlocked)
    if (name === 'ask') a.label('.refused')
    a.mov(r0, nameResult[name])
    a.exit()
  }
}
