/**
 * Direct connections to a pool member. A client may use one source port for the member and for its VIP. The member
 * could not distinguish the two connections, and the balancer would translate the replies of both. So one of them gets
 * another source port, as in netfilter.
 *
 * The datapath tracks direct connections too (member-host.ts), and translates the later connection. In flow
 * state, each direct TCP connection reserves its port. A UDP stream that has kept its port needs no entry, because its
 * next datagram can get another.
 *
 * A connection that is older than the member is tracked from its next ACK, except if `needsSyn` applies. A
 * Swarm task counts as a member from its start, so it has no such connection.
 *
 * Unlike a balanced connection, a direct one passes the router's chains.
 */
import { etherTypeIpv6, protoTcp } from '../../packet/extract.ts'
import { fragLater, fragNone } from '../../packet/flow-key.ts'
import { etherType, ipFrag, ipProto, tpDst } from '../../packet/key-fields.ts'
import { seeDstPortRange } from '../chain/port-range.ts'
import { anyPort, type Server, type VirtualBalancer } from '../device/balancer.ts'
import type { VirtualRouterPort } from '../device/device.ts'
import { keyKinds, zoneOf } from '../state/entry.ts'
import { servedTag } from '../state/served-ports.ts'
import { swapPorts } from '../state/tuple.ts'
import type { Zone } from '../state/zones.ts'
import { mayOpen, mayStartTracking } from '../walk/closed-tuples.ts'
import type { Simulation } from '../walk/simulation.ts'
import { isIcmpError } from '../walk/walk.ts'
import { memberAddressOf } from './addresses.ts'
import { leaveBalanced } from './balancer.ts'

/** Returns whether a packet can belong to a connection to the port of a member. */
export function isForServer(sim: Simulation, balancer: VirtualBalancer): boolean {
  const address = memberAddressOf(sim, balancer, 'dst')
  if (address === undefined) return false
  sim.seeProtocol()
  sim.seeLaterFragment()
  if (ipFrag(sim.work) === fragLater || isIcmpError(sim)) return true
  return isToPort(sim, balancer.portsOf(ipProto(sim.work), address))
}

/** Returns whether only a SYN starts a direct connection. If a member serves all ports, an ACK may be a reply to it. */
export function needsSyn(sim: Simulation, balancer: VirtualBalancer): boolean {
  const address = memberAddressOf(sim, balancer, 'dst')
  const isTcp = ipProto(sim.work) === protoTcp
  return isTcp && address !== undefined && balancer.portsOf(protoTcp, address).includes(anyPort)
}

function isToPort(sim: Simulation, ports: readonly number[]): boolean {
  if (ports.includes(anyPort)) return true
  for (const port of ports) seeDstPortRange(sim, port, port)
  return ports.includes(tpDst(sim.work))
}

/** Keeps a routed request apart from the balanced connections in flow state. Returns false if it is dropped. */
export function passDirect(
  sim: Simulation,
  balancer: VirtualBalancer,
  ingress: VirtualRouterPort,
  egress: VirtualRouterPort,
): boolean {
  // Hairpin SNAT already separates the balanced connections of a client on the member's network.
  if (ingress === egress) return true
  const address = memberAddressOf(sim, balancer, 'dst')
  if (address === undefined) return true
  sim.seeProtocol()
  const ports = balancer.portsOf(ipProto(sim.work), address)
  if (ports.length === 0) return true
  sim.seeFragment()
  if (ipFrag(sim.work) !== fragNone || !isToPort(sim, ports)) return true
  return passInFlowState(sim, balancer, address, ingress.router.zone)
}

function passInFlowState(
  sim: Simulation,
  balancer: VirtualBalancer,
  address: number,
  zone: Zone,
): boolean {
  const { context } = sim
  const member = { address, port: tpDst(sim.work) }
  if (ipProto(sim.work) !== protoTcp && !isServed(sim, member, zone)) return true
  context.comeTo(zone)
  context.seeTuple(sim, sim.work, true)
  const { src, dst, ports } = context
  const key = context.watch(sim, keyKinds.balance, src, dst, ports)
  if (key !== undefined) {
    context.use(sim, key, 'plain')
    return leaveBalanced(sim, { kind: 'known', entry: key.entry, found: 'plain' })
  }
  const holder = context.watch(sim, keyKinds.reverseBalance, dst, src, swapPorts(ports))
  const reservesPort = context.protocol === protoTcp && !zone.state.isFull
  if (holder === undefined && !reservesPort) return true
  const isFirst = needsSyn(sim, balancer) ? mayOpen(sim) : mayStartTracking(sim)
  return !isFirst || leaveBalanced(sim, { kind: 'new', member, stale: undefined })
}

/** Until a member's port has a balanced UDP stream, one flow serves all direct ones. */
function isServed(sim: Simulation, { address, port }: Server, zone: Zone): boolean {
  const isIpv6 = etherType(sim.work) === etherTypeIpv6
  const served = servedTag(zoneOf(zone.number, isIpv6), address, port)
  sim.seeTpDst()
  sim.tag(served)
  return zone.state.served.has(served)
}
