/** The last decisions of a router, which are the same for both address families. */
import { leaveBalanced } from '../balancer/balancer.ts'
import { admitsClient, findIngressList } from '../balancer/balancer-policy.ts'
import { opensHairpin } from '../balancer/hairpin.ts'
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
  const isHairpin = isHairpinInFlowState(sim, ingress, egress)
  const list = isHairpin ? findIngressList(sim, egress) : undefined
  if ((list === undefined || admitsClient(sim, egress, list)) && leave(sim, egress, isHairpin))
    return list === undefined ? 'passed' : 'admitted'
  // Rules may have matched the egress port.
  sim.tag(egress.tag)
  return 'stopped'
}

function isHairpinInFlowState(
  sim: Simulation,
  ingress: VirtualRouterPort,
  egress: VirtualRouterPort,
): boolean {
  const todo = sim.context.frame.balance
  if (todo?.kind === 'new') return opensHairpin(sim, ingress, egress)
  return todo?.kind === 'known' && todo.entry.backward.dst !== todo.entry.forward.src
}

function leave(sim: Simulation, egress: VirtualRouterPort, isHairpin: boolean): boolean {
  const todo = sim.context.frame.balance
  if (todo === undefined) return leaveDevice(sim, egress.router, egress)
  return leaveBalanced(sim, todo, isHairpin ? egress : undefined)
}
