/**
 * A packet and its answer, traced as one: the answer meets the connection that the packet would have
 * left in flow state, on this host or on the receiver's.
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
import { createKey, type FlowKey, turnKey } from '../../packet/flow-key.ts'
import { etherType, ipProto, portsWord, tpSrc } from '../../packet/key-fields.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { reasonText } from '../../simulator/explain/reason.ts'
import { simulateArrival } from '../../simulator/simulate.ts'
import type { StateEntry } from '../../simulator/state/entry.ts'
import { echo4, echo6 } from '../../simulator/state/tuple.ts'
import type { Simulation } from '../../simulator/walk/simulation.ts'
import { flowActions } from '../flow/actions.ts'
import type { PathStatus } from '../path-probe.ts'
import { describeTrace, packetAt, type TraceResult, tellingSimulation, walkIn } from './trace.ts'

/** What becomes of a packet and of the answer to it. */
export interface Conversation {
  readonly there: TraceResult
  /** The port that the packet leaves by; undefined when there is none, or several. */
  readonly receiver: string | undefined
  /** What the receiver's own port does, where that is on another host. */
  readonly arrival: TraceResult | undefined
  /** The answer's way, when the packet has arrived at a port. */
  readonly back: TraceResult | undefined
  /** What is known of the way to the receiver's host, where that is another one. */
  readonly path?: PathStatus | undefined
}

/** Walks a packet in by a port, and its answer back. Nothing of it stays. @throws TraceError */
export function traceConversation(
  topology: VirtualTopology,
  id: string,
  packet: string,
  nowMs: number,
): Conversation {
  const asked = walkIn(topology, id, packetAt(topology, id, packet))
  const there = judge(describeTrace(id, asked), asked, [])
  const nowhere = { there, receiver: undefined, arrival: undefined, back: undefined }
  if (there.outcome !== 'forward') return nowhere
  const delivered = deliveryOf(topology, asked)
  if (delivered === undefined) return nowhere
  const { receiver, frame, key, isAway } = delivered
  const walks = [asked]
  let arrival: TraceResult | undefined
  const port = topology.ports.get(receiver)
  if (isAway && port !== undefined) {
    const arriving = tellingSimulation(frame)
    const isLetIn = simulateArrival(port, key, arriving)
    arrival = { ...describeTrace(receiver, arriving), outcome: isLetIn ? 'forward' : 'drop' }
    walks.push(arriving)
    if (!isLetIn) return { there, receiver, arrival, back: undefined }
  }
  const answer = answerTo(key)
  if (answer === undefined) return { there, receiver, arrival, back: undefined }
  const back = remembering(topology, walks.flatMap(entriesLeftBy), nowMs, () => {
    const answering = walkIn(topology, receiver, answer, frameOf(answer, frame))
    return judge(describeTrace(receiver, answering), answering, walks)
  })
  return { there, receiver, arrival, back }
}

/** What the datapath would say: only answers to what `walks` have it track pass its checks. */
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
  const isAnswer = actions
    .slice(0, actionCount)
    .every((action) => action.kind !== 'checkReply' || tracked.has(action.zone))
  if (isAnswer) return result
  const reasonCode = 'not-a-reply'
  return { ...result, outcome: 'drop', reason: reasonText(reasonCode), reasonCode }
}

/** Where the packet goes and what it is then, if it goes to one port alone. */
function deliveryOf(topology: VirtualTopology, sim: Simulation) {
  // What NAT changes that no action can, such as an echo's id.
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

/** Does something while flow state has some more entries. */
export function remembering<T>(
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

/** The frame of an answer, with the id of the echo that it answers. */
function frameOf(answer: FlowKey, asked: Uint8Array): Uint8Array {
  const frame = composeFrame(answer)
  const isIpv6 = etherType(answer) === etherTypeIpv6
  if (ipProto(answer) !== (isIpv6 ? protoIcmpv6 : protoIcmp)) return frame
  const tag = readU16(asked, 12) === etherTypeVlan ? 4 : 0
  const id = 14 + tag + (isIpv6 ? 40 : 20) + 4
  writeU16(frame, id, readU16(asked, id))
  return frame
}

/** The answer that a packet's receiver sends; undefined for what has none. */
function answerTo(key: FlowKey): FlowKey | undefined {
  const answer = turnKey(key).fill(0, 0, 3)
  const isIpv6 = etherType(key) === etherTypeIpv6
  const isIcmp = ipProto(key) === (isIpv6 ? protoIcmpv6 : protoIcmp)
  if (!isIcmp) return answer
  const { request, reply } = isIpv6 ? echo6 : echo4
  answer[portsWord] = reply
  return tpSrc(key) === request ? answer : undefined
}
