/** The emitters that use the memory of a CPU (layout.ts). A program does not move to another CPU while it runs. */
import {
  type Assembler,
  fp,
  type Register,
  r0,
  r1,
  r2,
  r3,
  r8,
  r9,
  u32,
  u64,
} from '../assembler.ts'
import { context, helper, skb, stack } from '../kernel.ts'
import { entry } from '../layout.ts'
import { clock, counters, factorAt, type Slots } from './layout.ts'

/** Points to the CPU's memory from the end of the parser to the first action. */
export const cpu = r9

/** Sets `cpu` and `stack.now`. The clock is read once in each tick, which is exact enough for all timeouts. */
export function emitCpu(a: Assembler): void {
  a.helper(helper.cpu)
  a.store(u32, fp, stack.scratch, r0)
  a.map(r1, 'cpus')
  a.pointAt(r2, stack.scratch)
  a.helper(helper.mapLookup)
  a.when(r0, 'eq', 0, 'failed')
  a.mov(cpu, r0)
  a.helper(helper.jiffies)
  a.load(u64, r1, cpu, clock.jiffies)
  a.when(r0, 'eq', r1, 'timed')
  a.store(u64, cpu, clock.jiffies, r0)
  a.helper(helper.ktime)
  a.store(u64, cpu, clock.now, r0)
  a.label('timed')
  a.load(u64, r1, cpu, clock.now)
  a.store(u64, fp, stack.now, r1)
}

/** Sets r1 to the hash of the words at some stack offsets. Clobbers r2. */
export function emitHash(a: Assembler, offsets: readonly number[]): void {
  a.mov(r1, 0)
  for (const [position, at] of offsets.entries()) {
    a.load(u32, r2, fp, at)
    a.op32('mul', r2, factorAt(position))
    a.op32('add', r1, r2)
  }
}

/** Points a register, which must point to the CPU's memory, at the slot for the hash in r1. Clobbers r1. */
export function emitSlot(a: Assembler, to: Register, { at, bits, size }: Slots): void {
  a.op32('shr', r1, 32 - bits)
  a.op('mul', r1, size)
  a.op('add', to, r1)
  a.op('add', to, at)
}

/**
 * Counts the packet for the entry whose index is in `stack.scratch`. Clobbers r8.
 *
 *   slot = counters[index % slots]
 *   if (slot.entry != index) { move its packets to their entry; slot.entry = index }
 *   count the packet in the slot
 */
export function emitCounting(a: Assembler): void {
  const slot = r8
  a.load(u32, r3, fp, stack.scratch)
  a.mov(r1, r3)
  a.op32('shl', r1, 32 - counters.bits)
  a.mov(slot, cpu)
  emitSlot(a, slot, counters)
  a.load(u32, r1, slot, counters.entry)
  a.when(r1, 'eq', r3, 'counting')
  a.map(r1, 'entries')
  a.mov(r2, slot)
  a.op('add', r2, counters.entry)
  a.helper(helper.mapLookup)
  a.load(u64, r1, slot, entry.packets)
  a.load(u64, r2, slot, entry.bytes)
  // The agent reads the entry first, so in this order it never counts a packet twice.
  a.store(u64, slot, entry.packets, 0)
  a.store(u64, slot, entry.bytes, 0)
  a.when(r0, 'eq', 0, 'vacated')
  a.when(r1, 'eq', 0, 'vacated')
  a.atomicAdd(r0, entry.packets, r1)
  a.atomicAdd(r0, entry.bytes, r2)
  a.load(u64, r1, slot, entry.usedAt)
  a.load(u64, r2, r0, entry.usedAt)
  a.when(r1, 'le', r2, 'vacated')
  a.store(u64, r0, entry.usedAt, r1)
  a.label('vacated')
  a.load(u32, r1, fp, stack.scratch)
  a.store(u32, slot, counters.entry, r1)
  a.label('counting')
  a.load(u64, r1, slot, entry.packets)
  a.op('add', r1, 1)
  a.store(u64, slot, entry.packets, r1)
  a.load(u64, r1, slot, entry.bytes)
  a.load(u32, r2, skb, context.len)
  a.op('add', r1, r2)
  a.store(u64, slot, entry.bytes, r1)
  a.load(u64, r1, fp, stack.now)
  a.store(u64, slot, entry.usedAt, r1)
}
