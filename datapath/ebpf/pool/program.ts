/** The emitter of the choice of a pool member. It implements `chooseMember`. Registers: see conntrack/frame.ts. */
import { type Assembler, fp, r0, r1, r2, r3, r4, u8, u16, u32, u64 } from '../assembler.ts'
import { emitHash } from '../conntrack/choose.ts'
import { copy, ctAction, headerField, headers, local, lookUp } from '../conntrack/frame.ts'
import { helper } from '../kernel.ts'
import { ctFlags, ctSlot, natRange, secondBits } from '../layout.ts'
import { affinity, affinityKey, pageSlots, poolKey, poolKinds } from './layout.ts'

/** The stack variables. */
const at = {
  key: local.buffer,
  client: local.buffer + 12,
  affinity: local.buffer + 32,
  slot: local.buffer + 44,
} as const

/**
 * Makes a member the NAT range of an action with a pool. Jumps to `.unknown` if there is none.
 *
 *   if (sticky && the client's member still accepts connections) use it
 *   else member = slots[hash(sticky ? client : tuple)]
 *   if (sticky) affinities[client] = member
 */
export function emitMember(a: Assembler): void {
  a.load(u8, r1, ctAction, ctSlot.flags)
  a.op('and', r1, ctFlags.pool)
  a.when(r1, 'eq', 0, '.hasRange')
  for (const key of [at.key, at.client]) copy(a, [ctAction, ctSlot.pool], [fp, key], 4)
  copy(a, [fp, local.addresses], [fp, at.client + affinityKey.client], 16)
  a.load(u8, r1, ctAction, ctSlot.isSticky)
  a.when(r1, 'ne', 0, '.sticky')
  emitHash(a, local.ports, 9)
  a.jump('.slot')
  a.label('.sticky')
  lookUp(a, 'affinities', at.client)
  a.when(r0, 'eq', 0, '.newClient')
  a.load(u32, r1, r0, affinity.member)
  lookUpEntry(a, 'member')
  a.when(r0, 'ne', 0, '.member')
  a.label('.newClient')
  emitHash(a, local.addresses, 4)

  a.label('.slot')
  a.load(u16, r1, ctAction, ctSlot.lastSlot)
  a.op('and', r1, r3)
  a.store(u32, fp, at.slot, r1)
  a.op('shr', r1, Math.log2(pageSlots))
  lookUpEntry(a, 'page')
  a.when(r0, 'eq', 0, '.unknown')
  a.load(u32, r1, fp, at.slot)
  a.op('and', r1, pageSlots - 1)
  a.op('shl', r1, 2)
  a.op('add', r0, r1)
  a.load(u32, r1, r0, 0)
  lookUpEntry(a, 'member')
  a.when(r0, 'eq', 0, '.unknown')

  a.label('.member')
  copy(a, [r0, 0], [headers, headerField.range], natRange.size)
  a.load(u8, r1, ctAction, ctSlot.isSticky)
  a.when(r1, 'eq', 0, '.hasRange')
  copy(a, [fp, at.key + poolKey.number], [fp, at.affinity + affinity.member], 4)
  a.load(u64, r1, fp, local.now)
  a.op('shr', r1, secondBits)
  a.store(u32, fp, at.affinity + affinity.usedAt, r1)
  // If the map is full, the hash alone keeps the client on its member.
  a.map(r1, 'affinities')
  a.pointAt(r2, at.client)
  a.pointAt(r3, at.affinity)
  a.mov(r4, 0)
  a.helper(helper.mapUpdate)
  a.label('.hasRange')
}

/** Looks up the entry whose number is in r1. */
function lookUpEntry(a: Assembler, kind: keyof typeof poolKinds): Assembler {
  a.store(u32, fp, at.key + poolKey.number, r1)
  a.store(u32, fp, at.key + poolKey.kind, poolKinds[kind])
  return lookUp(a, 'pools', at.key)
}
