/**
 * The registers and helpers of the function `checkName`. It has the stack frame of conntrack/frame.ts, and keeps
 * everything else in `scratch`, whose contents the verifier does not track.
 */
import { type Assembler, fp, type Register, r0, r1, r2, r3, r4, r7, r8, u32 } from '../assembler.ts'
import { local } from '../conntrack/frame.ts'
import { helper } from '../kernel.ts'
import type { MapName } from '../layout.ts'

/** Points to the CPU's value of `scratch`. */
export const memory = r7
/** Points to the connection's value of `hellos`, or is 0. */
export const held = r8

/** The stack offset of the key of `connections`. With the zero word after it, it is that of `hellos` and `locks`. */
export const keyAt = local.otherKey

/** BPF_NOEXIST (linux/bpf.h). */
const onlyIfAbsent = 1

/** `dst = memory + offset` */
export function pointAtMemory(a: Assembler, dst: Register, offset: number): void {
  a.mov(dst, memory)
  a.op('add', dst, offset)
}

/** Looks up a key in `memory`. Sets r0 to the address of the value, or to 0. */
export function lookUpMemory(a: Assembler, map: MapName, key: number): void {
  a.map(r1, map)
  pointAtMemory(a, r2, key)
  a.helper(helper.mapLookup)
}

/** Adds the key at r2 with the value at r3, unless it exists. Sets r0 to 0 if it has done so. */
export function insert(a: Assembler, map: MapName): void {
  a.map(r1, map)
  a.mov(r4, onlyIfAbsent)
  a.helper(helper.mapUpdate)
}

/** Removes the connection's key from a map. Sets r0 to 0 if it was there. */
export function removeKey(a: Assembler, map: MapName): void {
  a.map(r1, map)
  a.pointAt(r2, keyAt)
  a.helper(helper.mapDelete)
}

/** Points r3 at `size` zero bytes on the stack. */
export function pointAtZeros(a: Assembler, size: number): void {
  a.load(u32, r0, fp, local.sequence)
  a.op('xor', r0, r0)
  for (let at = 0; at < size; at += 4) a.store(u32, fp, local.buffer + at, r0)
  a.pointAt(r3, local.buffer)
}

/** Sets a register to 1 if it is 0, and otherwise to 0. It has no branch, which the verifier would follow. */
export function testZero(a: Assembler, register: Register): void {
  a.op('sub', register, 1)
  a.op('shr', register, 63)
}
