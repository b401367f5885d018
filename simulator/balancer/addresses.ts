/** Recognition of the addresses of VIPs and members in a packet of either family. */
import { addressAt } from '../../packet/address6.ts'
import { etherTypeIpv4, etherTypeIpv6 } from '../../packet/extract.ts'
import { type FlowKey, word } from '../../packet/flow-key.ts'
import { etherType, ipDstWord, ipSrcWord } from '../../packet/key-fields.ts'
import type { VirtualBalancer } from '../device/balancer.ts'
import type { VirtualRouter } from '../device/device.ts'
import { numberAt } from '../state/tuple.ts'
import { type AnyAddress, listeningTag, servingTag } from '../table/tag.ts'
import type { Simulation } from '../walk/simulation.ts'

type Side = 'src' | 'dst'

/** Returns a router's balancer for the family of a packet. */
export function balancerFor(router: VirtualRouter, key: FlowKey): VirtualBalancer | undefined {
  if (etherType(key) === etherTypeIpv6) return router.balancer6
  return etherType(key) === etherTypeIpv4 ? router.balancer : undefined
}

/** Returns the balancers of both families. */
export function balancersOf({ balancer, balancer6 }: VirtualRouter): readonly VirtualBalancer[] {
  return [balancer, balancer6].filter((family) => family !== undefined)
}

/** Returns whether an address of either family belongs to a VIP of the router. */
export function isVipOf(
  sim: Simulation,
  { balancer, balancer6 }: VirtualRouter,
  address: AnyAddress,
): boolean {
  if (typeof address !== 'number') return balancer6?.ipv6?.listening.has(address) === true
  if (balancer !== undefined) sim.tag(listeningTag(balancer.tag, address, 32))
  return balancer?.listens(address) === true
}

/** Returns an address of the packet if it belongs to a VIP. */
export function vipAddressOf(
  sim: Simulation,
  balancer: VirtualBalancer,
  side: Side = 'dst',
): number | undefined {
  if (balancer.ipv6 === undefined) {
    const address = word(sim.work, side === 'src' ? ipSrcWord : ipDstWord)
    const bits = sim.guard?.[side] === undefined ? balancer.listening.bitsFor(address) : 0
    sim.tag(listeningTag(balancer.tag, address, bits))
  }
  return addressAmong(sim, balancer, 'listening', side)
}

/** Returns an address of the packet if it belongs to a member. */
export function memberAddressOf(
  sim: Simulation,
  balancer: VirtualBalancer,
  side: Side,
): number | undefined {
  const member = addressAmong(sim, balancer, 'serving', side)
  const { tag, ipv6, serving } = balancer
  const at = side === 'src' ? ipSrcWord : ipDstWord
  // The flow depends on the members within its prefix. A guard stands for all addresses but theirs.
  const isOpen = member === undefined && sim.guard?.[side] !== undefined
  if (ipv6 === undefined) {
    const address = word(sim.work, at)
    sim.tag(servingTag(tag, address, isOpen ? 0 : serving.bitsFor(address)))
  } else {
    const address = addressAt(sim.work, at)
    sim.tag(servingTag(tag, address, isOpen ? 0 : ipv6.serving.bitsFor(address)))
  }
  return member
}

function addressAmong(
  sim: Simulation,
  balancer: VirtualBalancer,
  set: 'listening' | 'serving',
  side: Side,
): number | undefined {
  const { ipv6 } = balancer
  const at = side === 'src' ? ipSrcWord : ipDstWord
  if (ipv6 !== undefined)
    return sim.isIpv6Among(at, ipv6[set]) ? numberAt(ipv6.book, sim.work, at) : undefined
  if (side === 'src') sim.seeIpSrcAmong(balancer[set])
  else sim.seeIpDstAmong(balancer[set])
  const address = word(sim.work, at)
  const isAmong = set === 'listening' ? balancer.listens(address) : balancer.serves(address)
  return isAmong ? address : undefined
}
