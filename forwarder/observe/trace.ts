/** Tracing of one packet: a simulation without side effects that records each decision. */

import type { Action } from '../../packet/action.ts'
import { composeFrame } from '../../packet/compose.ts'
import { extractKey } from '../../packet/extract.ts'
import { createKey, type FlowKey } from '../../packet/flow-key.ts'
import { inPortWord } from '../../packet/key-fields.ts'
import { formatActions, formatFlow, formatKey, parseKey, TextError } from '../../packet/text.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import type { VirtualPort } from '../../simulator/device/device.ts'
import { type Reason, reasonText } from '../../simulator/explain/reason.ts'
import type { TraceStep } from '../../simulator/explain/step.ts'
import { stepText } from '../../simulator/explain/step-text.ts'
import { simulate, simulateAgain } from '../../simulator/simulate.ts'
import { StateEntry } from '../../simulator/state/entry.ts'
import type { OutcomeKind } from '../../simulator/walk/outcome.ts'
import { Simulation } from '../../simulator/walk/simulation.ts'
import { flowActions } from '../flow/actions.ts'
import { effectStep } from './effect-step.ts'

/** The result of tracing a packet. */
export interface TraceResult {
  /** The complete trace as text. */
  readonly text: string
  readonly port: string
  readonly packet: string
  /** The decisions of the devices, in order. */
  readonly steps: readonly string[]
  /** The same steps as typed values. */
  readonly typedSteps: readonly TraceStep[]
  readonly outcome: OutcomeKind
  /** The reason for which the packet is not forwarded, or empty. */
  readonly reason: string
  /** The code of `reason`. */
  readonly reasonCode: Reason | undefined
  /** The id of the rule, route or VIP that last denied the packet, or empty. */
  readonly refusedBy: string
  /** The flow that would be installed, if any. */
  readonly flow: string | undefined
  readonly actions: string
}

/** An invalid trace request. The message includes a remedy. */
export class TraceError extends Error {
  override readonly name = 'TraceError'
  readonly code: 'NO_PORT' | 'NO_PACKET'

  constructor(code: TraceError['code'], message: string, options?: ErrorOptions) {
    super(message, options)
    this.code = code
  }
}

/** Traces a packet from a port. The packet is a frame in hex or a flow key in text. @throws TraceError */
export function tracePacket(topology: VirtualTopology, id: string, packet: string): TraceResult {
  return describeTrace(id, walkIn(topology, id, packetAt(topology, id, packet)))
}

/** The inputs of a traced simulation other than the packet's key. */
export interface WalkSettings {
  /** The packet's bytes. By default they are composed from the key. */
  readonly frame?: Uint8Array
  /** The id of the pool member that a load balancer selects. */
  readonly member?: string | undefined
  /** Evaluates the sender's egress list as in observe mode, to show what else denies the packet. */
  readonly observesEgress?: boolean | undefined
  /** Decides the datapath's reply checks. Without it, the steps show the rules for requests and for replies. */
  readonly isTrackedReply?: Simulation['isTrackedReply']
}

/** Simulates a packet from a port and records its steps. @throws TraceError */
export function walkIn(
  topology: VirtualTopology,
  id: string,
  key: FlowKey,
  { frame = composeFrame(key), member, observesEgress, isTrackedReply }: WalkSettings = {},
): Simulation {
  const port = portNamed(topology, id)
  key[inPortWord] = port.vport
  const sim = tracingSimulation(frame)
  sim.context.tracedMember = member
  if (observesEgress === true) sim.observedChain = port.inbound
  sim.isTrackedReply = isTrackedReply
  const usesProxy = port.kind === 'bridge' && port.dnsClient !== undefined
  // Queries for the DNS proxy bypass all devices, which only the entry for received packets knows.
  if (usesProxy && port.vport !== 0) simulate(topology, key, sim)
  else simulateAgain(topology, port, false, key, undefined, sim)
  return sim
}

/** Creates a simulation that records trace steps. */
export function tracingSimulation(packet: Uint8Array): Simulation {
  const sim = new Simulation()
  sim.steps = []
  sim.simulatesFullPath = true
  sim.context.packet = packet
  return sim
}

