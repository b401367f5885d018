/**
 * Load balancing with connection tracking in the datapath. balancer.ts describes the behavior. The datapath's
 * `hash` selects the member for a new connection: each member owns some of the 256 values, with one flow per
 * block.
 *
 *   to a VIP:       known in zone `balance`? ─ no: member by hash, kept there ─┐
 *                     └─ yes ◀────────────────────────────────────────────────┘
 *                         └▶ routed ▸ back by its port: source NAT in zone `source`
 *   from a member:  to the router: reply in zone `source`? ▸ reply in zone `balance`? ▸ routed
 */

import { type CtAction, ctStates } from '../../packet/ct.ts'
import { protoTcp, protoUdp } from '../../packet/extract.ts'
import { fields, fragNone, readField } from '../../packet/flow-key.ts'
import { ipDst, ipFrag, ipProto, ipSrc, tpDst } from '../../packet/key-fields.ts'
import { hasAddress, sourceFor } from '../device/address.ts'
import type { VirtualBalancer, VirtualMember, VirtualVip } from '../device/balancer.ts'
import type { VirtualRouter, VirtualRouterPort } from '../device/device.ts'
import { ref } from '../explain/step.ts'
import {
  hasState,
  isInDatapath,
  mayRecirculate,
  ownerOf,
  recirculate,
  renew,
} from '../recirculate.ts'
import type { Waypoint } from '../state/waypoints.ts'
import { type CtZone, ctZoneOf } from '../state/zones.ts'
import { addressTag } from '../table/tag.ts'
import type { Simulation } from '../walk/simulation.ts'
import { isIcmpError } from '../walk/walk.ts'
import { type BalanceOutcome, chooseSticky, limits, mayKeep, rejectFor } from './balancer.ts'
import { excludeSubnetsOf } from './own-traffic.ts'

/** Returns whether the datapath, rather than flow state, tracks the packet's connection. */
export function isBalancedInDatapath(
  sim: Simulation,
  balancer: VirtualBalancer,
  router: VirtualRouter,
): boolean {
  if (router.zone.localEndpoints === undefined) return isInDatapath(sim, router.zone)
  sim.seeIpDstAmong(balancer.listening)
  if (balancer.listens(ipDst(sim.work))) return isClientInDatapath(sim, router, 'src')
  sim.seeIpSrcAmong(balancer.serving)
  return balancer.serves(ipSrc(sim.work)) && isClientInDatapath(sim, router, 'dst')
}

/** Like `isBalancedInDatapath`, for a packet with a client at `side` and a VIP or member at the other. */
export function isClientInDatapath(
  sim: Simulation,
  router: VirtualRouter,
  side: 'src' | 'dst',
): boolean {
  const { localEndpoints: local } = router.zone
  if (local === undefined) return isInDatapath(sim, router.zone)
  const src = ipSrc(sim.work)
  const dst = ipDst(sim.work)
  const [client, service] = side === 'src' ? [src, dst] : [dst, src]
  if (!local.services.has(service | 0)) return false
  // There are many remote clients, so the flow matches only enough bits to exclude the router's subnets.
  const bits = bitsOutside(router, client)
  const exclusions = bits === undefined ? undefined : sim.guard?.[side]
  if (exclusions !== undefined) for (const port of router.ports) excludeSubnetsOf(port, exclusions)
  else if (side === 'src') sim.seeIpSrc(bits ?? 32)
  else sim.seeIpDst(bits ?? 32)
  if (bits !== undefined) return false
  sim.tag(addressTag(router.id, client))
  return local.has(client, service) && mayRecirculate(sim)
}

/** Returns the prefix length that separates an address from a router's subnets, or undefined if it is in one. */
function bitsOutside({ ports }: VirtualRouter, other: number): number | undefined {
  let bits = 0
  for (const { addresses } of ports)
    for (const { address, prefixLength } of addresses) {
      const common = Math.clz32(address ^ other)
      if (common >= prefixLength) return undefined
      bits = Math.max(bits, (common + 8) & ~7)
    }
  return bits
}

