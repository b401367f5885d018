/**
 * Copies of packets as they are at some point of their way, before or after a filter.
 *
 *   preIn ▷ inbound chain ▷ postIn ▷ … ▷ preOut ▷ outbound chain ▷ postOut
 *
 * A copy leaves by the mirror's port. Where that is linked to a bridge, the copy goes to all other
 * ports of it: nothing is learned from copies, nobody answers them, no chain and no mirror takes
 * them, and they end at routers. So mirrors do not change what happens to the packet itself.
 */

import { vlanTci } from '../packet/key-fields.ts'
import { meets } from './chain/condition.ts'
import type {
  Filtered,
  Point,
  VirtualBridgePort,
  VirtualMirror,
  VirtualPort,
} from './device/device.ts'
import { errands, withErrand } from './device/tunnel-key.ts'
import { ref } from './explain/step.ts'
import { enterVlan, isReached, leaveVlan, vlanScope } from './vlan.ts'
import { limits as simulationLimits } from './walk/frame.ts'
import type { Simulation } from './walk/simulation.ts'

export const limits = {
  /** Ports that all copies of one packet may leave by; where bridges form a loop it ends there. */
  copies: 256,
} as const

/** Sends the copies that mirrors want of the packet as it is now. */
export function mirrorAt(sim: Simulation, device: Filtered, point: Point): void {
  const mirrors = device.mirrors?.[point]
  if (mirrors === undefined) return
  // Conditions on address groups look them up in a zone.
  sim.context.zone ??= device.zone
  for (const one of mirrors)
    if (isWanted(sim, one)) {
      sim.steps?.push({ code: 'mirror', mirror: ref(one.mirror) })
      copyOut(sim, one.to, 0)
    }
}

function isWanted(sim: Simulation, { conditions }: VirtualMirror): boolean {
  if (conditions.length === 0) return true
  for (const condition of conditions) if (meets(sim, condition)) return true
  return false
}

/** A copy leaves by a port. Of the packet only the tag may change on the way: it is put back. */
function copyOut(sim: Simulation, port: VirtualPort, depth: number): void {
  sim.tag(port.tag)
  if (!port.adminUp || sim.copies >= limits.copies) return
  sim.copies++
  const tag = vlanTci(sim.work)
  if (port.kind === 'bridge') leaveVlan(sim, port)
  if (port.output !== undefined) {
    sim.steps?.push({ code: 'mirror-output', port: port.id, vport: port.vport })
    sim.outputCopy(port.output)
  } else if (port.remote?.way !== undefined && port.remote.tunnel !== undefined) {
    sim.outputCopy(withErrand(port.remote.tunnel, errands.copy))
    sim.outputCopy(port.remote.way.output)
  } else if (port.vtep !== undefined) {
    sim.outputCopy(port.vtep.tunnel)
    sim.outputCopy(port.vtep.output)
  } else if (port.peer?.kind === 'bridge') copyIn(sim, port.peer, depth + 1)
  if (vlanTci(sim.work) !== tag) sim.setVlan(tag)
}

/**
 * A copy comes to a bridge, over a link: its port there shares the tag of the one that it left by.
 */
function copyIn(sim: Simulation, ingress: VirtualBridgePort, depth: number): void {
  const { bridge } = ingress
  sim.tag(bridge.floodTag)
  if (depth > simulationLimits.devices || !ingress.adminUp || !bridge.adminUp) return
  const { reason, accessVlan } = sim
  const isTaken = enterVlan(sim, ingress)
  sim.reason = reason
  sim.accessVlan = accessVlan
  if (!isTaken) return
  const scope = vlanScope(sim, bridge)
  for (const port of bridge.ports)
    if (port !== ingress && isReached(port, scope)) copyOut(sim, port, depth)
}
