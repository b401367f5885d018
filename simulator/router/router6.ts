/**
 * The virtual router for IPv6. It takes part in neighbor discovery (discovery6.ts), routes, decrements the
 * hop limit, resolves the next hop, and sends the ICMPv6 errors that RFC 4443 requires. Link-local and
 * multicast packets are not routed.
 */

import { addressAt, addressOf6, isLinkLocal6, type Words6 } from '../../packet/address6.ts'
import { protoNone } from '../../packet/extension.ts'
import { protoIcmpv6, protoTcp, protoUdp } from '../../packet/extract.ts'
import { fragLater, fragNone, word } from '../../packet/flow-key.ts'
import {
  ethDstHighWord,
  ethDstLow,
  flagsWord,
  icmpType,
  ipDst,
  ipDstWord,
  ipFrag,
  ipProto,
  ipSrc,
  ipSrcWord,
  ipTtl,
  isEthDstMulticast,
  tcpFlags,
  tpPorts,
} from '../../packet/key-fields.ts'
import { tcpRst } from '../../packet/tcp.ts'
import { vipAddressOf } from '../balancer/addresses.ts'
import { type BalanceOutcome, balance, returnPorts } from '../balancer/balancer.ts'
import { balanceInDatapath } from '../balancer/balancer-ct.ts'
import { asAdmitted } from '../balancer/balancer-policy.ts'
import { passToMember } from '../balancer/member-host.ts'
import { isProbed, noteProbeReply } from '../balancer/probe.ts'
import { hasAddress6, sourceFor6 } from '../device/address.ts'
import type { VirtualRoute6, VirtualRouterPort } from '../device/device.ts'
import { resolveNextHop6 } from '../device/neighbor.ts'
import type { DropReason } from '../explain/reason.ts'
import { ref, routeStep } from '../explain/step.ts'
import { enterDevice } from '../port/filter.ts'
import { isInDatapath } from '../recirculate.ts'
import { neighborTag } from '../table/tag.ts'
import type { Simulation } from '../walk/simulation.ts'
import { findConfinement, hasReturnRoute } from './confinement.ts'
import { isDiscovery, simulateDiscovery } from './discovery6.ts'
import { isHop } from './hop.ts'
import { fitsLink, linkMtu } from './link-mtu.ts'
import { leaveRouter } from './router-exit.ts'

const echoRequest = 128
const linkLocal: Words6 = [0xfe80_0000, 0, 0, 0]

/** ICMPv6 types, and codes of "unreachable": RFC 4443 section 3. */
const icmp = {
  unreachable: 1,
  tooBig: 2,
  timeExceeded: 3,
  parameterProblem: 4,
  noRoute: 0,
  prohibited: 1,
  beyondScope: 2,
  address: 3,
  port: 4,
  rejected: 6,
  unknownHeader: 1,
} as const

/** Handles an IPv6 packet that enters at a port. The caller has matched the destination MAC and the EtherType. */
export function simulateIpv6(
  sim: Simulation,
  ingress: VirtualRouterPort,
): VirtualRouterPort | undefined {
  const { work } = sim
  if (ingress.ipv6 === undefined) return sim.drop('ipv6-disabled')
  if (isEthDstMulticast(work)) {
    if (work[ethDstHighWord] !== 0x3333) return sim.drop('ipv6-bad-multicast-mac')
  } else if (work[ethDstHighWord] !== ingress.macHigh || ethDstLow(work) !== ingress.macLow)
    return sim.drop('other-mac')
  if (isDiscovery(sim)) return simulateDiscovery(sim, ingress)
  if (work[ethDstHighWord] === 0x3333) return sim.drop('router-multicast')
  if (isMartian(sim, ipSrcWord, seeSrc)) return sim.drop('martian-source')
  if (isMartian(sim, ipDstWord, seeDst)) return sim.drop('martian-destination')
  const { router } = ingress
  if (!router.adminUp) return prohibit(sim, ingress, 'router-down')
  if (!ingress.adminUp) return prohibit(sim, ingress, 'router-port-down')
  const { balancer6: balancer, zone } = router
  if (balancer === undefined) return routeBalanced6(sim, ingress, 'none')
  // The check needs the source before it is translated. A link-local source is rejected later, if it is routed.
  if (isFromLinkLocal(sim)) return routeBalanced6(sim, ingress, 'none')
  if (!hasReturnRoute(sim, ingress)) return sim.drop('container-no-return-route')
  const balanced = isInDatapath(sim, zone)
    ? balanceInDatapath(sim, balancer, ingress)
    : balance(sim, balancer, zone)
  return routeBalanced6(sim, ingress, balanced)
}

