/**
 * Tracing of a request together with its reply. The reply sees the connection state that the request would
 * have created on this host or on the receiver's.
 */

import { applyActions } from '../../packet/apply.ts'
import { readU16, writeU16 } from '../../packet/bytes.ts'
import { composeFrame } from '../../packet/compose.ts'
import {
  etherTypeIpv6,
  etherTypeVlan,
  extractKey,
  protoIcmp,
  protoIcmpv6,
} from '../../packet/extract.ts'
import { createKey, type FlowKey, reverseKey } from '../../packet/flow-key.ts'
import { etherType, ipProto, portsWord, tpSrc } from '../../packet/key-fields.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { reasonText } from '../../simulator/explain/reason.ts'
import { simulateArrival } from '../../simulator/simulate.ts'
import type { StateEntry } from '../../simulator/state/entry.ts'
import { echo4, echo6 } from '../../simulator/state/tuple.ts'
import type { Simulation } from '../../simulator/walk/simulation.ts'
import { flowActions } from '../flow/actions.ts'
import type { PathStatus } from '../path-probe.ts'
import { describeTrace, packetAt, type TraceResult, tracingSimulation, walkIn } from './trace.ts'

/** The traces of a request and its reply. */
export interface RoundTrip {
  readonly there: TraceResult
  /** The request's egress port. Undefined if there is none or more than one. */
  readonly receiver: string | undefined
  /** The trace of the receiver's port, if it is on another host. */
  readonly arrival: TraceResult | undefined
  /** The trace of the reply, if the request was delivered. */
  readonly back: TraceResult | undefined
  /** The state of the tunnel to the receiver's host, if it is remote. */
  readonly path?: PathStatus | undefined
}

/** Traces a packet from a port, and then its reply, without side effects. @throws TraceError */
export function traceRoundTrip(
  topology: VirtualTopology,
  id: string,
  packet: string,
  nowMs: number,
): RoundTrip {
  const request = walkIn(topology, id, packetAt(topology, id, packet))
  const there = judge(describeTrace(id, request), request, [])
  const nowhere = { there, receiver: undefined, arrival: undefined, back: undefined }
  if (there.outcome !== 'forward') return nowhere
  const delivered = deliveryOf(topology, request)
  if (delivered === undefined) return nowhere
  const { receiver, frame, key, isAway: isRemote } = delivered
  const walks = [request]
  let arrival: TraceResult | undefined
  const port = topology.ports.get(receiver)
  if (isRemote && port !== undefined) {
    const arriving = tracingSimulation(frame)
    const isLetIn = simulateArrival(port, key, arriving)
    arrival = { ...describeTrace(receiver, arriving), outcome: isLetIn ? 'forward' : 'drop' }
    walks.push(arriving)
    if (!isLetIn) return { there, receiver, arrival, back: undefined }
  }
  const reply = replyTo(key)
  if (reply === undefined) return { there, receiver, arrival, back: undefined }
  const back = withTemporaryState(topology, walks.flatMap(entriesLeftBy), nowMs, () => {
    const replying = walkIn(topology, receiver, reply, frameOf(reply, frame))
    return judge(describeTrace(receiver, replying), replying, walks)
  })
  return { there, receiver, arrival, back }
}

/** Applies the datapath's reply checks. Only replies to connections that `walks` track pass them. */
function judge(
  result: TraceResult,
  { actions, actionCount }: Simulation,
  walks: readonly Simulation[],
): TraceResult {
  const tracked = new Set(
    walks.flatMap((walk) =>
      walk.actions
        .slice(0, walk.actionCount)
        .flatMap((action) => (action.kind === 'track' ? [action.zone] : [])),
    ),
  )
  const isReply = actions
    .slice(0, actionCount)
    .every((action) => action.kind !== 'checkReply' || tracked.has(action.zone))
  if (isReply) return result
  const reasonCode = 'not-a-reply'
  return { ...result, outcome: 'drop', reason: reasonText(reasonCode), reasonCode }
}

/** Returns the receiver and the delivered packet, if there is exactly one receiver. */
function deliveryOf(topology: VirtualTopology, sim: Simulation) {
  // This applies the NAT that no action can perform, such as that of an echo identifier.
  const packet = sim.context.quotes.rewrite(composeFrame(sim.key))
  const outputs = applyActions(packet, flowActions(sim))
  const [output] = outputs
  if (output === undefined || outputs.length > 1) return undefined
  const { port, frame, tunnel } = output
  const key = createKey()
  if (!extractKey(frame, port, key)) return undefined
  if (tunnel === undefined) {
    const receiver = topology.portOf(port)?.id
    return receiver === undefined ? undefined : { receiver, frame, key, isAway: false }
  }
  const ofSwitch = topology.vteps.portAt(tunnel.dst, tunnel.id)
  if (ofSwitch !== undefined) return { receiver: ofSwitch, frame, key, isAway: false }
  for (const { id, remote } of topology.ports.values())
    if (remote?.key === tunnel.id) return { receiver: id, frame, key, isAway: true }
  return undefined
}

function entriesLeftBy({ effects }: Simulation): readonly StateEntry[] {
  return effects.flatMap((one) => (one.kind === 'addState' && !one.instead ? [one.entry] : []))
}

/** Runs `work` with temporary entries in flow state. */
export function withTemporaryState<T>(
  { state }: VirtualTopology,
  entries: readonly StateEntry[],
  nowMs: number,
  work: () => T,
): T {
  const added: StateEntry[] = []
  for (const entry of entries) {
    const { size } = state
    state.add(entry, nowMs, [])
    if (state.size > size) added.push(entry)
  }
  try {
    return work()
  } finally {
    for (const entry of added) state.remove(entry, [])
  }
}

/** Builds a reply frame. An echo reply gets the identifier of the request. */
function frameOf(reply: FlowKey, request: Uint8Array): Uint8Array {
  const frame = composeFrame(reply)
  const isIpv6 = etherType(reply) === etherTypeIpv6
  if (ipProto(reply) !== (isIpv6 ? protoIcmpv6 : protoIcmp)) return frame
  const tag = readU16(request, 12) === etherTypeVlan ? 4 : 0
  const id = 14 + tag + (isIpv6 ? 40 : 20) + 4
  writeU16(frame, id, readU16(request, id))
  return frame
}

/** Returns the key of the reply to a packet, or undefined if it has none. */
function replyTo(key: FlowKey): FlowKey | undefined {
  const answer = reverseKey(key).fill(0, 0, 3)
  const isIpv6 = etherType(key) === etherTypeIpv6
  const isIcmp = ipProto(key) === (isIpv6 ? protoIcmpv6 : protoIcmp)
  if (!isIcmp) return answer
  const { request, reply } = isIpv6 ? echo6 : echo4
  answer[portsWord] = reply
  return tpSrc(key) === request ? answer : undefined
}
