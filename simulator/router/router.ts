/**
 * The virtual router for IPv4. It replies to ARP for its addresses, routes, decrements the TTL, resolves the
 * next hop, and sends the ICMP errors that RFC 1812 requires. router6.ts handles IPv6.
 *
 * Echo replies and errors are built from the packet's bytes, so they are effects and create no flow. An ARP
 * request is rewritten into its reply, which a flow can do.
 */

import { broadcastOf, networkOf } from '../../packet/address.ts'
import { arpReply, arpRequest } from '../../packet/arp.ts'
import {
  etherTypeArp,
  etherTypeIpv4,
  etherTypeIpv6,
  protoIcmp,
  protoTcp,
  protoUdp,
} from '../../packet/extract.ts'
import { fields, fragLater, fragNone } from '../../packet/flow-key.ts'
import {
  arpOp,
  ethDstHighWord,
  ethDstLow,
  etherType,
  flagsWord,
  icmpType,
  ipDst,
  ipFrag,
  ipProto,
  ipSrc,
  ipTtl,
  isEthDstMulticast,
  tcpFlags,
  tpPorts,
  vlanTci,
} from '../../packet/key-fields.ts'
import { tcpRst } from '../../packet/tcp.ts'
import { balancerFor, vipAddressOf } from '../balancer/addresses.ts'
import { type BalanceOutcome, balance, returnPorts } from '../balancer/balancer.ts'
import { balanceInDatapath, resumeBalancing } from '../balancer/balancer-ct.ts'
import { asAdmitted } from '../balancer/balancer-policy.ts'
import { passToMember } from '../balancer/member-host.ts'
import { isProbed, noteProbeReply } from '../balancer/probe.ts'
import { isOrphan } from '../chain/orphan.ts'
import { hasAddress, sharesLink, sourceFor } from '../device/address.ts'
import type { VirtualRoute, VirtualRouterPort } from '../device/device.ts'
import { resolveNextHop } from '../device/neighbor.ts'
import type { Origins } from '../device/origins.ts'
import type { DropReason } from '../explain/reason.ts'
import { ref, routeStep } from '../explain/step.ts'
import { enterDevice } from '../port/filter.ts'
import { isInDatapath } from '../recirculate.ts'
import type { Waypoint } from '../state/waypoints.ts'
import type { Exclusions } from '../table/guard.ts'
import { neighborTag } from '../table/tag.ts'
import type { Simulation } from '../walk/simulation.ts'
import { noteNeighbor } from './arp.ts'
import { findConfinement, hasReturnRoute } from './confinement.ts'
import { isHop } from './hop.ts'
import { fitsLink, linkMtu } from './link-mtu.ts'
import { routeWithReturnPath } from './return-path.ts'
import { leaveRouter } from './router-exit.ts'
import { routeBalanced6, simulateIpv6 } from './router6.ts'

/** ICMP types and codes, RFC 792 and RFC 1812 section 5.2.7. */
const icmp = {
  echoRequest: 8,
  unreachable: 3,
  timeExceeded: 11,
  network: 0,
  host: 1,
  protocol: 2,
  port: 3,
  tooBig: 4,
  prohibited: 13,
} as const

/** Handles a frame that enters at `ingress`. Returns the egress port, or undefined if the frame stops here. */
export function simulateRouter(
  sim: Simulation,
  ingress: VirtualRouterPort,
): VirtualRouterPort | undefined {
  const { work } = sim
  sim.seeEthType()
  const vlan = vlanTci(work)
  if (vlan !== 0) {
    // A tag with VLAN 0 carries a priority only (802.1Q).
    if ((vlan & 0xfff) !== 0) return sim.drop('router-tagged')
    sim.setVlan(0)
  }
  sim.seeEthDst()
  if (etherType(work) === etherTypeIpv6) return simulateIpv6(sim, ingress)
  const isArp = etherType(work) === etherTypeArp
  if (isEthDstMulticast(work)) {
    if (isArp && work[ethDstHighWord] === 0xffff && ethDstLow(work) === 0xffff_ffff)
      return simulateArp(sim, ingress)
    return sim.drop('router-broadcast')
  }
  if (work[ethDstHighWord] !== ingress.macHigh || ethDstLow(work) !== ingress.macLow)
    return sim.drop('other-mac')
  if (isArp) return simulateArp(sim, ingress)
  if (etherType(work) === etherTypeIpv4) return simulateIpv4(sim, ingress)
  return sim.drop('router-not-ip')
}