/** Routes a packet after the load balancer. One that was not balanced first passes the inbound chain. */
export function routeBalanced6(
  sim: Simulation,
  ingress: VirtualRouterPort,
  balanced: BalanceOutcome,
): VirtualRouterPort | undefined {
  const { router } = ingress
  if (balanced === 'ended') return undefined
  if (balanced === 'refused') return reject(sim, ingress, 'no-healthy-member')
  if (balanced === 'none') {
    if (!enterDevice(sim, router)) return undefined
    if (router.balancer6 !== undefined && vipAddressOf(sim, router.balancer6) !== undefined)
      return simulateLocal(sim, ingress)
  }
  return routeIpv6(sim, ingress)
}

function routeIpv6(sim: Simulation, ingress: VirtualRouterPort): VirtualRouterPort | undefined {
  const { router } = ingress
  if (sim.guard?.dst === undefined) sim.seeIpv6Dst(16)
  else sim.guard.dst.excludeSubnet(linkLocal, 10)
  if (isLinkLocal6(ipDst(sim.work))) {
    sim.seeIpv6Dst(128)
    if (hasAddress6(ingress, addressAt(sim.work, ipDstWord))) return simulateLocal(sim, ingress)
    return sim.drop('link-local-destination')
  }
  const route = router.routes6.lookup(sim.work, sim, returnPorts(sim.context.frame.balance))
  if (route === undefined) return error(sim, ingress, icmp.unreachable, icmp.noRoute, 'no-route')
  if (route.action === 'blackhole' || route.action === 'reject') sim.deniedBy = route
  switch (route.action) {
    case 'blackhole':
      return sim.drop('blackhole-route')
    case 'reject':
      return error(sim, ingress, icmp.unreachable, icmp.rejected, 'reject-route')
    case 'local': {
      const host = isProbed(sim, router.probes)
        ? undefined
        : router.routes6.beyond(route, sim.work, sim)
      if (host === undefined) return simulateLocal(sim, ingress)
      return forward(sim, ingress, host, ingress.ipv6?.localRoutes.includes(route))
    }
    case 'port':
      return forward(sim, ingress, route)
  }
}

function forward(
  sim: Simulation,
  ingress: VirtualRouterPort,
  route: VirtualRoute6,
  isToGateway = false,
): VirtualRouterPort | undefined {
  const { work } = sim
  const { router } = ingress
  const egress = route.port
  if (egress?.ipv6 === undefined)
    return error(sim, ingress, icmp.unreachable, icmp.noRoute, 'route-without-ipv6-port')
  // The flow to a member must serve all clients. The pass before the DNAT has checked the source.
  if (sim.context.frame.balance?.kind !== 'request' && isFromLinkLocal(sim))
    return error(sim, ingress, icmp.unreachable, icmp.beyondScope, 'link-local-source')
  if (!hasReturnRoute(sim, ingress)) return sim.drop('container-no-return-route')
  const confinement = findConfinement(sim, ingress, egress, route.dstLength === 0, isToGateway)
  if (confinement !== undefined) return sim.drop(confinement)
  const decrements = isHop(ingress, egress)
  if (decrements) sim.seeTtlExpiry()
  const hopLimit = ipTtl(work)
  if (decrements && hopLimit <= 1)
    return error(sim, ingress, icmp.timeExceeded, 0, 'hop-limit-exceeded')
  if (route.gateway === undefined) sim.seeIpv6Dst(128)
  const address = route.gateway ?? addressAt(sim.work, ipDstWord)
  if (!fitsLink(sim, ingress, egress, false)) {
    const reason = 'link-mtu-exceeded'
    return error(sim, ingress, icmp.tooBig, 0, reason, linkMtu(egress))
  }
  const exit = leaveRouter(sim, ingress, egress)
  if (exit === 'stopped') return undefined
  const hop = resolveNextHop6(egress, address)
  if (hop === undefined) return waitForNeighbor(sim, ingress, egress, address)
  sim.tag(hop.tag)
  sim.steps?.push(routeStep(router, route, egress))
  if (decrements) sim.rewriteTtl(hopLimit - 1)
  const { action, words } = exit === 'passed' ? hop : asAdmitted(hop)
  sim.rewriteEth(action, words)
  return passToMember(sim, ingress, egress) ? egress : undefined
}

function isFromLinkLocal(sim: Simulation): boolean {
  if (sim.guard?.src === undefined) sim.seeIpv6Src(16)
  else sim.guard.src.excludeSubnet(linkLocal, 10)
  return isLinkLocal6(ipSrc(sim.work))
}

