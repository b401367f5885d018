/** Small steps that all parts of the fast path's programs take. */
import { type Assembler, type Register, r0, r1 } from '../ebpf/assembler.ts'
import { helper } from '../ebpf/kernel.ts'
import { type MapName, stack, tickBits, tuple } from './layout.ts'

/** Memory at a register and an offset; a number alone is a place on the stack. */
export type Place = number | readonly [base: Register, offset: number]

function partsOf(place: Place): readonly [Register, number] {
  return typeof place === 'number' ? [10, place] : place
}

function point(a: Assembler, register: Register, place: Place): void {
  const [base, offset] = partsOf(place)
  a.mov(register, { r: base }).op('add', register, offset)
}

/** r0 = the value of a key, or 0. */
export function lookUp(a: Assembler, map: MapName, key: Place): Assembler {
  point(a, 2, key)
  return a.map(1, map).helper(helper.mapLookup)
}

/** Lets a key lead to the slot on the stack; r0 = 0 when it does. `fresh` fails where the key is there. */
export function insert(a: Assembler, map: MapName, key: Place, how: 'any' | 'fresh'): Assembler {
  point(a, 2, key)
  a.pointAt(3, stack.slot).mov(4, how === 'fresh' ? 1 : 0) // BPF_NOEXIST, BPF_ANY
  return a.map(1, map).helper(helper.mapUpdate)
}

/** No such key is no error. */
export function remove(a: Assembler, map: MapName, key: Place): Assembler {
  point(a, 2, key)
  return a.map(1, map).helper(helper.mapDelete)
}

/** Uses r1. */
export function copy(a: Assembler, width: 8 | 16 | 32 | 64, to: Place, from: Place): void {
  a.load(width, 1, ...partsOf(from)).store(width, ...partsOf(to), r1)
}

/** Uses r1. */
export function copyTuple(a: Assembler, to: Place, from: Place): void {
  const [[toBase, toOffset], [fromBase, fromOffset]] = [partsOf(to), partsOf(from)]
  for (let at = 0; at < tuple.size; at += 8)
    copy(a, 64, [toBase, toOffset + at], [fromBase, fromOffset + at])
}

/** Puts the time on the stack, and in r0. */
export function readClock(a: Assembler): void {
  a.helper(helper.ktime).op('shr', 0, tickBits).store(32, 10, stack.now, r0)
}

/** Copies bytes of the frame to the stack; a frame that is too short is passed. */
export function loadBytes(a: Assembler, to: number, offset: number, size: number): void {
  a.mov(1, { r: 6 }).mov(2, offset).pointAt(3, to).mov(4, size)
  a.helper(helper.loadBytes).when(0, 'ne', 0, 'pass')
}

/** Writes bytes into the frame. Half a translation must not leave: one that fails drops it. */
export function storeBytes(a: Assembler, offset: number, from: Place, size: number): void {
  point(a, 3, from)
  a.mov(1, { r: 6 }).mov(2, offset).mov(4, size).mov(5, 0)
  a.helper(helper.storeBytes).when(0, 'ne', 0, 'drop')
}
