/**
 * The division of a pool's slots among its members, by Maglev hashing (Eisenbud et al., NSDI 2016). Each member has its
 * own order of all slots, and takes the next free one in its turn. All hosts get the same table, and a change of the
 * members moves few slots of the others.
 */
import type { VirtualMember } from '../../simulator/device/balancer.ts'

/** Returns the number by which the datapath knows a member. It is never 0. */
export function numberOf({ seed }: Pick<VirtualMember, 'seed'>): number {
  return seed >>> 0 || 1
}

/** Returns the numbers of the members for `2 ** bits` slots, in proportion to their shares and at least once each. */
export function divideSlots(
  members: readonly Pick<VirtualMember, 'seed' | 'share'>[],
  bits: number,
): Uint32Array {
  const slots = new Uint32Array(members.length === 0 ? 0 : 2 ** bits)
  const total = members.reduce((sum, { share }) => sum + share, 0)
  const last = slots.length - 1
  const turns = members.map((member) => ({ member, next: member.seed & last, taken: 0 }))
  for (let round = 0, free = slots.length; free > 0; round++)
    for (const turn of turns) {
      const { seed, share } = turn.member
      const due = Math.max(1, Math.round((round * members.length * share) / total))
      // An odd step visits every slot.
      const step = (seed >>> 16) | 1
      for (; turn.taken < due && free > 0; turn.taken++, free--) {
        while (slots[turn.next] !== 0) turn.next = (turn.next + step) & last
        slots[turn.next] = numberOf(turn.member)
      }
    }
  return slots
}
