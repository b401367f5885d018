/**
 * The points at which chains are applied. Each chain sees the packet with all earlier rewrites:
 *
 *  port's inbound ─▶ device's inbound ─▶ device decides ─▶ device's outbound ─▶ port's outbound
 *
 * Chains also apply to VLAN-tagged frames. A bridge filters all frames. A router filters IP packets, except
 * for neighbor discovery.
 */

import { vlanId } from '../../packet/key-fields.ts'
import { isVlanAware } from '../bridge/vlan.ts'
import { type ChainVerdict, runChain } from '../chain/chain.ts'
import { rememberPassed } from '../chain/nat-fragment.ts'
import type { Filtered, VirtualBridge, VirtualChain, VirtualPort } from '../device/device.ts'
import { isInDatapath } from '../recirculate.ts'
import { passUplink } from '../router/uplink.ts'
import type { Zone } from '../state/zones.ts'
import type { Simulation } from '../walk/simulation.ts'
import { mirrorAt } from './mirror.ts'
import { ownerOfAddress, sourceOf } from './owner.ts'
import { getsErrors, mayReject } from './reject.ts'
import { followServer } from './tls-server.ts'
import { isTracked, judgeTracked, type PortSide } from './tracked.ts'

/** Applies a port's inbound chain. Like the other filter functions, returns false if the packet stops there. */
export function passIn(sim: Simulation, port: VirtualPort, chain: VirtualChain): boolean {
  sim.context.frame.isChanged = false
  if (isInDatapath(sim, port.zone)) return passUplink(sim, port, 'in')
  return passPort(sim, port, chain, 'workload')
}

/** Applies a port's outbound chain. */
export function passOut(sim: Simulation, port: VirtualPort, chain: VirtualChain): boolean {
  if (isInDatapath(sim, port.zone)) return passUplink(sim, port, 'out')
  if (port.kind === 'bridge' && port.tls !== undefined) followServer(sim, port, port.tls)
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
  if (port.kind !== 'bridge' || !port.hasStaticEntries || !sim.context.isRemembering) return false
  return ownerOfAddress(sim, port.bridge, sourceOf(sim)) === port
}

/** Returns the zone of the frame's VLAN if the bridge is VLAN-aware, and `zone` otherwise. */
export function vlanZone(sim: Simulation, zone: Zone, bridge: VirtualBridge): Zone {
  if (!isVlanAware(bridge)) return zone
  sim.seeVlan()
  return zone.zones.inVlan(zone, vlanId(sim.work))
}

/** Applies a device's inbound chain. Connections are tracked in `zone`. */
export function enterDevice(sim: Simulation, device: Filtered, zone = device.zone): boolean {
  if (device.mirrors !== undefined) mirrorAt(sim, device, 'preIn')
  if (device.inbound !== undefined || device.outbound !== undefined) {
    sim.context.begin(zone, sim.work)
    if (device.inbound !== undefined && !run(sim, device.inbound)) return false
  }
  if (device.mirrors !== undefined) mirrorAt(sim, device, 'postIn')
  return true
}

/** Applies a device's outbound chain. `egress` is undefined for a flood. */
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
      // The packet has passed the chain and its connection is tracked. The simulation continues at the
      // target.
      if (!isClear(sim) || !sim.context.end(sim)) sim.redirection.port = undefined
      return false
    case 'drop':
      return false
    case 'reject':
      reject(sim)
      return false
  }
}

/** Drops the packet if it hides a field that the rules match. Returns whether all such fields were readable. */
function isClear(sim: Simulation): boolean {
  if (!sim.context.isHidden) return true
  sim.drop('hidden-fields')
  return false
}

/** Drops the packet and, where allowed, returns an error to its sender. */
function reject(sim: Simulation): void {
  const { inPort } = sim.context.frame
  if (inPort === undefined || !mayReject(sim) || !getsErrors(sim, inPort)) sim.drop('rule-reject')
  else sim.reject(inPort, 'rule-reject')
}
