/**
 * Routing restrictions for Docker networks. The checks use the ingress port, because a container can choose
 * its source address.
 */

import { etherTypeIpv6 } from '../../packet/extract.ts'
import { reverseKey } from '../../packet/flow-key.ts'
import { etherType, ipDst, ipSrc } from '../../packet/key-fields.ts'
import { isolationChain } from '../../topology/icc.ts'
import type { VirtualRouterPort } from '../device/device.ts'
import type { DropReason } from '../explain/reason.ts'
import type { Simulation } from '../walk/simulation.ts'

/**
 * Whether replies to a container's unlisted source would come back to its network (RFC 3704). Otherwise the
 * uplink would translate any invented source.
 */
export function hasReturnRoute(sim: Simulation, ingress: VirtualRouterPort): boolean {
  if (!sim.isSourceUnlisted) return true
  sim.isSourceUnlisted = false
  const { work } = sim
  const { routes, routes6 } = ingress.router
  // The lookup takes the destination for the source, and would see the wrong one.
  sim.seeIpDst(etherType(work) === etherTypeIpv6 ? 128 : 32)
  if (etherType(work) === etherTypeIpv6)
    return routes6.lookup(reverseKey(work), sim)?.port === ingress
  return routes.lookupBy(ingress, ipDst(work), ipSrc(work), sim) !== undefined
}

/**
 * Returns the reason for which a packet may not be routed to `egress`, or undefined if it may. The route that passes
 * an internal network's gateway address to the host exists only together with uplink rules that limit it to replies.
 */
export function findConfinement(
  sim: Simulation,
  ingress: VirtualRouterPort,
  egress: VirtualRouterPort,
  isDefaultRoute: boolean,
  isToGateway: boolean,
): DropReason | undefined {
  if (ingress.role === 'internal') {
    sim.tag(egress.tag)
    if (isDefaultRoute || (egress.role === 'uplink' && !isToGateway)) return 'internal-network'
  }
  const { dstRewritten, balance } = sim.context.frame
  if (egress !== ingress || dstRewritten || balance !== undefined) return undefined
  const bridge = ingress.peer?.kind === 'bridge' ? ingress.peer.bridge : undefined
  const isIccDisabled =
    bridge?.outbound !== undefined && bridge.outbound.id === isolationChain(bridge.id)
  return isIccDisabled ? 'icc-disabled' : undefined
}