function simulateArp(sim: Simulation, ingress: VirtualRouterPort): VirtualRouterPort | undefined {
  const { work } = sim
  if (!ingress.adminUp || !ingress.router.adminUp) return sim.drop('router-or-port-down')
  sim.see(fields.arpOp)
  sim.see(fields.ipSrc)
  sim.see(fields.ipDst)
  const op = arpOp(work)
  const sender = ipSrc(work)
  const isForRouter = repliesFor(ingress, ipDst(work))
  const isOnLink = sharesLink(ingress, sender)
  if (isOnLink) noteNeighbor(sim, ingress, isForRouter)
  if (!isForRouter) return sim.drop('arp-other-target')
  if (op === arpReply) return sim.consume('arp-reply')
  // Sender 0.0.0.0 indicates an ARP probe (RFC 5227).
  if (op !== arpRequest || !(isOnLink || sender === 0)) return sim.drop('arp-off-link')
  sim.steps?.push({ code: 'router-arp', router: ref(ingress.router) })
  sim.rewriteToArpReply(ingress.mac)
  return ingress
}

function simulateIpv4(sim: Simulation, ingress: VirtualRouterPort): VirtualRouterPort | undefined {
  const { work } = sim
  const { router } = ingress
  if (sim.guard?.src === undefined) sim.seeIpSrc(8)
  else excludeMartians(sim.guard.src)
  if (isMartian(ipSrc(work) >>> 24)) return sim.drop('martian-source')
  if (sim.guard?.dst === undefined) sim.seeIpDst(8)
  else excludeMartians(sim.guard.dst)
  if (isMartian(ipDst(work) >>> 24)) return sim.drop('martian-destination')
  if (!router.adminUp) return prohibit(sim, ingress, 'router-down')
  if (!ingress.adminUp) return prohibit(sim, ingress, 'router-port-down')
  if (!hasReturnRoute(sim, ingress)) return sim.drop('container-no-return-route')
  const { balancer, zone } = router
  if (balancer === undefined) return routeIpv4(sim, ingress, 'none')
  const balanced = isInDatapath(sim, zone)
    ? balanceInDatapath(sim, balancer, ingress)
    : balance(sim, balancer, zone)
  return routeIpv4(sim, ingress, balanced)
}

/** Resumes routing after the datapath has looked up a connection for the load balancer. */
export function resumeRouter(
  sim: Simulation,
  ingress: VirtualRouterPort,
  waypoint: Waypoint,
  origins: Origins,
): VirtualRouterPort | undefined {
  sim.seeEthType()
  const balancer = balancerFor(ingress.router, sim.work)
  if (balancer === undefined || !ingress.router.zone.isInDatapath)
    return sim.drop('balancer-changed')
  const balanced = resumeBalancing(sim, balancer, ingress, waypoint, origins)
  if (balanced === 'refused') {
    sim.seeProtocol()
    sim.seeLaterFragment()
  }
  return (balancer.ipv6 === undefined ? routeIpv4 : routeBalanced6)(sim, ingress, balanced)
}

