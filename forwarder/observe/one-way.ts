/** Tracing of one packet up to its receiver, including the chain that a remote receiver's host applies. */

import { formatIp } from '../../packet/address.ts'
import { addressAt, formatWords6 } from '../../packet/address6.ts'
import { applyActions } from '../../packet/apply.ts'
import { composeFrame } from '../../packet/compose.ts'
import { etherTypeIpv6, extractKey, protoSctp, protoTcp, protoUdp } from '../../packet/extract.ts'
import { createKey, type FlowKey, word } from '../../packet/flow-key.ts'
import { etherType, ipDstWord, ipProto, ipSrcWord, tpDst, tpSrc } from '../../packet/key-fields.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { readKey } from '../../simulator/device/tunnel-key.ts'
import { reasonText } from '../../simulator/explain/reason.ts'
import { simulateArrival } from '../../simulator/simulate.ts'
import type { Simulation } from '../../simulator/walk/simulation.ts'
import { flowActions } from '../flow/actions.ts'
import { describeTrace, type TraceResult, tracingSimulation } from './trace.ts'

/** The fields of an IP packet that identify its connection. The ports are 0 for a protocol without ports. */
export interface Tuple {
  readonly protocol: number
  readonly src: string
  readonly dst: string
  readonly srcPort: number
  readonly dstPort: number
}

/** A packet as it leaves the topology. */
export interface Delivered {
  readonly receiver: string
  readonly frame: Uint8Array
  readonly key: FlowKey
  readonly isRemote: boolean
}

/** The trace of one packet. */
export interface OneWay {
  readonly trace: TraceResult
  /** The trace of the receiver's port, if it is on another host. */
  readonly arrival: TraceResult | undefined
  /** Undefined unless the packet has exactly one receiver. The receiver's host may still deny it. */
  readonly delivered: Delivered | undefined
  readonly walks: readonly Simulation[]
}

/** Describes a finished simulation from port `id`, and continues it at a remote receiver. */
export function traceOneWay(topology: VirtualTopology, id: string, sim: Simulation): OneWay {
  const trace = applyReplyChecks(describeTrace(id, sim), sim)
  const delivered = trace.outcome === 'forward' ? deliveryOf(topology, sim) : undefined
  const port = delivered?.isRemote === true ? topology.ports.get(delivered.receiver) : undefined
  if (delivered === undefined || port === undefined)
    return { trace, arrival: undefined, delivered, walks: [sim] }
  const arriving = tracingSimulation(delivered.frame)
  const outcome = simulateArrival(port, delivered.key, arriving) ? 'forward' : 'drop'
  const arrival: TraceResult = { ...describeTrace(port.id, arriving), outcome }
  return { trace, arrival, delivered, walks: [sim, arriving] }
}

/** Returns the tuple of an IP packet. */
export function tupleOf(key: FlowKey): Tuple {
  const protocol = ipProto(key)
  const hasPorts = protocol === protoTcp || protocol === protoUdp || protocol === protoSctp
  const address = (at: typeof ipSrcWord | typeof ipDstWord) =>
    etherType(key) === etherTypeIpv6 ? formatWords6(addressAt(key, at)) : formatIp(word(key, at))
  return {
    protocol,
    src: address(ipSrcWord),
    dst: address(ipDstWord),
    srcPort: hasPorts ? tpSrc(key) : 0,
    dstPort: hasPorts ? tpDst(key) : 0,
  }
}

/** Applies the reply checks, which the simulator leaves to the datapath. The steps end where one fails. */
function applyReplyChecks(result: TraceResult, sim: Simulation): TraceResult {
  const failed = sim.actions
    .slice(0, sim.actionCount)
    .filter((action) => action.kind === 'checkReply')
    .findIndex(({ zone, mark }) => sim.isTrackedReply?.(zone, mark) !== true)
  if (failed < 0) return result
  const end = result.typedSteps.flatMap(({ code }, at) => (code === 'replies-only' ? at : []))[
    failed
  ]
  const reasonCode = 'not-a-reply'
  const typedSteps = result.typedSteps.slice(0, end)
  return {
    ...result,
    steps: result.steps.slice(0, end),
    typedSteps,
    // The simulation has continued past the check, and may have met other rules.
    refusedBy: typedSteps.findLast((step) => step.code === 'rule-match')?.rule ?? result.refusedBy,
    outcome: 'drop',
    reason: reasonText(reasonCode),
    reasonCode,
  }
}

/** Returns the receiver and the delivered packet, if there is exactly one receiver. Mirrors do not count. */
function deliveryOf(topology: VirtualTopology, sim: Simulation): Delivered | undefined {
  // This applies the NAT that no action can perform, such as that of an echo identifier.
  const packet = sim.context.quotes.rewrite(composeFrame(sim.key))
  const ends = new Set(
    sim.steps?.flatMap((step) => (deliverySteps.has(step.code) && 'port' in step ? step.port : [])),
  )
  const [end] = ends
  if (end === undefined || ends.size > 1 || sim.isFlood) return undefined
  const remoteKey = topology.ports.get(end)?.remote?.key
  const found = applyActions(packet, flowActions(sim)).flatMap(({ port, frame, tunnel }) => {
    const key = createKey()
    if (!extractKey(frame, port, key)) return []
    const behindVtep = tunnel && topology.vteps.portAt(tunnel.dst, tunnel.id)
    const remote =
      tunnel && readKey(tunnel.id, (key) => (key === remoteKey ? end : undefined))?.port
    const receiver = tunnel === undefined ? topology.portOf(port)?.id : (behindVtep ?? remote)
    if (receiver !== end) return []
    return { receiver: end, frame, key, isRemote: tunnel !== undefined && behindVtep === undefined }
  })
  return found.at(-1)
}

const deliverySteps: ReadonlySet<string> = new Set(['output', 'tunnel-output', 'vtep-output'])
