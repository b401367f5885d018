/**
 * Neighbor discovery at a router port (RFC 4861). The port replies to neighbor and router solicitations, and
 * learns neighbors.
 *
 * The target address is not in the flow key, so the agent handles each message for which it has prepared no flow.
 */

import { type Words6, wordsOf6 } from '../../packet/address6.ts'
import type { NeighborMessage } from '../../packet/build6.ts'
import { protoIcmpv6 } from '../../packet/extract.ts'
import { fragNone } from '../../packet/flow-key.ts'
import { icmpType, ipFrag, ipProto, ipTtl, tpDst, tpSrc } from '../../packet/key-fields.ts'
import { isVipOf } from '../balancer/addresses.ts'
import { hasAddress6, sharesLink6 } from '../device/address.ts'
import type { VirtualRouterPort } from '../device/device.ts'
import type { Simulation } from '../walk/simulation.ts'

const types = { routerSolicitation: 133, solicitation: 135, advertisement: 136 } as const
const hopLimitMax = 255

/** Returns whether the packet is a neighbor discovery message (ICMPv6 types 133 to 137). */
export function isDiscovery(sim: Simulation): boolean {
  const { work } = sim
  sim.seeProtocol()
  if (ipProto(work) !== protoIcmpv6) return false
  sim.seeTpSrc()
  const type = icmpType(work)
  return type >= 133 && type <= 137
}

/** Consumes or drops a neighbor discovery message. */
export function simulateDiscovery(sim: Simulation, ingress: VirtualRouterPort): undefined {
  const { work } = sim
  if (!ingress.adminUp || !ingress.router.adminUp) return sim.drop('router-or-port-down')
  sim.seeTtl()
  sim.seeFragment()
  sim.seeTpDst()
  const isFromLink = ipTtl(work) === hopLimitMax
  if (!isFromLink || ipFrag(work) !== fragNone || tpDst(work) !== 0)
    return sim.drop('nd-invalid-header')
  switch (tpSrc(work)) {
    case types.routerSolicitation:
      if (ingress.ipv6?.advertisement === undefined) return sim.drop('nd-advertisements-disabled')
      sim.effects.push({ kind: 'advertiseRouter', port: ingress })
      return sim.consume('router-solicitation')
    case types.solicitation:
    case types.advertisement:
      return takeMessage(sim, ingress)
    default:
      return sim.drop('nd-ignored')
  }
}

function takeMessage(sim: Simulation, ingress: VirtualRouterPort): undefined {
  const message = sim.context.neighborMessage(sim)
  if (message === undefined) return sim.drop('nd-malformed')
  return message.kind === 'neighborSolicitation'
    ? replyToSolicitation(sim, ingress, message)
    : learn(sim, ingress, message)
}

function replyToSolicitation(
  sim: Simulation,
  ingress: VirtualRouterPort,
  { src, target, linkMac }: NeighborMessage,
): undefined {
  const wanted = wordsOf6(target)
  const isVip = isVipOf(sim, ingress.router, wanted) && sharesLink6(ingress, wanted)
  if (!hasAddress6(ingress, wanted) && !isVip) return sim.drop('nd-other-target')
  const sender = wordsOf6(src)
  // The unspecified source address indicates duplicate address detection.
  if (src !== 0n && !sharesLink6(ingress, sender) && !isRouters(sim, ingress, sender))
    return sim.drop('nd-solicitation-off-link')
  if (src !== 0n && linkMac !== undefined && sharesLink6(ingress, sender))
    note(sim, ingress, sender, linkMac)
  sim.effects.push({ kind: 'advertise', port: ingress, mac: ingress.mac, isRouter: true })
  return sim.consume('neighbor-solicitation')
}

/** Returns whether the router has an address. A host that shares a gateway address solicits from it on the uplink. */
function isRouters(sim: Simulation, { router }: VirtualRouterPort, address: Words6): boolean {
  const owner = [...router.ports].find((port) => hasAddress6(port, address))
  if (owner !== undefined) sim.tag(owner.tag)
  return owner !== undefined
}

/** Handles an advertisement (RFC 4861 section 7.2.5), as far as MAC addresses and reachability are concerned. */
function learn(
  sim: Simulation,
  ingress: VirtualRouterPort,
  { target, linkMac, solicited, override }: NeighborMessage,
): undefined {
  const words = wordsOf6(target)
  if (hasAddress6(ingress, words)) return sim.drop('nd-duplicate-address')
  if (!sharesLink6(ingress, words)) return sim.drop('nd-advertisement-off-link')
  const known = knownMac(ingress, words)
  const mac = linkMac ?? known
  const isOwn = ingress.ipv6?.learned.get(words) !== undefined
  const isNews = (solicited && !isOwn) || (known !== undefined && (override || known === mac))
  if (mac !== undefined && isNews) note(sim, ingress, words, mac)
  return sim.consume('neighbor-advertisement')
}

/** Learns the sender of a solicitation if its MAC address has changed. */
export function noteSender(
  sim: Simulation,
  port: VirtualRouterPort,
  { src, linkMac }: NeighborMessage,
): void {
  const words = wordsOf6(src)
  const known = knownMac(port, words)
  if (linkMac !== undefined && known !== undefined && known !== linkMac)
    note(sim, port, words, linkMac)
}

/** Returns the MAC address that this host or another has learned. Neighbors move between hosts. */
function knownMac({ ipv6 }: VirtualRouterPort, words: Words6): number | undefined {
  return ipv6?.learned.get(words)?.mac ?? ipv6?.remoteNeighbors.get(words)?.mac
}

/** Learns a neighbor, unless it is configured statically or has an address of the router. */
function note(sim: Simulation, port: VirtualRouterPort, address: Words6, mac: number): void {
  if (port.ipv6?.neighbors.get(address) !== undefined || hasAddress6(port, address)) return
  sim.effects.push({ kind: 'learnNeighbor6', port, address, mac })
}
