/**
 * Which container or machine has sent a packet. What it begins counts against its own limit, or its flood
 * would shut others out of the port that tracks the connections.
 *
 * One of this host is known by the port that the packet came in by. A tunnel tells only the host: there the
 * source says who it is, the MAC address on the same bridge, or the IP address behind that bridge's router.
 */
import { joinMac, macHigh, macLow } from '../packet/address.ts'
import { addressAt, commonBits } from '../packet/address6.ts'
import { etherTypeIpv6 } from '../packet/extract.ts'
import { word } from '../packet/flow-key.ts'
import {
  placeTag,
  type VirtualBridge,
  type VirtualBridgePort,
  type VirtualPort,
  type VirtualRouter,
  type VirtualRouterPort,
} from './device/device.ts'
import { addressTag, linksTag, macTag, sendersTag } from './table/tag.ts'
import type { Simulation } from './walk/simulation.ts'

/**
 * The datapath's number of the sender of an IP packet that `port` tracks. Undefined for the port itself, and
 * for a port that leads to a whole network: a flood from there would shut that network out of all ports.
 */
export function senderOf(sim: Simulation, port: VirtualPort): number | undefined {
  const first = sim.context.firstPort
  if (first === port || port.kind !== 'bridge') return undefined
  if (first?.kind === 'bridge' && first.output !== undefined)
    return first.hasStations ? first.zone.tracked : undefined
  if (sim.fromHost === undefined || sim.isFlood) return undefined
  const sender = findSource(sim, port.bridge)
  // Who forges a source takes nothing from containers of other hosts than its own.
  if (sender?.remote?.host !== sim.fromHost) return undefined
  if (sim.admits?.(sender.zone) !== false) return sender.zone.tracked
  sim.tag(sendersTag)
  return undefined
}

function findSource(sim: Simulation, bridge: VirtualBridge): VirtualBridgePort | undefined {
  sim.seeEthSrc()
  const port = stationOf(sim, bridge, joinMac(word(sim.work, 5), word(sim.work, 6)))
  return port?.peer?.kind === 'router' ? findRouted(sim, port.peer.router) : port
}

function findRouted(sim: Simulation, router: VirtualRouter): VirtualBridgePort | undefined {
  sim.tag(linksTag(router.id))
  for (const link of router.ports) {
    if (link.peer?.kind !== 'bridge' || !isFromLink(sim, link)) continue
    const { bridge } = link.peer
    const isIpv6 = sim.work[8] === etherTypeIpv6
    sim.seeIpSrc(isIpv6 ? 128 : 32)
    const address = isIpv6 ? addressAt(sim.work, 10) : word(sim.work, 10)
    const entry =
      typeof address === 'number'
        ? bridge.addresses.get(address | 0)
        : bridge.addresses6.get(address)
    sim.tag(entry?.tag ?? addressTag(bridge.id, address))
    const port = entry && stationOf(sim, bridge, entry.mac)
    if (port !== undefined) return port
  }
  return undefined
}

/** Whether the source is of one of a port's networks. Clients from elsewhere must not get a flow each. */
function isFromLink(sim: Simulation, link: VirtualRouterPort): boolean {
  const { work } = sim
  const isWithin = (common: number, prefixLength: number): boolean => {
    // Whole bytes: each length is a mask more for the datapath to try.
    sim.seeIpSrc(8 * Math.ceil(Math.min(common + 1, prefixLength) / 8))
    return common >= prefixLength
  }
  if (work[8] === etherTypeIpv6)
    return (link.ipv6?.addresses ?? []).some(({ words, prefixLength }) =>
      isWithin(commonBits(work, 10, words), prefixLength),
    )
  return link.addresses.some(({ address, prefixLength }) =>
    isWithin(Math.clz32(address ^ word(work, 10)), prefixLength),
  )
}

/** The port that the topology has a MAC address behind. */
function stationOf(
  sim: Simulation,
  bridge: VirtualBridge,
  mac: number,
): VirtualBridgePort | undefined {
  const entry = bridge.macs.find(macHigh(mac), macLow(mac))
  sim.tag(entry === undefined ? macTag(bridge.id, mac, 0) : placeTag(entry))
  return entry?.learned === false ? entry.port : undefined
}
