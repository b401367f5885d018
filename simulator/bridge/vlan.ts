/**
 * VLANs on a bridge. A bridge is VLAN-aware if one of its ports has a VLAN.
 *
 *   tenant bridge ── access port, VLAN 7 ──┐         ┌── trunk ── VLAN switch
 *   tenant bridge ── access port, VLAN 8 ──┴─ bridge ┴── trunk ── VLAN switch
 *
 * A port with a VLAN is an access port: it adds the tag at ingress and removes it at egress. All other ports
 * are trunks and carry every VLAN tagged. Untagged and priority-tagged frames form a separate VLAN on trunks.
 * MAC addresses are learned per VLAN. Spanning tree frames pass only between trunks, so that the switches
 * behind two trunks detect the loop and block one.
 *
 * A bridge that is not VLAN-aware forwards tagged frames unchanged.
 */

import { ethDstHighWord, ethDstLow, vlanId, vlanTci } from '../../packet/key-fields.ts'
import type { VirtualBridge, VirtualBridgePort } from '../device/device.ts'
import { ref } from '../explain/step.ts'
import type { Simulation } from '../walk/simulation.ts'

/** The flood scopes that are not a VLAN id. */
const allPorts = -1
const trunksOnly = -2

/** Returns whether a bridge has an access port. */
export function isVlanAware({ accessPorts }: VirtualBridge): boolean {
  return accessPorts > 0
}

/** Tags a frame that enters through an access port. Returns false if the port drops the frame. */
export function enterVlan(sim: Simulation, { vlan, bridge }: VirtualBridgePort): boolean {
  if (!isVlanAware(bridge)) return true
  sim.seeVlan()
  if (vlan === 0) return true
  const tag = vlanTci(sim.work)
  if ((tag & 0xfff) !== 0) {
    sim.accessVlan = vlan
    sim.drop('tagged-on-access-port')
    return false
  }
  // The priority bits are preserved (802.1Q section 6.9.1).
  sim.setVlan((tag & 0xe000) | 0x1000 | vlan)
  sim.steps?.push({ code: 'vlan', bridge: ref(bridge), vlan })
  return true
}

/** Removes the tag from a frame that leaves through an access port. */
export function leaveVlan(sim: Simulation, { vlan }: VirtualBridgePort): void {
  if (vlan === 0) return
  // A mirrored copy arrives here before any bridge has matched the tag.
  sim.seeVlan()
  if (vlanTci(sim.work) !== 0) sim.setVlan(0)
}

/** Returns the frame's VLAN, or 0 if the frame is untagged or the bridge is not VLAN-aware. */
export function vlanOf({ work }: Simulation, bridge: VirtualBridge): number {
  return isVlanAware(bridge) ? vlanId(work) : 0
}

/** Returns whether the destination is a reserved address that bridges do not forward (802.1Q section 8.6.3). */
export function isLinkLocal({ work }: Simulation): boolean {
  return work[ethDstHighWord] === 0x0180 && (ethDstLow(work) & 0xffff_fff0) >>> 0 === 0xc200_0000
}

/** Returns whether a link-local frame is a spanning tree frame that passes between trunks. */
export function isCarried(sim: Simulation, { vlan, bridge }: VirtualBridgePort): boolean {
  return isVlanAware(bridge) && vlan === 0 && isSpanningTree(sim)
}

/** Returns the scope of a flood, for `isReached`. */
export function floodScope(sim: Simulation, bridge: VirtualBridge): number {
  return isVlanAware(bridge) && isSpanningTree(sim) ? trunksOnly : vlanScope(sim, bridge)
}

/** Returns the scope of all ports that carry the frame's VLAN, regardless of the frame's type. */
export function vlanScope({ work }: Simulation, bridge: VirtualBridge): number {
  return isVlanAware(bridge) ? vlanId(work) : allPorts
}

/** Returns whether a port is in the scope of a flood. */
export function isReached({ vlan }: VirtualBridgePort, scope: number): boolean {
  return vlan === 0 || vlan === scope || scope === allPorts
}

function isSpanningTree({ work }: Simulation): boolean {
  return work[ethDstHighWord] === 0x0180 && ethDstLow(work) === 0xc200_0000
}
