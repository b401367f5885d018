/**
 * Load balancing in the datapath, up to the choice of a route. The host where a connection enters chooses the member.
 * The member's host (member-host.ts) records the origin, and returns the replies there. Only the kernels hold state.
 *
 *   entering host                                  member's host
 *   to a VIP ─▶ DNAT to the pool ▸ routed ═════════▶ origin recorded, SNAT if need be ─▶ member
 *   client ◀─ routed ◂ DNAT reversed ◀══════════════ SNAT reversed, origin found ◀────── member
 *
 * The addresses show whether a lookup has translated a packet, so most flows do not match the connection state.
 */
import { macHigh, macLow } from '../../packet/address.ts'
import { type CtAction, ctStates, directOrigin, originMac } from '../../packet/ct.ts'
import { protoTcp, protoUdp } from '../../packet/extract.ts'
import { fragLater } from '../../packet/flow-key.ts'
import { ethDst, ipFrag, ipProto, tpDst } from '../../packet/key-fields.ts'
import { seeDstPortRange } from '../chain/port-range.ts'
import { anyPort, type VirtualBalancer, type VirtualVip } from '../device/balancer.ts'
import type { VirtualRouter, VirtualRouterPort } from '../device/device.ts'
import { type Origins, ownOrigin } from '../device/origins.ts'
import { errands, returnKey } from '../device/tunnel-key.ts'
import type { DropReason } from '../explain/reason.ts'
import { hasState, ownerOf, recirculate, renew } from '../recirculate.ts'
import { fitsTunnel } from '../router/link-mtu.ts'
import type { BalancerStep, Waypoint } from '../state/waypoints.ts'
import { ctZoneOf } from '../state/zones.ts'
import { listeningTag, originTag } from '../table/tag.ts'
import type { Simulation } from '../walk/simulation.ts'
import { isIcmpError } from '../walk/walk.ts'
import { memberAddressOf, vipAddressOf } from './addresses.ts'
import { type BalanceOutcome, rejectFor } from './balancer.ts'

/** The source MAC address of a reply in a tunnel. The destination adds the zone of the router port that received it. */
export const returnMac = 0x0252_0000_0000

/** Returns the action that applies the translation of a known connection. */
export function lookUp({ zone }: VirtualRouter): CtAction {
  return { kind: 'ct', zone: ctZoneOf(zone, 'balance'), commit: false, nat: 'known' }
}

/** Returns whether members can be behind a port. Packets of other ports need no comparison with all members. */
export function mayHaveMembers({ peer, router }: VirtualRouterPort): boolean {
  return peer?.kind === 'bridge' || router.zone.hasDistantMembers
}

/** Balances a packet that has entered a router. Returns `ended` if the packet is dropped or recirculated. */
export function balanceInDatapath(
  sim: Simulation,
  balancer: VirtualBalancer,
  ingress: VirtualRouterPort,
): BalanceOutcome {
  const address = vipAddressOf(sim, balancer)
  if (address !== undefined) {
    sim.seeProtocol()
    sim.seeLaterFragment()
    if (ipFrag(sim.work) === fragLater || isIcmpError(sim)) return enter(sim, ingress, undefined)
    const vip = findVip(sim, balancer, address)
    if (vip !== undefined) return enter(sim, ingress, vip)
  }
  if (!mayHaveMembers(ingress)) return 'none'
  if (memberAddressOf(sim, balancer, 'src') !== undefined)
    return lookUpAt(sim, ingress, 'fromMember')
  // A router on the way to a member may report an error.
  const isError = ingress.router.zone.hasDistantMembers && isIcmpError(sim)
  return isError ? lookUpAt(sim, ingress, 'error') : 'none'
}

function findVip(
  sim: Simulation,
  balancer: VirtualBalancer,
  address: number,
): VirtualVip | undefined {
  const protocol = ipProto(sim.work)
  if (protocol !== protoTcp && protocol !== protoUdp) return undefined
  for (const { protocol: served, port } of balancer.vipsAt(address))
    if (served === protocol && port !== anyPort) seeDstPortRange(sim, port, port)
  return balancer.vip(protocol, address, tpDst(sim.work))
}

/**
 * Returns the waypoint after DNAT, which all senders behind a port share. Without a VIP, it is that of later fragments
 * and ICMP errors.
 */
export function entryWaypoint(
  { id, peer, router }: VirtualRouterPort,
  vip: VirtualVip | undefined,
): Waypoint {
  const none = ['', ''] as const
  const path = [none, ...(peer === undefined ? [] : [none]), [id, ''] as const]
  const step = vip === undefined ? 'related' : 'vip'
  return { step, ct: lookUp(router), path, generated: false, tunnels: 0, vip: vip?.id ?? '' }
}

