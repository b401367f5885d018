/** The bridge's replies to address resolution for VIPs. A flood to the router would need the agent. */
import type { Words6 } from '../../packet/address6.ts'
import { sharesLink, sharesLink6 } from '../device/address.ts'
import type { VirtualBridge, VirtualRouterPort } from '../device/device.ts'
import { balancerTag, linksTag } from '../table/tag.ts'
import type { Simulation } from '../walk/simulation.ts'

/** Returns the router port that has an IPv4 VIP on the bridge. */
export function findVipPort(
  sim: Simulation,
  bridge: VirtualBridge,
  address: number,
): VirtualRouterPort | undefined {
  return findPort(
    sim,
    bridge,
    (port) => port.router.balancer?.listens(address) === true && sharesLink(port, address),
  )
}

/** Returns the router port that has a matching IPv6 VIP on the bridge. */
export function findVipPort6(
  sim: Simulation,
  bridge: VirtualBridge,
  matches: (vip: Words6) => boolean,
): VirtualRouterPort | undefined {
  return findPort(sim, bridge, (port) =>
    (port.router.balancer6?.ipv6?.listening.addresses ?? []).some(
      (vip) => matches(vip) && sharesLink6(port, vip),
    ),
  )
}

function findPort(
  sim: Simulation,
  bridge: VirtualBridge,
  hasVip: (port: VirtualRouterPort) => boolean,
): VirtualRouterPort | undefined {
  sim.tag(linksTag(bridge.id))
  for (const port of bridge.routerPorts) {
    const { router, peer } = port
    sim.tag(balancerTag(router.id))
    if (!router.zone.isInDatapath || !hasVip(port)) continue
    sim.tag(port.tag)
    if (
      port.adminUp &&
      router.adminUp &&
      peer?.kind === 'bridge' &&
      peer.adminUp &&
      peer.vlan === 0
    )
      return port
  }
  return undefined
}
