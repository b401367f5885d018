/**
 * Port mirroring: copies of a packet before or after a chain.
 *
 *   preIn ▷ inbound chain ▷ postIn ▷ … ▷ preOut ▷ outbound chain ▷ postOut
 *
 * A copy leaves through the mirror's destination port. If that port is linked to a bridge, the copy is
 * flooded there. Copies cause no learning and no replies, bypass chains and mirrors, and stop at routers.
 * Mirrors therefore never affect the original packet.
 */

import { vlanTci } from '../../packet/key-fields.ts'
import { enterVlan, isReached, leaveVlan, vlanScope } from '../bridge/vlan.ts'
import { matchesCondition } from '../chain/condition.ts'
import type {
  Filtered,
  Point,
  VirtualBridgePort,
  VirtualMirror,
  VirtualPort,
} from '../device/device.ts'
import { errands, withErrand } from '../device/tunnel-key.ts'
import { ref } from '../explain/step.ts'
import { limits as simulationLimits } from '../walk/frame.ts'
import type { Simulation } from '../walk/simulation.ts'

/** The limits of mirroring. */
export const limits = {
  /** The number of ports that the copies of one packet may cross. It ends loops between bridges. */
  copies: 256,
} as const

/** Sends a copy of the current packet to each matching mirror at `point`. */
export function mirrorAt(sim: Simulation, device: Filtered, point: Point): void {
  const mirrors = device.mirrors?.[point]
  if (mirrors === undefined) return
  // Conditions on address groups need a zone for their lookup.
  sim.context.zone ??= device.zone
  for (const mirror of mirrors)
    if (isWanted(sim, mirror)) {
      sim.steps?.push({ code: 'mirror', mirror: ref(mirror.mirror) })
      copyOut(sim, mirror.to, 0)
    }
}

function isWanted(sim: Simulation, { conditions }: VirtualMirror): boolean {
  if (conditions.length === 0) return true
  for (const condition of conditions) if (matchesCondition(sim, condition)) return true
  return false
}

/** Sends a copy through a port. Only the VLAN tag can change, and it is restored afterwards. */
function copyOut(sim: Simulation, port: VirtualPort, depth: number): void {
  sim.tag(port.tag)
  if (!port.adminUp || sim.copies >= limits.copies) return
  sim.copies++
  const tag = vlanTci(sim.work)
  if (port.kind === 'bridge') leaveVlan(sim, port)
  if (port.output !== undefined) {
    sim.steps?.push({ code: 'mirror-output', port: port.id, vport: port.vport })
    sim.outputCopy(port.output)
  } else if (port.remote?.path !== undefined && port.remote.tunnel !== undefined) {
    sim.outputCopy(withErrand(port.remote.tunnel, errands.copy))
    sim.outputCopy(port.remote.path.output)
  } else if (port.vtep !== undefined) {
    sim.outputCopy(port.vtep.tunnel)
    sim.outputCopy(port.vtep.output)
  } else if (port.peer?.kind === 'bridge') copyIn(sim, port.peer, depth + 1)
  if (vlanTci(sim.work) !== tag) sim.setVlan(tag)
}

/** Floods a copy that enters a bridge over a link. Linked ports share a tag, so `ingress` is already tagged. */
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