function waitForNeighbor(
  sim: Simulation,
  ingress: VirtualRouterPort,
  egress: VirtualRouterPort,
  address: Words6,
): undefined {
  const tag = neighborTag(egress.id, address)
  if (sim.unreachable?.tag === tag) {
    const reason = 'nd-timeout'
    return error(sim, ingress, icmp.unreachable, icmp.address, reason)
  }
  sim.missing = { port: egress, address, tag }
  sim.steps?.push({ code: 'await-neighbor', router: ref(ingress.router) })
  return undefined
}

/** Handles a packet for one of the router's addresses. */
function simulateLocal(sim: Simulation, ingress: VirtualRouterPort): undefined {
  const { work } = sim
  sim.seeIpv6Dst(128)
  sim.seeProtocol()
  sim.seeFragment()
  if (ipFrag(work) !== fragNone) return sim.drop('router-fragment')
  const { probes } = ingress.router
  if (probes !== undefined && ipProto(work) === protoTcp) noteProbeReply(sim, probes)
  if (ipProto(work) !== protoIcmpv6) return reject(sim, ingress, 'no-service')
  sim.seeTpSrc()
  sim.seeTpDst()
  if (tpPorts(work) !== echoRequest) return sim.drop('icmp-ignored')
  sim.effects.push({ kind: 'echo', port: ingress, changes: sim.changes(sim.entered) })
  return sim.consume('echo-request')
}

/** Rejects a packet that has no service: with a reset for TCP, and otherwise with an ICMPv6 error. */
function reject(sim: Simulation, ingress: VirtualRouterPort, reason: DropReason): undefined {
  const { work } = sim
  switch (ipProto(work)) {
    case protoTcp:
      sim.seeBits(flagsWord, tcpRst)
      if ((tcpFlags(work) & tcpRst) !== 0) return sim.drop('router-reset')
      return sim.reject(ingress, reason)
    case protoUdp:
      return errorFrom(
        sim,
        ingress,
        icmp.unreachable,
        icmp.port,
        reason,
        addressAt(sim.work, ipDstWord),
      )
    case protoNone:
      return sim.drop(reason)
    default: {
      const type = icmp.parameterProblem
      const code = icmp.unknownHeader
      return errorFrom(sim, ingress, type, code, reason, addressAt(sim.work, ipDstWord))
    }
  }
}

function prohibit(sim: Simulation, ingress: VirtualRouterPort, reason: DropReason): undefined {
  return error(sim, ingress, icmp.unreachable, icmp.prohibited, reason)
}

/** Drops the packet and sends an ICMPv6 error from the port's address in the sender's subnet. */
function error(
  sim: Simulation,
  ingress: VirtualRouterPort,
  type: number,
  code: number,
  reason: DropReason,
  parameter = 0,
): undefined {
  sim.seeIpv6Src(128)
  const source = sourceFor6(ingress, addressAt(sim.work, ipSrcWord))
  if (source === undefined) return sim.drop(reason)
  return errorFrom(sim, ingress, type, code, reason, source.words, parameter)
}

function errorFrom(
  sim: Simulation,
  ingress: VirtualRouterPort,
  type: number,
  code: number,
  reason: DropReason,
  source: Words6,
  parameter = 0,
): undefined {
  if (!maySendError(sim)) return sim.drop(reason)
  sim.consumed = true
  sim.effects.push({
    kind: 'icmp6Error',
    port: ingress,
    changes: sim.quotable(),
    type,
    code,
    source: addressOf6(source),
    parameter,
    reason,
  })
  return sim.drop(reason)
}

/** Returns false for ICMPv6 errors, redirects, and non-first fragments, which could belong to either. */
function maySendError(sim: Simulation): boolean {
  const { work } = sim
  sim.seeFragment()
  if (ipFrag(work) === fragLater) return false
  if (ipProto(work) !== protoIcmpv6) return true
  sim.seeTpSrc()
  const type = icmpType(work)
  return type >= 128 && type !== 137
}

type See = (sim: Simulation, bits: number) => void
const seeSrc: See = (sim, bits) => sim.seeIpv6Src(bits)
const seeDst: See = (sim, bits) => sim.seeIpv6Dst(bits)

/** Returns whether an address is multicast or in ::/32 (unspecified, loopback and IPv4-mapped addresses). */
function isMartian(sim: Simulation, at: 10 | 14, see: See): boolean {
  const first = word(sim.work, at)
  const exclusions = at === ipSrcWord ? sim.guard?.src : sim.guard?.dst
  if (exclusions !== undefined) {
    exclusions.excludeSubnet([0, 0, 0, 0], 32)
    exclusions.excludeSubnet([0xff00_0000, 0, 0, 0], 8)
    return first === 0 || first >>> 24 === 0xff
  }
  see(sim, 8)
  if (first >>> 24 === 0xff) return true
  if (first >>> 24 !== 0) return false
  see(sim, 32)
  return first === 0
}