/** Balances a packet that has entered a router. Returns `ended` if the packet is dropped or recirculated. */
export function balanceInDatapath(
  sim: Simulation,
  balancer: VirtualBalancer,
  ingress: VirtualRouterPort,
): BalanceOutcome {
  const src = ipSrc(sim.work)
  const dst = ipDst(sim.work)
  if (isIcmpError(sim)) return lookUpReply(sim, ingress)
  const protocol = ipProto(sim.work)
  if (protocol !== protoTcp && protocol !== protoUdp) return 'none'
  sim.seeIpDstAmong(balancer.listening)
  if (balancer.listens(dst)) {
    sim.seeFragment()
    if (ipFrag(sim.work) !== fragNone) {
      sim.drop('balancer-fragment')
      return 'ended'
    }
    const port = tpDst(sim.work)
    sim.seeTpDstWithin(balancer.ports.bitsFor(port))
    const vip = balancer.vip(protocol, dst, port)
    if (vip !== undefined) return lookUpMember(sim, ingress, vip)
  }
  // The source port is not matched, because each outbound connection of a member would then need a flow.
  sim.seeIpSrcAmong(balancer.serving)
  return balancer.serves(src) ? lookUpReply(sim, ingress) : 'none'
}

/** Continues balancing after a recirculation. */
export function resumeBalancing(
  sim: Simulation,
  balancer: VirtualBalancer,
  ingress: VirtualRouterPort,
  waypoint: Waypoint,
): BalanceOutcome {
  switch (waypoint.step) {
    case 'vip':
      return admit(sim, balancer, ingress, waypoint)
    case 'toRouter':
      return (
        recirculate(sim, ingress.router.zone, 'fromMember', lookUp(ingress, 'balance')) ?? 'ended'
      )
    case 'fromMember':
      return afterLookup(sim, ingress)
    default:
      return hasState(sim, ctStates.invalid) ? dropInvalid(sim) : proceed(sim, ingress, 'sourced')
  }
}

/** Applies hairpin SNAT to a request that leaves through its ingress port. Returns false if this pass ends. */
export function leaveBalancedInDatapath(
  sim: Simulation,
  ingress: VirtualRouterPort,
  egress: VirtualRouterPort,
): boolean {
  // A local client is always behind another port than the member.
  if (ingress !== egress || !ingress.router.zone.isInDatapath) return true
  sim.seeIpDst(32)
  const address = sourceFor(egress, ipDst(sim.work))?.address
  if (address === undefined) return true
  const { firstPort, lastPort } = limits
  const nat = {
    side: 'src',
    firstAddress: address,
    lastAddress: address,
    firstPort,
    lastPort,
  } as const
  const ct = { ...lookUp(ingress, 'source'), commit: true, ...ownerOf(sim), nat }
  return recirculate(sim, ingress.router.zone, 'balanced', ct) ?? false
}

/** Tracks a direct request to a member (direct.ts). Returns false if the next pass begins at the egress port. */
export function trackDirect(sim: Simulation, egress: VirtualRouterPort): boolean {
  const { frame, firstPort } = sim.context
  const sender = firstPort?.kind === 'bridge' && firstPort.hasStaticEntries ? ownerOf(sim) : {}
  // No limit applies without a known sender. A flood of SYNs evicts only half-open entries, but one of datagrams
  // would fill the table.
  if (sender.owner === undefined && ipProto(sim.work) !== protoTcp) return true
  frame.outPort = egress
  // This pass ends before the port, but has checked the MTU of its link.
  sim.tag(egress.tag)
  const ct = { ...lookUp(egress, 'balance'), commit: true, ...sender }
  const step = frame.dstRewritten ? 'direct:afterDnat' : 'direct'
  return recirculate(sim, egress.router.zone, step, ct) ?? false
}

function lookUpReply(sim: Simulation, ingress: VirtualRouterPort): 'ended' {
  const { zone } = ingress.router
  const dst = ipDst(sim.work)
  // There are many remote clients, so the flow matches only their subnet.
  if (sim.guard?.dst !== undefined) excludeSubnetsOf(ingress, sim.guard.dst)
  else
    for (const { address, prefixLength } of ingress.addresses)
      sim.seeIpDst(Math.clz32(address ^ dst) < prefixLength ? prefixLength : 32)
  if (hasAddress(ingress, dst)) recirculate(sim, zone, 'toRouter', lookUp(ingress, 'source'))
  else recirculate(sim, zone, 'fromMember', lookUp(ingress, 'balance'))
  return 'ended'
}

/** Handles a member's packet or an ICMP error. Its connection is balanced if the server's side was translated. */
function afterLookup(sim: Simulation, ingress: VirtualRouterPort): BalanceOutcome {
  if (!hasState(sim, ctStates.srcNat | ctStates.dstNat)) return 'none'
  const isReply = hasState(sim, ctStates.reply)
  if (hasState(sim, isReply ? ctStates.srcNat : ctStates.dstNat)) {
    if (isReply) return proceed(sim, ingress, 'answer')
    // A related packet is a client's ICMP error about a reply.
    return hasState(sim, ctStates.related) ? proceed(sim, ingress, 'question') : 'none'
  }
  // This is a direct connection with another source port (direct.ts).
  sim.balancedAt = { port: ingress.id, zones: [ctZoneOf(ingress.router.zone, 'balance')] }
  return 'none'
}

