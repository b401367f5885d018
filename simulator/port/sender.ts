/**
 * Identification of the workload that sent a packet. New connections count against the sender's limit.
 * Otherwise a flood would exhaust the limit of the receiving port and lock out other clients.
 *
 * A local sender is identified by the ingress port. A tunnel identifies only the host, so a remote sender is
 * identified by its MAC address on the same bridge, or by its IP address behind that bridge's router.
 */

import { ethSrc } from '../../packet/key-fields.ts'
import type { VirtualBridge, VirtualBridgePort, VirtualPort } from '../device/device.ts'
import { sendersTag } from '../table/tag.ts'
import type { Simulation } from '../walk/simulation.ts'
import { ownerOfMac, ownerOfSource } from './owner.ts'

/**
 * Returns the datapath zone of the sender of a packet that `port` tracks. Returns undefined for the port
 * itself, and for a port that connects a whole network, because one flood would lock that network out of all
 * ports.
 */
export function senderOf(sim: Simulation, port: VirtualPort): number | undefined {
  const first = sim.context.firstPort
  if (first === port || port.kind !== 'bridge') return undefined
  if (first?.kind === 'bridge' && first.output !== undefined)
    return first.hasStaticEntries ? first.zone.tracked : undefined
  if (sim.fromHost === undefined || sim.isFlood) return undefined
  const sender = findSource(sim, port.bridge)
  // A forged source can then use up only the limits of containers on the forger's host.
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
