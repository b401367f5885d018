/** The decision whether a balanced request needs the router's address as its source. */
import type { VirtualBridgePort, VirtualRouterPort } from '../device/device.ts'
import { ownerOfDestination } from '../port/owner.ts'
import { siblingsTag } from '../table/tag.ts'
import type { Simulation } from '../walk/simulation.ts'

/** Returns whether a member's replies to a client behind `ingress` would bypass the router. */
export function needsHairpin(
  ingress: VirtualRouterPort,
  egress: VirtualRouterPort,
  member: VirtualBridgePort | undefined,
): boolean {
  if (ingress === egress) return true
  const siblings = member?.container?.siblings ?? []
  if (siblings.length === 0 || ingress.peer?.kind !== 'bridge') return false
  return ingress.peer.bridge.ports.some(({ id }) => siblings.includes(id))
}

/** Applies `needsHairpin` to the first packet of a connection, whose destination is already the member. */
export function opensHairpin(
  sim: Simulation,
  ingress: VirtualRouterPort,
  egress: VirtualRouterPort,
): boolean {
  if (ingress === egress) return true
  if (ingress.peer?.kind !== 'bridge' || egress.peer?.kind !== 'bridge') return false
  const member = ownerOfDestination(sim, egress.peer.bridge)
  if (member !== undefined) sim.tag(siblingsTag(member.id))
  return needsHairpin(ingress, egress, member)
}