/** Returns the result of a simulation that recorded its steps. */
export function describeTrace(id: string, sim: Simulation): TraceResult {
  const result = { port: id, ...describeWalk(sim) }
  return { text: formatTrace(result), ...result }
}

/** Returns the text of a simulation that recorded its steps. */
export function traceText(sim: Simulation): string {
  return formatTrace({ port: '', ...describeWalk(sim) })
}

function describeWalk(sim: Simulation): Omit<TraceResult, 'text' | 'port'> {
  const { received: key, mask, outcome } = sim
  const isTranslated = sim.substitutesForDatapath && (sim.sources.length > 0 || sim.context.unkeyed)
  const actions: readonly Action[] = outcome === 'drop' ? [] : flowActions(sim)
  const makesFlow =
    (outcome === 'forward' || outcome === 'drop') && !sim.context.unkeyed && !isTranslated
  const typedSteps = [
    ...(sim.steps ?? []),
    ...sim.effects.flatMap((effect) => effectStep(effect) ?? []),
    ...trackingStep(sim, isTranslated),
  ]
  const reasonCode = outcome === 'forward' || sim.reason === '' ? undefined : sim.reason
  return {
    packet: formatKey(key),
    steps: typedSteps.map((step) => stepText(step)),
    typedSteps,
    outcome,
    reason: reasonCode === undefined ? '' : reasonText(reasonCode),
    reasonCode,
    refusedBy: sim.deniedBy?.id ?? '',
    flow: makesFlow ? formatFlow({ key, mask }, actions) : undefined,
    actions: formatActions(actions),
  }
}

/** Returns the step that shows whether the agent or the kernel tracks the connection, if either does. */
function trackingStep({ sources, steps }: Simulation, isInDatapath: boolean): readonly TraceStep[] {
  if (!sources.some((source) => source instanceof StateEntry)) return []
  if (!isInDatapath) return [{ code: 'state-in-agent' }]
  const isBalanced = steps?.some(({ code }) => code.startsWith('balance-')) === true
  return [{ code: isBalanced ? 'balanced-in-datapath' : 'nat-in-datapath' }]
}

function portNamed({ ports }: VirtualTopology, id: string): VirtualPort {
  const port = ports.get(id)
  if (port !== undefined) return port
  throw new TraceError(
    'NO_PORT',
    `port ${id} does not exist; midonet status --verbose lists the ports`,
  )
}

/** Returns the key of a packet that enters a port. @throws TraceError */
export function packetAt(topology: VirtualTopology, id: string, packet: string): FlowKey {
  const { vport } = portNamed(topology, id)
  const key = parsePacket(packet)
  key[inPortWord] = vport
  return key
}

function parsePacket(text: string): FlowKey {
  const hex = text.replaceAll(/[\s:]/g, '')
  if (/^([0-9a-f]{2})+$/i.test(hex)) {
    const key = createKey()
    if (extractKey(Uint8Array.from(Buffer.from(hex, 'hex')), 0, key)) return key
    throw new TraceError('NO_PACKET', 'the frame is too short: it must have at least 14 bytes')
  }
  try {
    return parseKey(text).key
  } catch (error) {
    if (!(error instanceof TextError)) throw error
    throw new TraceError(
      'NO_PACKET',
      `the packet is neither a frame in hex nor a flow key: ${error.message}`,
      {
        cause: error,
      },
    )
  }
}

function formatTrace(result: Omit<TraceResult, 'text'>): string {
  return [
    `packet: ${result.packet}`,
    ...result.steps.map((step) => `  ${step}`),
    `outcome: ${describeOutcome(result)}`,
    ...(result.flow === undefined ? [] : [`flow: ${result.flow}`]),
  ].join('\n')
}

function describeOutcome({ outcome, reason, actions }: Omit<TraceResult, 'text'>): string {
  switch (outcome) {
    case 'forward':
      return `forwarded: ${actions}`
    case 'drop':
      return `dropped: ${reason}`
    case 'park':
      return 'queued until the next hop is resolved'
    case 'consumed':
      return `handled by the agent: ${reason}`
  }
}
