/** Lookup of the port to which the topology has assigned an address. Learned addresses have no owner. */

import { macHigh, macLow } from '../../packet/address.ts'
import { addressAt, commonBits, isLinkLocal6, type Words6 } from '../../packet/address6.ts'
import { etherTypeIpv6 } from '../../packet/extract.ts'
import { etherType, ipDst, ipDstWord, ipSrc, ipSrcWord } from '../../packet/key-fields.ts'
import {
  placeTag,
  type VirtualBridge,
  type VirtualBridgePort,
  type VirtualRouter,
  type VirtualRouterPort,
} from '../device/device.ts'
import { type AnyAddress, addressTag, linksTag, macTag } from '../table/tag.ts'
import type { Simulation } from '../walk/simulation.ts'

/** Returns the owner of a MAC address on a bridge. */
export function ownerOfMac(
  sim: Simulation,
  bridge: VirtualBridge,
  mac: number,
): VirtualBridgePort | undefined {
  const entry = bridge.macs.find(macHigh(mac), macLow(mac))
  sim.tag(entry === undefined ? macTag(bridge.id, mac, 0) : placeTag(entry))
  return entry?.learned === false ? entry.port : undefined
}

/** Returns the owner of an IP address on a bridge. A link-local address belongs to the MAC address in it. */
export function ownerOfAddress(
  sim: Simulation,
  bridge: VirtualBridge,
  address: AnyAddress,
): VirtualBridgePort | undefined {
  const isIpv4 = typeof address === 'number'
  const entry = isIpv4 ? bridge.addresses.get(address | 0) : bridge.addresses6.get(address)
  sim.tag(entry?.tag ?? addressTag(bridge.id, address))
  if (entry !== undefined && 'learned' in entry && entry.learned) return undefined
  const mac = entry?.mac ?? (isIpv4 ? undefined : macInLinkLocal(address))
  return mac === undefined ? undefined : ownerOfMac(sim, bridge, mac)
}

/** Returns the owner of the destination address on a bridge. */
export function ownerOfDestination(
  sim: Simulation,
  bridge: VirtualBridge,
): VirtualBridgePort | undefined {
  const isIpv6 = etherType(sim.work) === etherTypeIpv6
  sim.seeIpDst(isIpv6 ? 128 : 32)
  return ownerOfAddress(sim, bridge, isIpv6 ? addressAt(sim.work, ipDstWord) : ipDst(sim.work))
}

/** Extracts the MAC address from the modified EUI-64 format (RFC 4291 appendix A). */
function macInLinkLocal([first, second, high, low]: Words6): number | undefined {
  if (!isLinkLocal6(first) || second !== 0 || (high & 0xff) !== 0xff || low >>> 24 !== 0xfe)
    return undefined
  return ((high >>> 8) ^ 0x02_0000) * 0x100_0000 + (low & 0xff_ffff)
}

/** Returns the source IP address. The caller adds it to the mask. */
export function sourceOf({ work }: Simulation): AnyAddress {
  return etherType(work) === etherTypeIpv6 ? addressAt(work, ipSrcWord) : ipSrc(work)
}

/** Returns the owner of the source address on any bridge of a router. */
export function ownerOfSource(
  sim: Simulation,
  router: VirtualRouter,
): VirtualBridgePort | undefined {
  sim.tag(linksTag(router.id))
  for (const link of router.ports) {
    if (link.peer?.kind !== 'bridge' || !isFromLink(sim, link)) continue
    sim.seeIpSrc(etherType(sim.work) === etherTypeIpv6 ? 128 : 32)
    const port = ownerOfAddress(sim, link.peer.bridge, sourceOf(sim))
    if (port !== undefined) return port
  }
  return undefined
}

/** Returns whether the source is in a subnet of the port. The mask stays short, so remote clients share flows. */
function isFromLink(sim: Simulation, link: VirtualRouterPort): boolean {
  const { work } = sim
  const isWithin = (common: number, prefixLength: number): boolean => {
    // The length is rounded to bytes, because each distinct length costs the datapath another mask.
    sim.seeIpSrc(8 * Math.ceil(Math.min(common + 1, prefixLength) / 8))
    return common >= prefixLength
  }
  if (etherType(work) === etherTypeIpv6)
    return (link.ipv6?.addresses ?? []).some(({ words, prefixLength }) =>
      isWithin(commonBits(work, ipSrcWord, words), prefixLength),
    )
  return link.addresses.some(({ address, prefixLength }) =>
    isWithin(Math.clz32(address ^ ipSrc(work)), prefixLength),
  )
}
