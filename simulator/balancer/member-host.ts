/**
 * Load balancing in the datapath, from the router's egress port to the member. The member's host tracks all routed
 * requests to the member in one zone, so two of them with the same source get different ports, wherever they entered.
 */
import { addressAt, addressOf6 } from '../../packet/address6.ts'
import { type CtAction, directOrigin } from '../../packet/ct.ts'
import { etherTypeIpv6 } from '../../packet/extract.ts'
import {
  ethDst,
  etherType,
  ethSrc,
  ipDst,
  ipDstWord,
  ipSrc,
  ipSrcWord,
} from '../../packet/key-fields.ts'
import { valueAt } from '../../values/lookup.ts'
import { sourceFor, sourceFor6 } from '../device/address.ts'
import type { VirtualBalancer } from '../device/balancer.ts'
import type { VirtualBridgePort, VirtualPort, VirtualRouterPort } from '../device/device.ts'
import { originOfHost, ownOrigin } from '../device/origins.ts'
import { balancedErrands, errands } from '../device/tunnel-key.ts'
import { ownerOfMac } from '../port/owner.ts'
import { sendAway } from '../port/port.ts'
import { isInDatapath, ownerOf, type PathFinder, recirculate } from '../recirculate.ts'
import type { Waypoint } from '../state/waypoints.ts'
import type { Zones } from '../state/zones.ts'
import { balancerTag, linksTag, siblingsTag } from '../table/tag.ts'
import type { Simulation } from '../walk/simulation.ts'
import { balancerFor, memberAddressOf } from './addresses.ts'
import { limits } from './balancer.ts'
import { lookUp, lookUpAt, mayHaveMembers, returnMac, setMacs } from './balancer-ct.ts'
import { admitsClient, admittedSource, findIngressList } from './balancer-policy.ts'
import { isForServer, needsSyn, passDirect } from './direct.ts'
import { needsHairpin } from './hairpin.ts'

/** Finishes the load balancer's work on a routed packet. Returns false if the packet does not leave in this pass. */
export function passToMember(
  sim: Simulation,
  ingress: VirtualRouterPort,
  egress: VirtualRouterPort,
): boolean {
  const { frame, generated } = sim.context
  if (frame.balance?.kind === 'request') return sendRequest(sim, ingress, egress)
  const balancer = balancerFor(egress.router, sim.work)
  if (balancer === undefined || frame.balance !== undefined || generated) return true
  if (!egress.router.zone.isInDatapath) return passDirect(sim, balancer, ingress, egress)
  if (sim.simulatesFullPath || !mayHaveMembers(egress)) return true
  if (memberAddressOf(sim, balancer, 'dst') === undefined) return true
  if (memberPortOf(sim, egress)?.remote !== undefined || !isForServer(sim, balancer)) return true
  const step = frame.dstRewritten ? 'member:afterDnat' : 'member:plain'
  return commit(sim, egress, step, directTrackingOf(sim, egress, balancer))
}

function memberPortOf(sim: Simulation, { peer }: VirtualRouterPort): VirtualBridgePort | undefined {
  const port = peer?.kind === 'bridge' ? ownerOfMac(sim, peer.bridge, ethDst(sim.work)) : undefined
  if (port !== undefined) sim.tag(port.tag)
  return port
}

function sendRequest(
  sim: Simulation,
  ingress: VirtualRouterPort,
  egress: VirtualRouterPort,
): boolean {
  const member = memberPortOf(sim, egress)
  if (member !== undefined) sim.tag(siblingsTag(member.id))
  sim.tag(egress.tag)
  const isHairpin = needsHairpin(ingress, egress, member)
  // The entry of the DNAT already makes the replies of a local member unique.
  if (member?.remote === undefined) return !isHairpin || hairpin(sim, egress, ownOrigin)
  const { remote } = member
  const id = remote.key ^ (isHairpin ? balancedErrands.hairpin : balancedErrands.plain)
  const tunnel = remote.tunnel?.kind === 'setTunnel' ? { ...remote.tunnel, id } : undefined
  // The key has no room for a count of tunnels, and the member's host does not route the packet again.
  sim.tunnels = 0
  sendAway(sim, member, { ...remote, tunnel }, errands.deliver)
  if (sim.delivered) sim.ignoreSender()
  return false
}

/** Judges the real client, and then hides it behind the router's address. */
function hairpin(sim: Simulation, egress: VirtualRouterPort, origin: number): boolean {
  const list = findIngressList(sim, egress)
  if (list !== undefined) {
    if (!admitsClient(sim, egress, list)) return false
    setMacs(sim, ethDst(sim.work), admittedSource)
  }
  const address =
    etherType(sim.work) === etherTypeIpv6
      ? sourceFor6(egress, addressAt(sim.work, ipDstWord))?.address
      : sourceFor(egress, ipDst(sim.work))?.address
  if (address === undefined || sim.simulatesFullPath) return true
  const { firstPort, lastPort } = limits
  const nat = {
    side: 'src',
    firstAddress: address,
    lastAddress: address,
    firstPort,
    lastPort,
  } as const
  return commit(sim, egress, 'member:hairpin', { ...trackingOf(sim, egress, origin), nat })
}

