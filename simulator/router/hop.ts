/** Whether a router counts as a hop. */
import type { VirtualRouterPort } from '../device/device.ts'

/**
 * Returns whether the router decrements the TTL. It does not beside an uplink, where the host or the provider's router
 * does, which also ends loops. A container is then as far from the outside as on Docker's bridge, and replies with a
 * TTL of 2 reach it, such as those of a cloud's metadata service.
 */
export function isHop(ingress: VirtualRouterPort, egress: VirtualRouterPort): boolean {
  return ingress.role !== 'uplink' && egress.role !== 'uplink'
}
