/**
 * Which container or machine has sent a packet. What it begins counts against its own limit, or its flood
 * would shut others out of the port that tracks the connections.
 *
 * One of this host is known by the port that the packet came in by. A tunnel tells only the host: there the
 * source says who it is, the MAC address on the same bridge, or the IP address behind that bridge's router.
 */

import { ethSrc } from '../packet/key-fields.ts'
import type { VirtualBridge, VirtualBridgePort, VirtualPort } from './device/device.ts'
import { ownerOfMac, ownerOfSource } from './owner.ts'
import { sendersTag } from './table/tag.ts'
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
  const port = ownerOfMac(sim, bridge, ethSrc(sim.work))
  return port?.peer?.kind === 'router' ? ownerOfSource(sim, port.peer.router) : port
}
