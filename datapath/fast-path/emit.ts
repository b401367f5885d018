/** Register roles and small emitters that all programs of the experimental fast path share. */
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
  r7,
  r8,
  r9,
  u32,
  u64,
  type Width,
} from '../ebpf/assembler.ts'
import { helper, skb } from '../ebpf/kernel.ts'
import { type MapName, stack, tickBits, tuple } from './layout.ts'

/** Points to the connection's slot. */
export const conn = r7
/** Points to the route through the host's network device. */
export const deviceRoute = r8
/** Points to the route into an uplink. */
export const uplinkRoute = r9

/** A memory location: a base register and an offset, or just an offset from the frame pointer. */
export type Location = number | readonly [base: Register, offset: number]

function partsOf(location: Location): readonly [Register, number] {
  return typeof location === 'number' ? [fp, location] : location
}

function point(a: Assembler, register: Register, location: Location): void {
  const [base, offset] = partsOf(location)
  a.mov(register, base).op('add', register, offset)
}

/** Looks up a key. Sets r0 to the address of the value, or to 0. */
export function lookUp(a: Assembler, map: MapName, key: Location): Assembler {
  point(a, r2, key)
  return a.map(r1, map).helper(helper.mapLookup)
}

/** Maps a key to the slot number in `stack.slot`. Sets r0 to 0 on success. `ifAbsent` fails if the key exists. */
export function insert(
  a: Assembler,
  map: MapName,
  key: Location,
  mode: 'any' | 'ifAbsent',
): Assembler {
  point(a, r2, key)
  a.pointAt(r3, stack.slot).mov(r4, mode === 'ifAbsent' ? 1 : 0) // BPF_NOEXIST, BPF_ANY
  return a.map(r1, map).helper(helper.mapUpdate)
}

/** Removes a key. A missing key is not an error. */
export function remove(a: Assembler, map: MapName, key: Location): Assembler {
  point(a, r2, key)
  return a.map(r1, map).helper(helper.mapDelete)
}

/** Copies one value. Clobbers r1. */
export function copy(a: Assembler, width: Width, to: Location, from: Location): void {
  a.load(width, r1, ...partsOf(from)).store(width, ...partsOf(to), r1)
}

/** Copies a tuple. Clobbers r1. */
export function copyTuple(a: Assembler, to: Location, from: Location): void {
  const [[toBase, toOffset], [fromBase, fromOffset]] = [partsOf(to), partsOf(from)]
  for (let at = 0; at < tuple.size; at += 8)
    copy(a, u64, [toBase, toOffset + at], [fromBase, fromOffset + at])
}

/** Reads the time in ticks into `stack.now` and r0. */
export function readClock(a: Assembler): void {
  a.helper(helper.ktime).op('shr', r0, tickBits).store(u32, fp, stack.now, r0)
}

/** Copies bytes of the frame to the stack. Jumps to `pass` if the frame is too short. */
export function loadBytes(a: Assembler, to: number, offset: number, size: number): void {
  a.mov(r1, skb).mov(r2, offset).pointAt(r3, to).mov(r4, size)
  a.helper(helper.loadBytes).when(r0, 'ne', 0, 'pass')
}

/** Writes bytes into the frame. Drops the packet on failure, so that it is never sent half-translated. */
export function storeBytes(a: Assembler, offset: number, from: Location, size: number): void {
  point(a, r3, from)
  a.mov(r1, skb).mov(r2, offset).mov(r4, size).mov(r5, 0)
  a.helper(helper.storeBytes).when(r0, 'ne', 0, 'drop')
}
