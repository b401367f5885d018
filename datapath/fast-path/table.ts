/**
 * The emitters for the connection table of the experimental fast path.
 *
 * Each connection has a slot in an array. A hash maps both of its tuples to that slot. Slots are allocated by
 * a clock algorithm: a hand moves around the array and takes the next slot whose connection is closed or
 * expired. No sweep is needed, and a flood cannot evict an established connection. If the hand finds no free
 * slot, the host handles the new connection.
 *
 * `conn` points to the slot that was found or allocated.
 */

import { protoTcp, protoUdp } from '../../packet/extract.ts'
import { type Assembler, fp, r0, r1, r2, r3, u8, u16, u32, u64 } from '../ebpf/assembler.ts'
import { fastLimits } from '../fast-path.ts'
import { conn, copy, copyTuple, insert, lookUp, readClock, remove } from './emit.ts'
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

/** The number of slots, and of ports, that are tried for one packet. */
const tries = 4
/** The distance between the ports that are tried. It is a prime, far from a client's next port. */
const portStep = 7_919

/** Points `conn` at the live connection of a tuple on the stack, or jumps to `otherwise`. */
export function find(a: Assembler, at: number, side: Side, otherwise: string): void {
  lookUp(a, 'tuples', at).when(r0, 'eq', 0, otherwise)
  // The hand may have given the slot to another connection in the meantime.
  follow(a, at, side, tuple.size, otherwise)
  readClock(a)
  a.load(u32, r1, conn, connection.expiresAt).when(r1, 'le', r0, otherwise)
}

/** Points `conn` at the connection of the later fragment whose key is on the stack, or jumps to `otherwise`. */
export function findDatagram(a: Assembler, side: Side, otherwise: string): void {
  lookUp(a, 'fragments', stack.fragment).when(r0, 'eq', 0, otherwise)
  follow(a, stack.fragment, side, tuple.localPort, otherwise)
}

/** Points `conn` at the slot whose number r0 points to, and compares `size` bytes of its tuple with `at`. */
function follow(a: Assembler, at: number, side: Side, size: number, otherwise: string): void {
  copy(a, u32, stack.slot, [r0, 0])
  lookUp(a, 'slots', stack.slot).when(r0, 'eq', 0, otherwise).mov(conn, r0)
  for (let part = 0; part < size; part += 8) {
    a.load(u64, r1, conn, connection[side] + part).load(u64, r2, fp, at + part)
    a.when(r1, 'ne', r2, otherwise)
  }
}

/** Expires `conn`. Its tuples are removed when the slot or the tuples are reused. */
export function expire(a: Assembler): Assembler {
  return a.store(u32, conn, connection.expiresAt, 0)
}

/** Jumps if the packet is UDP and the port at stack offset `port` is a tunnel port. Clobbers `stack.key`. */
export function whenTunnelPort(a: Assembler, port: number, label: string): void {
  const other = a.unique('other')
  a.load(u8, r1, fp, stack.tuple + tuple.protocol).when(r1, 'ne', protoUdp, other)
  a.store(u64, fp, stack.key, 0).store(u64, fp, stack.key + 8, 0)
  a.store(u8, fp, stack.key + tuple.protocol, protoUdp)
  copy(a, u16, stack.key + tuple.remotePort, port)
  lookUp(a, 'published', stack.key).when(r0, 'ne', 0, label).label(other)
}

/**
 * Sets a port in `stack.outside` that neither the fast path nor the host uses towards that remote endpoint.
 *
 *   for (attempt = 0; attempt < tries; attempt++) {
 *     port = first + (inside port + attempt * portStep) % count
 *     if (not in `left`, not a tunnel port and no live connection) return
 *   }
 *   goto otherwise
 */
export function choosePort(a: Assembler, otherwise: string): void {
  const chosen = a.unique('chosen')
  for (let attempt = 0; attempt < tries; attempt++) {
    const taken = a.unique('taken')
    // The port depends only on the inside port, so the mapping is endpoint-independent (RFC 4787, section
    // 4.1).
    a.load(u16, r1, fp, stack.inside + tuple.localPort).swap(r1, u16)
    a.op32('add', r1, attempt * portStep).op32('mod', r1, ports.count)
    a.op32('add', r1, ports.first).swap(r1, u16)
    a.store(u16, fp, stack.outside + tuple.localPort, r1)
    lookUp(a, 'left', stack.outside).when(r0, 'ne', 0, taken)
    whenTunnelPort(a, stack.outside + tuple.localPort, taken)
    find(a, stack.outside, 'outside', chosen)
    a.label(taken)
  }
  a.jump(otherwise).label(chosen)
}

/**
 * Creates a connection from `stack.inside` and `stack.outside`. No live connection may have the outside
 * tuple.
 *
 *   conn = allocate and lock a slot, or goto otherwise
 *   remove the slot's old tuples; initialize the slot; unlock it
 *   insert both tuples; on failure, expire conn and goto otherwise
 */