function trackingOf(sim: Simulation, { router }: VirtualRouterPort, origin: number): CtAction {
  const first = sim.context.firstPort
  const isWorkload = first?.kind === 'bridge' && first.hasStaticEntries
  return { ...lookUp(router), commit: true, origin, ...(isWorkload && ownerOf(sim)) }
}

function directTrackingOf(
  sim: Simulation,
  port: VirtualRouterPort,
  balancer: VirtualBalancer,
): CtAction {
  return {
    ...trackingOf(sim, port, directOrigin),
    ...(needsSyn(sim, balancer) && { needsSyn: true }),
  }
}

/** Ends the pass before a port. The waypoint omits how a connection starts, so that the next flow serves all hosts. */
function commit(
  sim: Simulation,
  egress: VirtualPort,
  step: Waypoint['step'],
  action: CtAction,
  more?: Partial<Waypoint>,
): false {
  const { origin: _origin, needsSyn: _needsSyn, ...ct } = action
  sim.context.frame.outPort = egress
  sim.tag(egress.tag)
  return recirculate(sim, egress.zone, step, action, { ct, ...more }) ?? false
}

/** Continues after the recirculation of `commit`. Returns whether the packet leaves through the port. */
export function resumeToMember(sim: Simulation, { step, ct }: Waypoint): boolean {
  sim.context.frame.dstRewritten = step === 'member:afterDnat'
  if (typeof ct.nat !== 'object') return true
  const isIpv6 = typeof ct.nat.firstAddress === 'bigint'
  sim.seeEthType()
  sim.seeIpSrc(isIpv6 ? 128 : 32)
  const source = isIpv6 ? addressOf6(addressAt(sim.work, ipSrcWord)) : ipSrc(sim.work)
  return source === ct.nat.firstAddress || (sim.drop('ct-invalid') ?? false)
}

/** Returns the router port that has sent a tunneled frame, if the frame is for a member of that router. */
function linkOf(sim: Simulation, port: VirtualBridgePort): VirtualRouterPort | undefined {
  const { bridge } = port
  // A tunneled packet has no first port.
  sim.context.frame.outPort = port
  sim.tag(linksTag(bridge.id))
  for (const link of bridge.routerPorts) {
    sim.tag(balancerTag(link.router.id))
    if (!link.router.zone.isInDatapath) continue
    sim.seeEthSrc()
    if (ethSrc(sim.work) !== link.mac) continue
    sim.seeEthType()
    const balancer = balancerFor(link.router, sim.work)
    return balancer && memberAddressOf(sim, balancer, 'dst') !== undefined ? link : undefined
  }
  return undefined
}

/** Handles a balanced request from another host. Returns the router port if the packet leaves it in this pass. */
export function receiveRequest(
  sim: Simulation,
  port: VirtualBridgePort,
  host: string,
  isHairpin: boolean,
): VirtualRouterPort | undefined {
  const link = linkOf(sim, port)
  // The other host has learned of a change earlier or later. The client repeats the packet.
  if (link === undefined) return sim.drop('balancer-changed')
  const origin = originOfHost(host)
  if (isHairpin) return hairpin(sim, link, origin) ? link : undefined
  if (!isInDatapath(sim, link.router.zone)) return link
  commit(sim, link, 'member:plain', trackingOf(sim, link, origin))
  return undefined
}

/** Tracks a direct request that another host has routed. Returns whether the packet leaves in this pass. */
export function receiveDirect(sim: Simulation, port: VirtualPort, fromHost: string): boolean {
  const link = port.kind === 'bridge' && !sim.simulatesFullPath ? linkOf(sim, port) : undefined
  const balancer = link && balancerFor(link.router, sim.work)
  if (link === undefined || balancer === undefined || !isForServer(sim, balancer)) return true
  return commit(sim, port, 'member:plain', directTrackingOf(sim, link, balancer), { fromHost })
}

/** Handles a reply that the member's host has returned. */
export function receiveReply(
  sim: Simulation,
  { ports, zones }: PathFinder & { readonly zones: Zones },
): void {
  sim.seeEthDst()
  const link = valueAt(ports, zones.ofDatapath(ethDst(sim.work) - returnMac)?.zone.id)
  if (link?.kind !== 'router' || !link.router.zone.isInDatapath) {
    sim.context.unkeyed = true
    sim.drop('balancer-changed')
    return
  }
  sim.tag(link.tag)
  sim.tunnels = 1
  sim.context.enter(++sim.devices, link)
  lookUpAt(sim, link, 'returned')
}
