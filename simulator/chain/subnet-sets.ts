/** The check of many subnets at once, which gives them one prepared flow. merged-rules.ts creates it. */
import { etherTypeIpv6 } from '../../packet/extract.ts'
import { guardedAddress, rangeAt } from '../../packet/guard.ts'
import { etherType } from '../../packet/key-fields.ts'
import type { SubnetSet } from '../device/rule.ts'
import type { Simulation } from '../walk/simulation.ts'
import { isIp } from '../walk/walk.ts'

/** Returns whether an address of the packet is in one of the subnets. */
export function matchesSubnets(sim: Simulation, side: 'src' | 'dst', set: SubnetSet): boolean {
  if (!isIp(sim)) return false
  // A rule that the merged one has overtaken could fail closed for a fragment or for an unreadable protocol.
  sim.seeLaterFragment()
  sim.seeProtocol()
  const isIpv6 = etherType(sim.work) === etherTypeIpv6
  const { named, inside, outside } = isIpv6 ? set.ipv6 : set.ipv4
  if (named.length === 0) return false
  const isInside = rangeAt(guardedAddress(sim.work, { side, isIpv6 }), inside) !== undefined
  const exclusions = sim.guard?.[side]
  if (exclusions !== undefined) {
    exclusions.excludeAll(isInside ? outside : inside)
    exclusions.named.add(named)
  } else if (side === 'src') sim.seeIpSrc(isIpv6 ? 128 : 32)
  else sim.seeIpDst(isIpv6 ? 128 : 32)
  return isInside
}
