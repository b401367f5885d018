/**
 * The stack frame, registers and helpers that the two connection tracking functions (track.ts and ct.ts)
 * share. The functions take three arguments and keep them in `skb`, `headers` and `ctAction`.
 *
 * Properties of the packet are stored in stack slots that the verifier does not track. Otherwise it would
 * check the rest of the function separately for each kind of packet.
 */
import {
  type Assembler,
  fp,
  type Operand,
  type Register,
  r0,
  r1,
  r2,
  r3,
  r4,
  r5,
  r7,
  r8,
  r9,
  u32,
  u64,
} from '../assembler.ts'
import { action, helper, skb, stack } from '../kernel.ts'
import { connectionKey } from '../layout.ts'

/** The action that an emitted function implements. */
export type Tracker = 'track' | 'ct'

/** Points to the caller's `stack.headers`. See `headerField`. */
export const headers = r7
/** Points to the action slot. */
export const ctAction = r8
/** Points to the connection's value in the `connections` map. */
export const conn = r9

/** The bits of `local.flags`. `isLow` means that the sender comes first in the undirected key. */
export const packetFlags = {
  mustBeReply: 1,
  isError: 2,
  isEcho: 4,
  isRequest: 8,
  isLow: 16,
  isFirst: 32,
  /** The packet starts a provisional connection. */
  isProvisional: 64,
  /** The new connection goes into the ring `provisional`, or into the ring `brief`. */
  isForeign: 128,
  isBrief: 256,
  /** The connection's TLS server name is among those of the action. */
  isVerified: 512,
} as const

/** Field offsets from `headers`. */
export const headerField = {
  kind: stack.headers.kind - stack.headers.at,
  l3: stack.headers.l3 - stack.headers.at,
  l4: stack.headers.l4 - stack.headers.at,
  proto: stack.headers.proto - stack.headers.at,
  range: stack.natRange - stack.headers.at,
  now: stack.now - stack.headers.at,
} as const

/** Offsets of the local variables from the frame pointer. With the callers' frames, they use all 512 bytes. */
export const local = {
  /** A key of `connections` with the packet's tuple, source first. */
  key: -44,
  ports: -44 + connectionKey.ports,
  addresses: -44 + connectionKey.addresses,
  /** The zone whose limit applies. */
  limitZone: -48,
  flags: -52,
  /** The connection's flags before this packet. */
  oldFlags: -56,
  protocol: -60,
  /** The TCP sequence number. */
  sequence: -64,
  /** The TCP flags, with the data offset in bits 12 to 15. The upper half of this word is `padding`. */
  tcpFlags: -68,
  /** The bytes that follow an IPv4 packet, with which a short Ethernet frame is filled. */
  padding: -66,
  acknowledgment: -72,
  state: -76,
  /** A second key: the undirected key for `track`, or the key of the opposite direction for `ct`. */
  otherKey: -120,
  now: -128,
  /** 64 bytes of temporary space. */
  buffer: -192,
} as const

/** Calls one of the two functions for the slot at `action`. The result is in r0. */
export function callForSlot(a: Assembler, name: 'trackConnection' | 'lookUpConnection'): void {
  a.mov(r1, skb)
  a.pointAt(r2, stack.headers.at)
  a.mov(r3, action)
  a.call(name)
}

/** Emits the function prologue. Leaves an opaque zero (see ebpf/extract.ts) in r5. */
export function emitPrologue(a: Assembler, name: Parameters<typeof callForSlot>[1]): void {
  a.begin(name)
  a.mov(skb, r1)
  a.mov(headers, r2)
  a.mov(ctAction, r3)
  a.load(u64, r0, headers, headerField.now)
  a.store(u64, fp, local.now, r0)
  a.mov(r5, r0)
  a.op('xor', r5, r5)
  const { ports, tcpFlags, sequence, acknowledgment, state, protocol } = local
  for (const at of [ports, tcpFlags, sequence, acknowledgment, local.flags, state, protocol])
    a.store(u32, fp, at, r5)
}

/** Loads the given bits of `local.flags` into a register. */
export function loadPacketFlags(a: Assembler, to: Register, bits: number): Assembler {
  a.load(u32, to, fp, local.flags)
  return a.op('and', to, bits)
}

/** Sets bits in a stack word. Clobbers r1. */
export function setBits(a: Assembler, at: number, bits: Operand): Assembler {
  a.load(u32, r1, fp, at)
  a.op('or', r1, bits)
  return a.store(u32, fp, at, r1)
}

/** Copies bytes from packet offset r2 to the stack. Jumps to `otherwise` if the packet is too short. */
export function loadBytes(
  a: Assembler,
  size: number,
  otherwise = '.other',
  to: number = local.buffer,
): void {
  a.mov(r1, skb)
  a.pointAt(r3, to)
  a.mov(r4, size)
  a.helper(helper.loadBytes)
  a.when(r0, 'ne', 0, otherwise)
}

/** A memory location: a base register and an offset. */
export type Location = readonly [base: Register, offset: number]

/** Copies `size` bytes in 32-bit words. Clobbers r1. */
export function copy(
  a: Assembler,
  [from, at]: Location,
  [to, otherAt]: Location,
  size: number,
): void {
  for (let done = 0; done < size; done += 4) {
    a.load(u32, r1, from, at + done)
    a.store(u32, to, otherAt + done, r1)
  }
}

/**
 * Sets r3 to 0 if two memory areas are equal. It is branch-free, because the verifier follows every branch.
 * Both base registers must be 8-byte aligned. Clobbers r1 and r2.
 */
export function compare(
  a: Assembler,
  [left, at]: Location,
  [right, otherAt]: Location,
  size: number,
): void {
  a.mov(r3, 0)
  for (let done = 0; done < size; ) {
    const isWide = size - done >= 8 && ((at + done) | (otherAt + done)) % 8 === 0
    const width = isWide ? u64 : u32
    a.load(width, r1, left, at + done)
    a.load(width, r2, right, otherAt + done)
    done += isWide ? 8 : 4
    a.op('xor', r1, r2)
    a.op('or', r3, r1)
  }
}

/** Swaps the two ports in r1. Clobbers r2. */
export function swapPorts(a: Assembler): Assembler {
  a.mov(r2, r1)
  a.op32('shr', r1, 16)
  a.op32('shl', r2, 16)
  return a.op('or', r1, r2)
}

/** Looks up a key on the stack. Sets r0 to the address of the value, or to 0. */
export function lookUp(a: Assembler, map: string, key: number): Assembler {
  a.map(r1, map)
  a.pointAt(r2, key)
  return a.helper(helper.mapLookup)
}

/** Points r0 at the memory of the CPU. Clobbers bytes 12 to 15 of `local.buffer`. */
export function findCpu(a: Assembler, otherwise: string): Assembler {
  const key = local.buffer + 12
  a.helper(helper.cpu)
  a.store(u32, fp, key, r0)
  lookUp(a, 'cpus', key)
  return a.when(r0, 'eq', 0, otherwise)
}

/** Loads a duration in nanoseconds, which may not fit an immediate. Rounds up by at most about 1 ms. */
export function nanoseconds(a: Assembler, to: Register, milliseconds: number): Assembler {
  const unit = 2 ** 20
  a.mov(to, Math.ceil((milliseconds * 1_000_000) / unit))
  return a.op('mul', to, unit)
}
