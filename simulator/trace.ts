/**
 * Selection of the packets that trace requests record.
 *
 * While a request exists, simulations of its device match the fields of its condition, so that no flow for
 * other traffic captures a matching packet. Only the first packet of each flow is recorded.
 */
import { matchesCondition } from './chain/condition.ts'
import type { VirtualPort, VirtualTrace } from './device/device.ts'
import type { Simulation } from './walk/simulation.ts'

/** Records which trace requests match the packet as it enters a port. */
export function noteTraces(
  sim: Simulation,
  port: VirtualPort,
  traces: readonly VirtualTrace[],
): void {
  // Conditions on address groups need a zone for their lookup.
  sim.context.begin(port.zone, sim.work)
  for (const trace of traces)
    if (!sim.traces.includes(trace) && matchesCondition(sim, trace)) sim.traces.push(trace)
}
