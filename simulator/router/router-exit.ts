/** The last decisions of a router, which are the same for both address families. */
import { leaveBalanced } from '../balancer/balancer.ts'
import { admitsClient, findIngressList } from '../balancer/balancer-policy.ts'
import type { VirtualRouterPort } from '../device/device.ts'
import { leaveDevice } from '../port/filter.ts'
import type { Simulation } from '../walk/simulation.ts'

/**
 * Applies the outbound chain, or finishes balancing instead. `admitted` means that the packet has passed the ingress
 * list of a pool member (balancer-policy.ts).
 */
export function leaveRouter(
  sim: Simulation,
  ingress: VirtualRouterPort,
  egress: VirtualRouterPort,
): 'stopped' | 'passed' | 'admitted' {
  const kind = sim.context.frame.balance?.kind
  const isHairpin = egress === ingress && (kind === 'new' || kind === 'known')
  const list = isHairpin ? findIngressList(sim, egress) : undefined
  if ((list === undefined || admitsClient(sim, egress, list)) && leave(sim, ingress, egress))
    return list === undefined ? 'passed' : 'admitted'
  // Rules may have matched the egress port.
  sim.tag(egress.tag)
  return 'stopped'
}

function leave(sim: Simulation, ingress: VirtualRouterPort, egress: VirtualRouterPort): boolean {
  const todo = sim.context.frame.balance
  if (todo === undefined) return leaveDevice(sim, ingress.router, egress)
  return leaveBalanced(sim, todo, ingress, egress)
}