export function create(a: Assembler, kind: (typeof kinds)[number], otherwise: string): void {
  readClock(a)
  takeSlot(a, otherwise)
  for (const side of ['inside', 'outside'] as const) {
    const removed = a.unique('forgotten')
    // A tuple that has been reused points to another slot.
    lookUp(a, 'tuples', [conn, connection[side]]).when(r0, 'eq', 0, removed)
    a.load(u32, r1, r0, 0).load(u32, r2, fp, stack.slot).when(r1, 'ne', r2, removed)
    remove(a, 'tuples', [conn, connection[side]]).label(removed)
    copyTuple(a, [conn, connection[side]], stack[side])
  }
  a.store(u32, conn, connection.flagsSent.inside, kinds.indexOf(kind) << 24)
  a.load(u32, r1, fp, stack.now).store(u32, conn, connection.createdAt, r1)
  a.op('add', r1, lifetimes.udpNew).store(u32, conn, connection.expiresAt, r1)
  remove(a, 'tuples', stack.key)

  const [failed, created] = [a.unique('failed'), a.unique('made')]
  remove(a, 'tuples', stack.outside)
  insert(a, 'tuples', stack.outside, 'ifAbsent').when(r0, 'ne', 0, failed)
  insert(a, 'tuples', stack.inside, 'any').when(r0, 'eq', 0, created)
  expire(a.label(failed)).jump(otherwise).label(created)
}

/**
 * Points `conn` at a free slot and leaves the slot's lock in `stack.key`. Two CPUs may read the same hand,
 * and Linux 5.10 has no atomic exchange. The CPU that inserts the lock into the hash gets the slot.
 *
 *   repeat `tries` times {
 *     slot = hand++; if (the lock cannot be inserted) continue
 *     if (the slot is closed or expired) return
 *     remove the lock
 *   }
 *   goto otherwise
 */
function takeSlot(a: Assembler, otherwise: string): void {
  const taken = a.unique('taken')
  for (let attempt = 0; attempt < tries; attempt++) {
    const [busy, next] = [a.unique('busy'), a.unique('next')]
    a.mapValue(r2, 'control', control.hand).load(u32, r1, r2, 0)
    a.store(u32, fp, stack.slot, r1).store(u64, fp, stack.key, r1)
    a.op32('add', r1, 1).op32('and', r1, fastLimits.connections - 1)
    a.store(u32, r2, 0, r1).store(u64, fp, stack.key + 8, 0)
    a.store(u8, fp, stack.key + tuple.side, sides.lock)
    insert(a, 'tuples', stack.key, 'ifAbsent').when(r0, 'ne', 0, next)
    lookUp(a, 'slots', stack.slot).when(r0, 'eq', 0, busy).mov(conn, r0)
    a.load(u8, r1, conn, connection.isClosed).when(r1, 'ne', 0, taken)
    a.load(u32, r1, conn, connection.expiresAt)
      .load(u32, r2, fp, stack.now)
      .when(r1, 'le', r2, taken)
    remove(a.label(busy), 'tuples', stack.key).label(next)
  }
  a.jump(otherwise).label(taken)
}

/**
 * Updates the state and the expiry time of `conn` for a packet from one side. r0 holds the timeout.
 *
 *   UDP:  stream if older than streamAfter, otherwise udpNew
 *   TCP:  closed after a valid RST or two FINs; opening until both sides have sent an ACK;
 *         reset after an unverified RST; otherwise established
 */
export function refresh(a: Assembler, from: Side): void {
  const [isTcp, closed, chosen] = [a.unique('tcp'), a.unique('closed'), a.unique('chosen')]
  a.load(u8, r1, fp, stack.tuple + tuple.protocol).when(r1, 'eq', protoTcp, isTcp)
  a.load(u32, r1, fp, stack.now).load(u32, r2, conn, connection.createdAt).op32('sub', r1, r2)
  // UDP has no flags, so every packet counts as an acknowledgment.
  a.store(u8, conn, connection.flagsSent[from], tcp.ack)
  a.mov(r0, lifetimes.udpNew).when(r1, 'le', lifetimes.streamAfter, chosen)
  a.mov(r0, lifetimes.stream).jump(chosen)

  a.label(isTcp).load(u8, r3, fp, stack.tcpFlags).load(u8, r1, conn, connection.flagsSent[from])
  a.op('or', r1, r3).store(u8, conn, connection.flagsSent[from], r1)
  trackNumbers(a, from, closed)
  a.load(u8, r1, conn, connection.flagsSent.inside).when(r1, 'set', tcp.rst, closed)
  a.load(u8, r2, conn, connection.isClosed).when(r2, 'ne', 0, closed)
  a.load(u8, r2, conn, connection.flagsSent.outside)
    .op('and', r1, r2)
    .when(r1, 'set', tcp.fin, closed)
  a.mov(r0, lifetimes.opening).op('and', r1, tcp.ack).when(r1, 'eq', 0, chosen)
  a.mov(r0, lifetimes.reset).when(r3, 'set', tcp.rst, chosen)
  a.mov(r0, lifetimes.established).jump(chosen)
  a.label(closed).store(u8, conn, connection.isClosed, 1).mov(r0, lifetimes.closed)

  a.label(chosen).load(u32, r1, fp, stack.now).op32('add', r1, r0)
  a.store(u32, conn, connection.expiresAt, r1)
}

/**
 * Records an inside acknowledgment number. Jumps to `closed` for an outside RST that has this number (RFC
 * 5961). Expects the TCP flags in r3.
 */
function trackNumbers(a: Assembler, from: Side, closed: string): void {
  const done = a.unique('numbers')
  a.mov(r1, r3)
    .op('and', r1, from === 'inside' ? tcp.ack : tcp.rst)
    .when(r1, 'eq', 0, done)
  if (from === 'inside') copy(a, u32, [conn, connection.acknowledged], stack.acknowledgment)
  else {
    a.load(u32, r1, fp, stack.header + ip.l4 + 4).load(u32, r2, conn, connection.acknowledged)
    a.when(r1, 'eq', r2, closed)
  }
  a.label(done)
}
