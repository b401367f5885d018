/** What the rules of security groups mean for the egress of a member, as far as that is known without a packet. */
import { byName, referrers } from '../referrers.ts'
import type { Reader } from '../store/store.ts'

/** Returns whether a member of some groups may be denied any egress. Observe mode denies nothing. */
export function groupsRestrictEgress(reader: Reader, groups: readonly string[] = []): boolean {
  const effects = groups.map((group) => effectOf(reader, group))
  return effects.includes('denies') || (effects.includes('abstains') && !effects.includes('opens'))
}

/** A group `opens` if it accepts everything. One that `abstains` leaves some packets to the member's final drop. */
function effectOf(reader: Reader, group: string): 'opens' | 'denies' | 'abstains' | 'observes' {
  const chain = byName(reader, 'chain', `${group}-out`)
  // The first member creates a chain that accepts everything.
  if (chain === undefined) return 'opens'
  const rules = referrers(reader, 'rule', 'chain', chain.id)
    .filter((rule) => rule.chain === chain.id)
    .sort((a, b) => a.position - b.position)
  const observes = chain.observes === true
  let mayReturn = false
  for (const { action, condition } of rules) {
    const isDeny = action.kind === 'drop' || action.kind === 'reject'
    if (action.kind === 'accept' || (isDeny && observes)) {
      if (condition !== undefined) continue
      if (!mayReturn) return 'opens'
      break
    }
    if (action.kind === 'return') mayReturn = true
    // A jump, a redirect or a translation may also end in a deny.
    else if (action.kind !== 'continue') return 'denies'
  }
  return observes ? 'observes' : 'abstains'
}
