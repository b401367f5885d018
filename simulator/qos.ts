/** Marks and limits on what enters by a port. A port's own policy counts, else its bridge's. */

import type { Action } from '../packet/action.ts'
import { etherTypeIpv4 } from '../packet/extract.ts'
import { etherType } from '../packet/key-fields.ts'
import type { QosPolicy } from '../topology/model.ts'
import type { VirtualBridgePort, VirtualPort } from './device/device.ts'
import type { Simulation } from './walk/simulation.ts'

/** The policy of what enters by a port. */
export function policyOf(port: VirtualPort): QosPolicy | undefined {
  return port.kind === 'bridge' ? (port.qos ?? port.bridge.qos) : port.qos
}

/** Marks an IPv4 packet that has passed the port's chain. */
export function markIn(sim: Simulation, port: VirtualBridgePort): void {
  const dscp = policyOf(port)?.dscp
  if (dscp === undefined) return
  sim.seeEthType()
  if (etherType(sim.work) !== etherTypeIpv4) return
  sim.steps?.push({ code: 'dscp', port: port.id, dscp })
  sim.rewriteDscp(dscp)
}

/** Limits what comes in from an interface. */
export function meterIn(sim: Simulation, meter: Action): void {
  sim.steps?.push({ code: 'meter' })
  sim.passMeter(meter)
}