function lookUpMember(sim: Simulation, ingress: VirtualRouterPort, vip: VirtualVip): 'ended' {
  return recirculate(sim, ingress.router.zone, 'vip', lookUp(ingress, 'balance'), vip.id) ?? 'ended'
}

/** Handles a packet for a VIP after the lookup. Unless the connection is new, DNAT has already been applied. */
function admit(
  sim: Simulation,
  balancer: VirtualBalancer,
  ingress: VirtualRouterPort,
  waypoint: Waypoint,
): BalanceOutcome {
  const vip = balancer.vips.find(({ id }) => id === waypoint.vip)
  if (vip === undefined) {
    sim.drop('vip-deleted')
    return 'ended'
  }
  if (!hasState(sim, ctStates.dstNat))
    return hasState(sim, ctStates.invalid) ? dropInvalid(sim) : open(sim, ingress, vip)
  sim.seeIpDst(32)
  if (vip.hasFixedPorts) sim.seeTpDst()
  const member = vip.memberAt(ipDst(sim.work), tpDst(sim.work))
  if (member !== undefined) sim.tag(member.tag)
  if (member === undefined || !mayKeep(vip, member))
    return renew(sim, waypoint, () => lookUpMember(sim, ingress, vip)) ?? 'ended'
  if (vip.isSticky) keepSticking(sim, vip, member)
  sim.steps?.push({ code: 'balance-existing', member: member.id })
  return proceed(sim, ingress, 'question')
}

function open(sim: Simulation, ingress: VirtualRouterPort, vip: VirtualVip): BalanceOutcome {
  sim.tag(vip.poolTag)
  const member = vip.isSticky ? chooseForClient(sim, vip) : chooseByHash(sim, vip)
  if (member === undefined) return rejectFor(sim, vip)
  sim.steps?.push({ code: 'balance-new', vip: ref(vip), member: member.id })
  const { address, port } = member
  const ends = { firstAddress: address, lastAddress: address, firstPort: port, lastPort: port }
  const nat = { side: 'dst', ...ends } as const
  const ct = { ...lookUp(ingress, 'balance'), commit: true, ...ownerOf(sim), nat }
  return recirculate(sim, ingress.router.zone, 'vip', ct, vip.id) ?? 'ended'
}

function chooseByHash(sim: Simulation, vip: VirtualVip): VirtualMember | undefined {
  const { member, bits } = vip.spread.at(readField(sim.received, 'hash'))
  sim.seeBits(fields.hash.word, bits === 0 ? 0 : -1 << (32 - bits))
  return member
}

function chooseForClient(sim: Simulation, vip: VirtualVip): VirtualMember | undefined {
  sim.seeIpSrc(32)
  const client = ipSrc(sim.work)
  const member = chooseSticky(vip, client, (tag) => sim.tag(tag))
  if (member !== undefined && vip.stickOf(client)?.member !== member.id)
    sim.effects.push({ kind: 'stick', vip, client, member: member.id })
  return member
}

/** Refreshes a client's session affinity. After a restart, the traffic also restores it. */
function keepSticking(sim: Simulation, vip: VirtualVip, member: VirtualMember): void {
  sim.seeIpSrc(32)
  const client = ipSrc(sim.work)
  const stick = vip.stickOf(client)
  if (stick === undefined) sim.effects.push({ kind: 'stick', vip, client, member: member.id })
  else sim.sources.push(stick)
}

const balanceKinds = { question: 'led', sourced: 'sourced', answer: 'done' } as const

/** Continues with routing. `sourced` is a request to which hairpin SNAT has already been applied. */
function proceed(
  sim: Simulation,
  { id, router }: VirtualRouterPort,
  what: 'question' | 'sourced' | 'answer',
): 'balanced' {
  sim.context.frame.balance = { kind: balanceKinds[what] }
  // Errors from the router must quote the untranslated packet.
  const kinds: readonly CtZone[] =
    what === 'sourced'
      ? ['source', 'balance']
      : what === 'answer'
        ? ['balance', 'source']
        : ['balance']
  sim.balancedAt = { port: id, zones: kinds.map((kind) => ctZoneOf(router.zone, kind)) }
  return 'balanced'
}

function dropInvalid(sim: Simulation): 'ended' {
  sim.drop('ct-invalid')
  return 'ended'
}

function lookUp({ router }: VirtualRouterPort, which: CtZone): CtAction {
  return { kind: 'ct', zone: ctZoneOf(router.zone, which), commit: false, nat: 'known' }
}