function enter(sim: Simulation, ingress: VirtualRouterPort, vip: VirtualVip | undefined): 'ended' {
  const { step, ct, path, vip: id } = entryWaypoint(ingress, vip)
  const isNeighbor = sim.devices === path.length - 1 && sim.context.firstPort?.output !== undefined
  const action = vip === undefined ? ct : { ...ct, commit: true, pool: vip.pool, ...ownerOf(sim) }
  recirculate(sim, ingress.router.zone, step, action, { ct, vip: id, ...(isNeighbor && { path }) })
  return 'ended'
}

/** Ends the pass with a lookup of the packet's connection. */
export function lookUpAt(
  sim: Simulation,
  { router }: VirtualRouterPort,
  step: BalancerStep,
): 'ended' {
  return recirculate(sim, router.zone, step, lookUp(router)) ?? 'ended'
}

/** Continues balancing after a recirculation. */
export function resumeBalancing(
  sim: Simulation,
  balancer: VirtualBalancer,
  ingress: VirtualRouterPort,
  waypoint: Waypoint,
  origins: Origins,
): BalanceOutcome {
  const { step, ct } = waypoint
  // Errors from the router must quote the untranslated packet.
  sim.balancedAt = { port: ingress.id, zones: [ct.zone] }
  if (step === 'vip') return admit(sim, balancer, ingress, waypoint)
  sim.seeEthDst()
  const origin = ethDst(sim.work) - originMac
  if (step !== 'returned' && origin === origin >>> 0 && ethDst(sim.work) !== ingress.mac)
    return returnToOrigin(sim, ingress, origin, origins)
  if (step === 'related') {
    if (memberAddressOf(sim, balancer, 'dst') !== undefined) return proceed(sim, 'request')
    // Any other address is that of a former member.
    return vipAddressOf(sim, balancer) === undefined ? drop(sim, 'balancer-changed') : 'none'
  }
  const isReply =
    step === 'error'
      ? hasState(sim, ctStates.reply) && hasState(sim, ctStates.srcNat)
      : vipAddressOf(sim, balancer, 'src') !== undefined
  if (isReply) return proceed(sim, 'reply')
  sim.balancedAt = { port: ingress.id, zones: [ct.zone ^ directOrigin] }
  return step === 'returned' ? drop(sim, 'ct-invalid') : 'none'
}

function returnToOrigin(
  sim: Simulation,
  ingress: VirtualRouterPort,
  origin: number,
  { paths }: Origins,
): 'ended' {
  if (origin === ownOrigin) return lookUpAt(sim, ingress, 'returned')
  sim.tag(originTag(origin))
  const path = paths.get(origin)
  if (path === undefined) return drop(sim, 'no-tunnel')
  sim.balancedAt = { port: ingress.id, zones: [lookUp(ingress.router).zone ^ origin] }
  if (!fitsTunnel(sim, ingress.peer ?? ingress, path)) return 'ended'
  const { host, src, dst, output } = path
  setMacs(sim, returnMac + ingress.zone.tracked, returnMac)
  sim.send(host, { kind: 'setTunnel', id: returnKey, dst, src }, output, errands.deliver)
  return 'ended'
}

/** Rewrites both MAC addresses. */
export function setMacs(sim: Simulation, dst: number, src: number): void {
  const words = Uint32Array.of(macHigh(dst), macLow(dst), macHigh(src), macLow(src))
  sim.rewriteEth({ kind: 'setEth', dst, src }, words)
}

/** Checks the member that the datapath has chosen, possibly before a change of the pool. */
function admit(
  sim: Simulation,
  balancer: VirtualBalancer,
  ingress: VirtualRouterPort,
  waypoint: Waypoint,
): BalanceOutcome {
  const vip = balancer.vips.find(({ id }) => id === waypoint.vip)
  if (vip === undefined) {
    sim.tag(listeningTag(balancer.tag))
    return drop(sim, 'vip-deleted')
  }
  if (vipAddressOf(sim, balancer) !== undefined) {
    sim.tag(vip.poolTag)
    return vip.available.length === 0 ? rejectFor(sim, vip) : drop(sim, 'ct-invalid')
  }
  const address = memberAddressOf(sim, balancer, 'dst')
  if (vip.hasFixedPorts) {
    sim.seeProtocol()
    sim.seeTpDst()
  }
  const member = address === undefined ? undefined : vip.keeperAt(address, tpDst(sim.work))
  if (member === undefined) return renew(sim, waypoint, () => enter(sim, ingress, vip)) ?? 'ended'
  sim.tag(member.tag)
  sim.steps?.push({ code: 'balance-existing', member: member.id })
  return proceed(sim, 'request')
}

function proceed(sim: Simulation, kind: 'request' | 'reply'): 'balanced' {
  sim.context.frame.balance = { kind }
  return 'balanced'
}

function drop(sim: Simulation, reason: DropReason): 'ended' {
  return sim.drop(reason) ?? 'ended'
}
