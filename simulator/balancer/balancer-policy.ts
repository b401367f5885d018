/**
 * Ingress lists behind a load balancer. Hairpin SNAT hides a client on one of the member's networks, so the router
 * evaluates the member's list before it translates the source:
 *
 *   client ─▶ VIP ─▶ member chosen ▸ member's ingress list ▸ SNAT ▸ source MAC `admittedMac` ─▶ member's port
 *
 * The MAC address carries the decision to the member's port, where the list accepts it.
 */
import { macHigh, macLow, parseMac } from '../../packet/address.ts'
import { protoTcp, protoUdp } from '../../packet/extract.ts'
import { fragLater } from '../../packet/flow-key.ts'
import { ethSrcHighWord, ethSrcLow, ipFrag, ipProto } from '../../packet/key-fields.ts'
import { admittedMac, isIngressChain } from '../../topology/policy/ids.ts'
import { runChain } from '../chain/chain.ts'
import type { NextHop, VirtualChain, VirtualRouterPort } from '../device/device.ts'
import { ownerOfDestination } from '../port/owner.ts'
import { seeOpening } from '../port/tracked.ts'
import type { Simulation } from '../walk/simulation.ts'

/** The source MAC address of an admitted request. */
export const admittedSource = parseMac(admittedMac) ?? 0
const high = macHigh(admittedSource)
const low = macLow(admittedSource)

/** Returns the ingress list that applies to a balanced request before hairpin SNAT. */
export function findIngressList(
  sim: Simulation,
  port: VirtualRouterPort,
): VirtualChain | undefined {
  if (port.peer?.kind !== 'bridge') return undefined
  const member = ownerOfDestination(sim, port.peer.bridge)
  if (member === undefined) return undefined
  sim.tag(member.tag)
  if (member.outbound === undefined || !isIngressChain(member.outbound.id)) return undefined
  sim.seeProtocol()
  sim.seeLaterFragment()
  const protocol = ipProto(sim.work)
  // ICMP errors and later fragments are accepted as parts of their connection.
  const hasPorts =
    (protocol === protoTcp || protocol === protoUdp) && ipFrag(sim.work) !== fragLater
  return hasPorts ? member.outbound : undefined
}

/** Returns whether a list accepts the request. If not, the packet has been dropped. */
export function admitsClient(
  sim: Simulation,
  port: VirtualRouterPort,
  list: VirtualChain,
): boolean {
  const { context } = sim
  context.comeTo(port.router.zone)
  context.assumed = 'forward'
  const verdict = runChain(sim, list)
  context.assumed = undefined
  if (sim.isObserved) seeOpening(sim)
  return verdict === 'accept'
}

/** Returns a next hop whose source MAC address marks the request as admitted. */
export function asAdmitted(hop: NextHop): NextHop {
  const words = hop.words.slice()
  words.set([high, low], 2)
  return { ...hop, action: { ...hop.action, src: admittedSource }, words }
}

/** Returns whether a frame is marked as admitted. A bridge must not learn that address. */
export function isAdmitted({ work }: Simulation): boolean {
  return ethSrcLow(work) === low && work[ethSrcHighWord] === high
}
