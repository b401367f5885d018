/** The simulation of a request that the sensor has seen. */
import { composeFrame } from '../../packet/compose.ts'
import type { FlowKey } from '../../packet/flow-key.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { simulate } from '../../simulator/simulate.ts'
import type { Simulation } from '../../simulator/walk/simulation.ts'
import { valueAt } from '../../values/lookup.ts'
import { relayedSourceOf } from './dns-query.ts'
import { tupleOf } from './one-way.ts'
import type { ConnectionRoute } from './report.ts'
import { completeRoundTrip, type RoundTrip } from './round-trip.ts'
import { tracingSimulation } from './trace.ts'

/** The dependencies of the simulation. */
export interface RouteDependencies {
  readonly topology: VirtualTopology
  readonly now: () => number
  /** Runs `work` with flow state for the connection that the datapath has translated for a packet. */
  readonly withTranslations: <T>(key: FlowKey, work: () => T) => T
  /** Adds the state of the tunnel that a round trip uses. */
  readonly withTunnel: (from: string, trip: RoundTrip) => RoundTrip
}

/** The fate of a request. */
export interface Routed {
  /** Undefined unless this host forwards it. */
  readonly route: ConnectionRoute | undefined
  /** Its simulation, if a flow may deny or observe it without an upcall. */
  readonly unreported: Simulation | undefined
}

/** Simulates a request from the port `from`, and its reply. */
export function findRoute(dependencies: RouteDependencies, from: string, key: FlowKey): Routed {
  const { topology, now, withTranslations, withTunnel } = dependencies
  return withTranslations(key, () => {
    const request = tracingSimulation(composeFrame(key))
    request.isTrackedReply = () => false
    simulate(topology, key, request)
    const trip = completeRoundTrip(topology, from, request, now())
    // The agent itself sees and records each packet that no flow can match, and each that it rejects.
    const isObserved = request.isObserved && !request.context.unkeyed
    const isDropped = trip.there.reasonCode === 'not-a-reply' && request.rejection === undefined
    const unreported = isObserved || isDropped ? request : undefined
    if (trip.receiver === undefined && trip.there.reasonCode !== 'echo-request')
      return { route: undefined, unreported }
    // The query needs an entry at a server in a container, but none at its client, which thus appears without a port.
    const isToContainer = valueAt(topology.ports, trip.receiver)?.kind === 'bridge'
    const relayed = isToContainer ? relayedSourceOf(topology, key) : undefined
    const route: ConnectionRoute = {
      ...(relayed === undefined
        ? { from, sent: tupleOf(key) }
        : { from: '', sent: { ...tupleOf(key), src: relayed } }),
      trip: withTunnel(from, trip),
      ...(request.observedBy && { observedBy: request.observedBy.id }),
      ...(request.inspection?.sender === 'client' && { isInspected: true }),
    }
    return { route, unreported }
  })
}
