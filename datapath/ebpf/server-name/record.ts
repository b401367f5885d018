/**
 * The emitters that count a zone's use of the maps, and record its connections with their names.
 *
 * Registers: see frame.ts.
 */
import { type Assembler, fp, r0, r1, r2, r3, r8, u16, u32, u64 } from '../assembler.ts'
import { copy, headerField, local } from '../conntrack/frame.ts'
import { insert, lookUpMemory, memory, pointAtMemory, pointAtZeros } from './frame.ts'
import { nameUse, scratch, sentKey, sentValue, zoneLimits } from './layout.ts'

/** Points to the zone's value of `nameUse`. It shares its register with `held`. */
export const use = r8

/** Sets `use`, and creates that value if necessary. Jumps to `.ask` if that fails. */
export function findUse(a: Assembler): void {
  const found = a.unique('use')
  lookUpMemory(a, 'nameUse', scratch.zone)
  a.when(r0, 'ne', 0, found)
  pointAtZeros(a, nameUse.size)
  pointAtMemory(a, r2, scratch.zone)
  insert(a, 'nameUse')
  lookUpMemory(a, 'nameUse', scratch.zone)
  a.when(r0, 'eq', 0, '.ask')
  a.label(found)
  a.mov(use, r0)
}

/** Changes a count in `use`. Clobbers r1. */
export function countUse(a: Assembler, field: number, change: 1 | -1): void {
  a.mov(r1, change)
  a.atomicAdd(use, field, r1, u32)
}

/**
 * Counts the connection under the name in `scratch`, and jumps to `.pass`. Expects `use`.
 *
 *   if (no entry) { if (the zone has its share) note the loss; else insert one }
 *   entry.connections++
 */
export function emitRecord(a: Assembler): void {
  const key = scratch.sentKey
  copy(a, [fp, local.addresses], [memory, key + sentKey.addresses], 32)
  a.load(u16, r1, fp, local.ports + 2)
  a.store(u16, memory, key + sentKey.port, r1)
  a.load(u32, r1, memory, headerField.kind)
  a.store(u16, memory, key + sentKey.etherType, r1)
  copy(a, [memory, scratch.zone], [memory, key + sentKey.zone], 4)
  a.store(u32, memory, key + sentKey.zone + 4, 0)
  lookUpMemory(a, 'sent', key)
  a.when(r0, 'ne', 0, '.count')
  a.load(u32, r1, use, nameUse.records)
  a.when(r1, 'ge', zoneLimits.records, '.lost')
  countUse(a, nameUse.records, 1)
  a.load(u64, r1, fp, local.now)
  a.store(u64, memory, scratch.sentValue + sentValue.connections, 0)
  for (const at of [sentValue.firstAt, sentValue.lastAt])
    a.store(u64, memory, scratch.sentValue + at, r1)
  pointAtMemory(a, r2, key)
  pointAtMemory(a, r3, scratch.sentValue)
  insert(a, 'sent')
  lookUpMemory(a, 'sent', key)
  a.when(r0, 'ne', 0, '.count')
  a.label('.lost')
  a.store(u32, use, nameUse.hasLost, 1)
  a.jump('.pass')

  a.label('.count')
  a.mov(r1, 1)
  a.atomicAdd(r0, sentValue.connections, r1)
  a.load(u64, r1, fp, local.now)
  a.store(u64, r0, sentValue.lastAt, r1)
  a.jump('.pass')
}
