/**
 * What the two functions that look at connections (track.ts, ct.ts) have in common. Arguments: the
 * context, the caller's `stack.place`, and the action's slot. They stay in r6, r7 and r8.
 *
 * What is known of the packet stands on the stack, in places where the verifier keeps no account of
 * it: else it would take each kind of packet for a case of its own, to the end.
 */
import { type Assembler, type Register, r0, r1, r2, r3, r5 } from '../assembler.ts'
import { helper, stack } from '../kernel.ts'
import { connectionKey } from '../layout.ts'

/** Of the packet: what it must be, what it is, who sent it. */
export const known = {
  mustAnswer: 1,
  isError: 2,
  isEcho: 4,
  isAsking: 8,
  isLow: 16,
  isFirst: 32,
  /** It begins a provisional connection. */
  isProvisional: 64,
} as const

/** Bytes from r7. */
export const place = {
  kind: stack.place.kind - stack.place.at,
  l3: stack.place.l3 - stack.place.at,
  l4: stack.place.l4 - stack.place.at,
  proto: stack.place.proto - stack.place.at,
  range: stack.natRange - stack.place.at,
} as const

/** Bytes below the function's own r10. With its callers it has all the 512 that there are. */
export const own = {
  /** A key of `connections` with the packet's own ends, source first. */
  key: -44,
  ports: -44 + connectionKey.ports,
  ends: -44 + connectionKey.ends,
  /** The zone whose limit counts. */
  counted: -48,
  known: -52,
  /** The connection's flags before this packet. */
  before: -56,
  protocol: -60,
  /** Of TCP, as are the next two. */
  sequence: -64,
  /** The data offset is in bits 12 to 15. */
  tcpFlags: -68,
  acknowledgment: -72,
  state: -76,
  /** Another key: of `track` that with the lower end first, of `ct` that of the other direction. */
  other: -120,
  now: -128,
  /** 64 bytes. */
  buffer: -192,
} as const

/** Calls one of the functions for the slot at r7; the result is in r0. */
export function callForSlot(a: Assembler, name: 'trackConnection' | 'lookUpConnection'): void {
  a.mov(1, { r: 6 }).pointAt(2, stack.place.at).mov(3, { r: 7 }).call(name)
}

/** The start of such a function. Leaves a zero in r5 that the verifier does not know for one. */
export function begin(a: Assembler, name: Parameters<typeof callForSlot>[1]): void {
  a.begin(name).mov(6, r1).mov(7, r2).mov(8, r3)
  a.helper(helper.ktime).store(64, 10, own.now, r0).mov(5, r0).op('xor', 5, r5)
  const { ports, tcpFlags, sequence, acknowledgment, state, protocol } = own
  for (const at of [ports, tcpFlags, sequence, acknowledgment, own.known, state, protocol])
    a.store(32, 10, at, r5)
}

/** Some bits of `known` to a register. */
export function loadKnown(a: Assembler, to: Register, bits: number): Assembler {
  return a.load(32, to, 10, own.known).op('and', to, bits)
}

/** Joins bits to a word of the stack. Uses r1. */
export function join(a: Assembler, at: number, bits: number | typeof r2): Assembler {
  return a.load(32, 1, 10, at).op('or', 1, bits).store(32, 10, at, r1)
}

/** Loads bytes at offset r2 of the packet to the stack. */
export function loadBytes(
  a: Assembler,
  size: number,
  otherwise = '.other',
  to: number = own.buffer,
): void {
  a.mov(1, { r: 6 }).pointAt(3, to).mov(4, size)
  a.helper(helper.loadBytes).when(0, 'ne', 0, otherwise)
}

/** A register and so many bytes from where it points. */
export type Place = readonly [base: Register, offset: number]

/** Copies words. Uses r1. */
export function copy(a: Assembler, [from, at]: Place, [to, there]: Place, size: number): void {
  for (let done = 0; done < size; done += 4)
    a.load(32, 1, from, at + done).store(32, to, there + done, r1)
}

/** r3 = 0 when words are the same in both places. Without a jump: the verifier would follow each. */
export function compare(a: Assembler, [one, at]: Place, [two, there]: Place, size: number): void {
  a.mov(3, 0)
  for (let done = 0; done < size; done += 4) {
    a.load(32, 1, one, at + done).load(32, 2, two, there + done)
    a.op('xor', 1, r2).op('or', 3, r1)
  }
}

/** Exchanges the two ports in r1. Uses r2. */
export function turnPorts(a: Assembler): Assembler {
  return a.mov(2, r1).op32('shr', 1, 16).op32('shl', 2, 16).op('or', 1, r2)
}

/** r0 = the value under a key that stands on the stack, or 0. */
export function lookUp(a: Assembler, map: string, key: number): Assembler {
  return a.map(1, map).pointAt(2, key).helper(helper.mapLookup)
}

/** Milliseconds as nanoseconds, which may have over 31 bits; up to a thousandth of a second more. */
export function nanoseconds(a: Assembler, to: Register, milliseconds: number): Assembler {
  const unit = 2 ** 20
  return a.mov(to, Math.ceil((milliseconds * 1_000_000) / unit)).op('mul', to, unit)
}