function routeIpv4(
  sim: Simulation,
  ingress: VirtualRouterPort,
  balanced: BalanceOutcome,
): VirtualRouterPort | undefined {
  const { router } = ingress
  const { balancer } = router
  if (balanced === 'ended') return undefined
  if (balanced === 'refused') return reject(sim, ingress, 'no-healthy-member')
  if (balanced === 'none') {
    if (!enterDevice(sim, router)) return undefined
    if (balancer !== undefined && vipAddressOf(sim, balancer) !== undefined)
      return simulateLocal(sim, ingress)
  }

  const via = returnPorts(sim.context.frame.balance)
  const entered = sim.work
  const route = router.routes.lookup(ipSrc(entered), ipDst(entered), sim, via)
  if (route === undefined) return unreachable(sim, ingress, icmp.network, 'no-route')
  if (route.action === 'blackhole' || route.action === 'reject') sim.deniedBy = route
  switch (route.action) {
    case 'blackhole':
      return sim.drop('blackhole-route')
    case 'reject':
      return prohibit(sim, ingress, 'reject-route')
    case 'local': {
      const host = isProbed(sim, router.probes)
        ? undefined
        : router.routes.beyond(route, ipSrc(entered), sim)
      if (host === undefined) return simulateLocal(sim, ingress)
      return forwardIpv4(sim, ingress, host, ingress.localRoutes.includes(route))
    }
    case 'port':
      return forwardIpv4(sim, ingress, routeWithReturnPath(sim, ingress, route))
  }
}

function forwardIpv4(
  sim: Simulation,
  ingress: VirtualRouterPort,
  route: VirtualRoute,
  isToGateway = false,
): VirtualRouterPort | undefined {
  const { work } = sim
  const { router } = ingress
  const egress = route.port
  if (egress === undefined) return unreachable(sim, ingress, icmp.network, 'route-without-port')
  const confinement = findConfinement(sim, ingress, egress, route.dstLength === 0, isToGateway)
  if (confinement !== undefined) return sim.drop(confinement)
  const decrements = isHop(ingress, egress)
  if (decrements) sim.seeTtlExpiry()
  const ttl = ipTtl(work)
  if (decrements && ttl <= 1) return icmpError(sim, ingress, icmp.timeExceeded, 0, 'ttl-exceeded')

  if (egress === ingress && sim.context.frame.balance === undefined && isOrphan(sim, ingress))
    return reject(sim, ingress, 'unknown-connection')

  const address = route.gateway ?? ipDst(work)
  if (route.gateway === undefined) {
    sim.seeIpDst(32)
    if (isDirectedBroadcast(egress, address)) return sim.drop('directed-broadcast')
  }
  if (!fitsLink(sim, ingress, egress, sim.mayFragment)) return tooBig(sim, ingress, linkMtu(egress))
  const exit = leaveRouter(sim, ingress, egress)
  if (exit === 'stopped') return undefined
  const hop = resolveNextHop(egress, address)
  if (hop === undefined) return waitForNeighbor(sim, ingress, egress, address, route)
  sim.tag(hop.tag)
  sim.steps?.push(routeStep(router, route, egress))
  if (decrements) sim.rewriteTtl(ttl - 1)
  const { action, words } = exit === 'passed' ? hop : asAdmitted(hop)
  sim.rewriteEth(action, words)
  return passToMember(sim, ingress, egress) ? egress : undefined
}

function waitForNeighbor(
  sim: Simulation,
  ingress: VirtualRouterPort,
  egress: VirtualRouterPort,
  address: number,
  route: VirtualRoute,
): undefined {
  const tag = neighborTag(egress.id, address)
  if (sim.unreachable?.tag === tag) {
    const code = route.gateway === undefined ? icmp.host : icmp.network
    return unreachable(sim, ingress, code, 'arp-timeout')
  }
  sim.missing = { port: egress, address, tag }
  sim.steps?.push({ code: 'await-arp', router: ref(ingress.router) })
  return undefined
}

/** Handles a packet for one of the router's addresses. */
function simulateLocal(sim: Simulation, ingress: VirtualRouterPort): undefined {
  const { work } = sim
  sim.seeIpDst(32)
  sim.seeProtocol()
  sim.seeFragment()
  const protocol = ipProto(work)
  const { probes } = ingress.router
  if (probes !== undefined && protocol === protoTcp) noteProbeReply(sim, probes)
  if (protocol !== protoIcmp) return reject(sim, ingress, 'no-service')
  if (ipFrag(work) !== fragNone) return sim.drop('router-fragment')
  sim.seeTpSrc()
  sim.seeTpDst()
  if (tpPorts(work) !== icmp.echoRequest) return sim.drop('icmp-ignored')
  sim.effects.push({ kind: 'echo', port: ingress, changes: sim.changes(sim.entered) })
  return sim.consume('echo-request')
}

