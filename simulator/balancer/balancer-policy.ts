/**
 * Ingress lists behind a load balancer. Hairpin SNAT hides a client on the member's own network, so the router
 * evaluates the member's list before it translates the source:
 *
 *   client ─▶ VIP ─▶ member chosen ▸ member's ingress list ▸ SNAT ▸ source MAC `admittedMac` ─▶ member's port
 *
 * The MAC address carries the decision to the member's host, where the list accepts it.
 */
import { macHigh, macLow, parseMac } from '../../packet/address.ts'
import { addressAt } from '../../packet/address6.ts'
import { etherTypeIpv6, protoTcp, protoUdp } from '../../packet/extract.ts'
import {
  etherType,
  ethSrcHighWord,
  ethSrcLow,
  ipDst,
  ipDstWord,
  ipProto,
} from '../../packet/key-fields.ts'
import { admittedMac, isIngressChain } from '../../topology/policy/ids.ts'
import { runChain } from '../chain/chain.ts'
import type { NextHop, VirtualChain, VirtualRouterPort } from '../device/device.ts'
import { ownerOfAddress } from '../port/owner.ts'
import type { Simulation } from '../walk/simulation.ts'

const mac = parseMac(admittedMac) ?? 0
const high = macHigh(mac)
const low = macLow(mac)

/** Returns the ingress list that applies to a balanced request that leaves through its ingress port. */
export function findHairpinList(
  sim: Simulation,
  port: VirtualRouterPort,
): VirtualChain | undefined {
  const kind = sim.context.frame.balance?.kind
  if (kind === undefined || kind === 'back' || kind === 'done') return undefined
  const protocol = ipProto(sim.work)
  // An ICMP error is accepted as a part of its connection.
  if (port.peer?.kind !== 'bridge' || (protocol !== protoTcp && protocol !== protoUdp))
    return undefined
  const isIpv6 = etherType(sim.work) === etherTypeIpv6
  sim.seeIpDst(isIpv6 ? 128 : 32)
  const address = isIpv6 ? addressAt(sim.work, ipDstWord) : ipDst(sim.work)
  const member = ownerOfAddress(sim, port.peer.bridge, address)
  if (member === undefined) return undefined
  sim.tag(member.tag)
  return member.outbound && isIngressChain(member.outbound.id) ? member.outbound : undefined
}

/** Returns whether a list accepts the request. If not, the packet has been dropped. */
export function admitsClient(
  sim: Simulation,
  port: VirtualRouterPort,
  list: VirtualChain,
): boolean {
  const { context } = sim
  // An earlier pass has evaluated the list.
  if (context.frame.balance?.kind === 'sourced') return true
  context.comeTo(port.router.zone)
  context.assumed = 'forward'
  const verdict = runChain(sim, list)
  context.assumed = undefined
  return verdict === 'accept'
}

/** Returns a next hop whose source MAC address marks the request as admitted. */
export function asAdmitted(hop: NextHop): NextHop {
  const words = hop.words.slice()
  words.set([high, low], 2)
  return { ...hop, action: { ...hop.action, src: mac }, words }
}

/** Returns whether a frame is marked as admitted. A bridge must not learn that address. */
export function isAdmitted({ work }: Simulation): boolean {
  return ethSrcLow(work) === low && work[ethSrcHighWord] === high
}
