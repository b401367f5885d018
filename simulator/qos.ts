/** DSCP marking and rate limits at ingress. A port's policy takes precedence over that of its bridge. */

import type { Action } from '../packet/action.ts'
import { etherTypeIpv4 } from '../packet/extract.ts'
import { etherType } from '../packet/key-fields.ts'
import type { QosPolicy } from '../topology/model.ts'
import type { VirtualBridgePort, VirtualPort } from './device/device.ts'
import type { Simulation } from './walk/simulation.ts'

/** Returns the QoS policy for traffic that enters through a port. */
export function policyOf(port: VirtualPort): QosPolicy | undefined {
  return port.kind === 'bridge' ? (port.qos ?? port.bridge.qos) : port.qos
}

/** Sets the DSCP of an IPv4 packet that has passed the port's chain. */
export function markIn(sim: Simulation, port: VirtualBridgePort): void {
  const dscp = policyOf(port)?.dscp
  if (dscp === undefined) return
  sim.seeEthType()
  if (etherType(sim.work) !== etherTypeIpv4) return
  sim.steps?.push({ code: 'dscp', port: port.id, dscp })
  sim.rewriteDscp(dscp)
}

/** Applies the rate limit of the ingress port. */
export function meterIn(sim: Simulation, meter: Action): void {
  sim.steps?.push({ code: 'meter' })
  sim.passMeter(meter)
}
