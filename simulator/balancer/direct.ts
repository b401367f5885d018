/**
 * Direct connections to a pool member. A client may use one source port for the member and for its VIP. The member
 * could not distinguish the two connections, and the balancer would translate the replies of both. So one of them gets
 * another source port, as in netfilter.
 *
 * The datapath tracks direct connections in the zone `balance`, and translates the later connection. Flow state
 * has an entry only for a direct connection whose port a balanced one already uses.
 *
 * Unlike a balanced connection, a direct one passes the router's chains.
 */
import { etherTypeIpv6 } from '../../packet/extract.ts'
import { fragNone } from '../../packet/flow-key.ts'
import { etherType, ipDst, ipDstWord, ipFrag, ipProto, tpDst } from '../../packet/key-fields.ts'
import { seeDstPortRange } from '../chain/port-range.ts'
import { anyPort, type VirtualBalancer } from '../device/balancer.ts'
import type { VirtualRouterPort } from '../device/device.ts'
import { keyKinds, zoneOf } from '../state/entry.ts'
import { servedTag } from '../state/served-ports.ts'
import { numberAt, swapPorts } from '../state/tuple.ts'
import { mayOpen } from '../walk/closed-tuples.ts'
import type { Simulation } from '../walk/simulation.ts'
import { leaveBalanced } from './balancer.ts'
import { isClientInDatapath, trackDirect } from './balancer-ct.ts'

/** Keeps a routed request apart from balanced connections. Returns false if it is dropped or recirculated. */
export function passDirect(
  sim: Simulation,
  ingress: VirtualRouterPort,
  egress: VirtualRouterPort,
): boolean {
  const { router } = ingress
  const { frame, generated } = sim.context
  const isIpv6 = etherType(sim.work) === etherTypeIpv6
  const balancer = isIpv6 ? router.balancer6 : router.balancer
  if (balancer?.hasFixedPorts !== true || frame.balance !== undefined || generated) return true
  // Hairpin SNAT already separates the balanced connections of a client on the member's network.
  const member = ingress === egress ? undefined : serverOf(sim, balancer)
  if (member === undefined) return true
  if (isIpv6 || !isClientInDatapath(sim, router, 'src'))
    return passInFlowState(sim, member, ingress, egress)
  // If the client is a member too, the lookup for its replies has already translated the packet.
  return sim.balancedAt?.port === ingress.id || trackDirect(sim, egress)
}

/** Returns the destination address if the packet is for the port of a member. */
function serverOf(sim: Simulation, balancer: VirtualBalancer): number | undefined {
  const { work } = sim
  const { ipv6 } = balancer
  if (ipv6 === undefined) sim.seeIpDstAmong(balancer.serving)
  else if (!sim.isIpv6Among(ipDstWord, ipv6.serving)) return undefined
  const address = ipv6 === undefined ? ipDst(work) : numberAt(ipv6.book, work, ipDstWord)
  if (!balancer.serves(address)) return undefined
  sim.seeProtocol()
  const ports = balancer.portsOf(ipProto(work), address).filter((port) => port !== anyPort)
  if (ports.length === 0) return undefined
  sim.seeFragment()
  if (ipFrag(work) !== fragNone) return undefined
  for (const port of ports) seeDstPortRange(sim, port, port)
  return ports.includes(tpDst(work)) ? address : undefined
}

function passInFlowState(
  sim: Simulation,
  address: number,
  ingress: VirtualRouterPort,
  egress: VirtualRouterPort,
): boolean {
  const { context } = sim
  const { zone } = ingress.router
  const member = { address, port: tpDst(sim.work) }
  const isIpv6 = etherType(sim.work) === etherTypeIpv6
  // Until the member has a balanced connection, one flow serves all direct ones.
  const served = servedTag(zoneOf(zone.number, isIpv6), address, member.port)
  sim.tag(served)
  if (!zone.state.served.has(served)) return true
  context.comeTo(zone)
  context.seeTuple(sim, sim.work, true)
  const { src, dst, ports } = context
  const key = context.watch(sim, keyKinds.balance, src, dst, ports)
  if (key !== undefined) {
    context.use(sim, key, 'plain')
    return leaveBalanced(sim, { kind: 'known', entry: key.entry, found: 'plain' }, ingress, egress)
  }
  const holder = context.watch(sim, keyKinds.reverseBalance, dst, src, swapPorts(ports))
  if (holder === undefined || !mayOpen(sim)) return true
  return leaveBalanced(sim, { kind: 'new', member, stale: undefined }, ingress, egress)
}
