/**
 * Where chains run on a packet's way. Each sees the packet as changed so far:
 *
 *   port's inbound ─▶ device's inbound ─▶ device decides ─▶ device's outbound ─▶ port's outbound
 *
 * Frames with a VLAN tag pass them as others do. A bridge filters all frames, a router IP, but for
 * what finds neighbours.
 */

import { vlanId } from '../packet/key-fields.ts'
import { type ChainVerdict, runChain } from './chain/chain.ts'
import { rememberPassed } from './chain/nat-fragment.ts'
import type { Filtered, VirtualBridge, VirtualChain, VirtualPort } from './device/device.ts'
import { mirrorAt } from './mirror.ts'
import { ownerOfAddress, sourceOf } from './owner.ts'
import { isInDatapath } from './recirculate.ts'
import { mayRefuse } from './reject.ts'
import type { Zone } from './state/zones.ts'
import { isTracked, judgeTracked, type PortSide } from './tracked.ts'
import { passUplink } from './uplink.ts'
import { isVlanAware } from './vlan.ts'
import type { Simulation } from './walk/simulation.ts'

/** A port's inbound chain. False when the packet ends there, here and below. */
export function passIn(sim: Simulation, port: VirtualPort, chain: VirtualChain): boolean {
  sim.context.frame.isChanged = false
  if (isInDatapath(sim, port.zone)) return passUplink(sim, port, 'in')
  return passPort(sim, port, chain, 'workload')
}

/** A port's outbound chain. */
export function passOut(sim: Simulation, port: VirtualPort, chain: VirtualChain): boolean {
  if (isInDatapath(sim, port.zone)) return passUplink(sim, port, 'out')
  return passPort(sim, port, chain, 'peer')
}

function passPort(
  sim: Simulation,
  port: VirtualPort,
  chain: VirtualChain,
  sender: PortSide,
): boolean {
  if (isTracked(port)) {
    sim.context.begin(port.zone, sim.work)
    sim.context.isHidden = false
    return conclude(sim, chain, judgeTracked(sim, port, chain, sender))
  }
  const zone = port.kind === 'bridge' ? vlanZone(sim, port.zone, port.bridge) : port.zone
  sim.context.begin(zone, sim.work)
  if (!run(sim, chain)) return false
  if (sender === 'peer' && opensAsWorkload(sim, port)) {
    sim.drop('source-is-receiver')
    return false
  }
  return sim.context.end(sim)
}

/** Flow state does not record a side. An entry with the workload's own source would admit "replies" to it. */
function opensAsWorkload(sim: Simulation, port: VirtualPort): boolean {
  if (port.kind !== 'bridge' || !port.hasStations || !sim.context.isRemembering) return false
  return ownerOfAddress(sim, port.bridge, sourceOf(sim)) === port
}

/** The zone of the frame's VLAN, where the bridge tells VLANs apart. */
export function vlanZone(sim: Simulation, zone: Zone, bridge: VirtualBridge): Zone {
  if (!isVlanAware(bridge)) return zone
  sim.seeVlan()
  return zone.zones.inVlan(zone, vlanId(sim.work))
}

/** A device's inbound chain; `zone` is where it tells connections apart. */
export function enterDevice(sim: Simulation, device: Filtered, zone = device.zone): boolean {
  if (device.mirrors !== undefined) mirrorAt(sim, device, 'preIn')
  if (device.inbound !== undefined || device.outbound !== undefined) {
    sim.context.begin(zone, sim.work)
    if (device.inbound !== undefined && !run(sim, device.inbound)) return false
  }
  if (device.mirrors !== undefined) mirrorAt(sim, device, 'postIn')
  return true
}

/** A device's outbound chain; `egress` undefined when copies leave by several ports. */
export function leaveDevice(
  sim: Simulation,
  device: Filtered,
  egress: VirtualPort | undefined,
): boolean {
  sim.context.frame.outPort = egress
  if (device.mirrors !== undefined) mirrorAt(sim, device, 'preOut')
  if (device.inbound !== undefined || device.outbound !== undefined) {
    if (device.outbound !== undefined && !run(sim, device.outbound)) return false
    if (!sim.context.end(sim)) return false
  }
  if (device.mirrors !== undefined) mirrorAt(sim, device, 'postOut')
  return true
}

function run(sim: Simulation, chain: VirtualChain): boolean {
  // The conditions of mirrors and trace requests must not affect the packet.
  sim.context.isHidden = false
  return conclude(sim, chain, runChain(sim, chain))
}

function conclude(sim: Simulation, chain: VirtualChain, verdict: ChainVerdict): boolean {
  switch (verdict) {
    case 'accept':
      if (!isClear(sim)) return false
      rememberPassed(sim, chain)
      return true
    case 'redirect':
      // It has passed the chain, and its connection is remembered; the walk goes on elsewhere.
      if (!isClear(sim) || !sim.context.end(sim)) sim.redirection.port = undefined
      return false
    case 'drop':
      return false
    case 'reject':
      refuse(sim)
      return false
  }
}

/** Whether every field that the rules match was readable. */
function isClear(sim: Simulation): boolean {
  if (!sim.context.isHidden) return true
  sim.drop('hidden-fields')
  return false
}

/** Drops the packet and tells its sender, where that makes sense. */
function refuse(sim: Simulation): void {
  const { inPort } = sim.context.frame
  if (inPort === undefined || !mayRefuse(sim)) sim.drop('rule-reject')
  else sim.refuse(inPort, 'rule-reject')
}