/** Rejects a packet that has no service: with a reset for TCP, and otherwise with port or protocol unreachable. */
function reject(sim: Simulation, ingress: VirtualRouterPort, reason: DropReason): undefined {
  const { work } = sim
  const protocol = ipProto(work)
  if (protocol === protoTcp && ipFrag(work) !== fragLater) {
    sim.seeBits(flagsWord, tcpRst)
    if ((tcpFlags(work) & tcpRst) !== 0) return sim.drop('router-reset')
    return sim.reject(ingress, reason)
  }
  const code = protocol === protoUdp ? icmp.port : icmp.protocol
  return unreachable(sim, ingress, code, reason)
}

function prohibit(sim: Simulation, ingress: VirtualRouterPort, reason: DropReason): undefined {
  return unreachable(sim, ingress, icmp.prohibited, reason)
}

/** Sends "fragmentation needed" with the MTU of the next hop (RFC 1191 section 4). */
function tooBig(sim: Simulation, ingress: VirtualRouterPort, mtu: number): undefined {
  const reason = 'link-mtu-exceeded'
  return icmpError(sim, ingress, icmp.unreachable, icmp.tooBig, reason, mtu)
}

function unreachable(
  sim: Simulation,
  ingress: VirtualRouterPort,
  code: number,
  reason: DropReason,
): undefined {
  return icmpError(sim, ingress, icmp.unreachable, code, reason)
}

/** Drops the packet and sends an ICMP error where RFC 1812 section 4.3.2.7 allows one. */
function icmpError(
  sim: Simulation,
  ingress: VirtualRouterPort,
  type: number,
  code: number,
  reason: DropReason,
  parameter = 0,
): undefined {
  const source = sourceFor(ingress, ipSrc(sim.work))?.address
  sim.seeIpSrc(32)
  if (source === undefined || !maySendError(sim)) return sim.drop(reason)
  sim.consumed = true
  sim.effects.push({
    kind: 'icmpError',
    port: ingress,
    changes: sim.quotable(),
    type,
    code,
    source,
    parameter,
    reason,
  })
  return sim.drop(reason)
}

/** Returns false for ICMP errors and non-first fragments. Martian addresses were dropped earlier. */
function maySendError(sim: Simulation): boolean {
  const { work } = sim
  sim.seeFragment()
  if (ipFrag(work) === fragLater) return false
  sim.seeProtocol()
  if (ipProto(work) !== protoIcmp) return true
  sim.seeTpSrc()
  const type = icmpType(work)
  return type === 0 || type === 8 || type >= 13
}

/** Returns whether a first octet is unroutable: 0 (this network), 127 (loopback), or 224 and above. */
function isMartian(octet: number): boolean {
  return octet === 0 || octet === 127 || octet >= 224
}

function excludeMartians(exclusions: Exclusions): void {
  exclusions.excludeSubnet(0, 8)
  exclusions.excludeSubnet(0x7f00_0000, 8)
  exclusions.excludeSubnet(0xe000_0000, 3)
}

function isDirectedBroadcast(port: VirtualRouterPort, address: number): boolean {
  for (const cidr of port.addresses) {
    if (cidr.prefixLength > 30) continue
    if (address === broadcastOf(cidr) || address === networkOf(cidr)) return true
  }
  return false
}

/** Returns whether a port replies to ARP for an address. That includes VIPs in its subnets. */
export function repliesFor(port: VirtualRouterPort, address: number): boolean {
  if (hasAddress(port, address)) return true
  return port.router.balancer?.listens(address) === true && sharesLink(port, address)
}
