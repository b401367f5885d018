/** DSCP marking and rate limits. A port's policy takes precedence over that of its bridge. */

import type { Action } from '../../packet/action.ts'
import { etherTypeArp, etherTypeIpv4 } from '../../packet/extract.ts'
import { etherType } from '../../packet/key-fields.ts'
import type { QosPolicy } from '../../topology/model.ts'
import type { VirtualBridgePort, VirtualPort } from '../device/device.ts'
import type { Simulation } from '../walk/simulation.ts'

/** Returns the QoS policy of a port. */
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

/**
 * Applies the rate limit of the egress port. A meter that drops a packet ends its action list, so floods are
 * exempt: the ports after this one would lose their copies. ARP is exempt so that an overloaded endpoint stays
 * reachable.
 */
export function meterOut(sim: Simulation, meter: Action): void {
  if (sim.isFlood) return
  sim.seeEthType()
  if (etherType(sim.work) === etherTypeArp) return
  sim.steps?.push({ code: 'meter' })
  sim.outputCopy(meter)
}
