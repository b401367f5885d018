/**
 * The flow for a packet that has not arrived yet. The simulator decides as it would for the real packet, but
 * nothing is learned, tracked or sent. A packet that needs any of those gets no flow.
 */
import type { FlowMatch } from '../../datapath/datapath.ts'
import type { Action } from '../../packet/action.ts'
import { addressAt, addressOf6, solicitedNodeOf } from '../../packet/address6.ts'
import { applyActions } from '../../packet/apply.ts'
import {
  buildNeighborAdvertisement,
  buildNeighborSolicitation,
  readNeighborMessage,
} from '../../packet/build6.ts'
import {
  etherTypeIpv4,
  etherTypeIpv6,
  extractKey,
  protoTcp,
  protoUdp,
} from '../../packet/extract.ts'
import {
  createKey,
  equalKeys,
  type FlowKey,
  fragLater,
  word,
  writeField,
} from '../../packet/flow-key.ts'
import { guardedAddress, sampleOf } from '../../packet/guard.ts'
import {
  addressWords,
  allBits,
  ethDst,
  etherType,
  ethSrc,
  inPort,
  ipDstWord,
  ipFrag,
  ipHeaderWord,
  ipProto,
  ipSrcWord,
  ipTtl,
  portsWord,
  tcpFlags,
  tpSrc,
  tunnelIdWord,
  tunnelSrcWord,
} from '../../packet/key-fields.ts'
import { tcpAck } from '../../packet/tcp.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { simulate, simulateGenerated } from '../../simulator/simulate.ts'
import { GuardBuilder, type Guarded } from '../../simulator/table/guard.ts'
import type { Tag } from '../../simulator/table/tag.ts'
import type { OutcomeKind } from '../../simulator/walk/outcome.ts'
import type { Simulation } from '../../simulator/walk/simulation.ts'
import { flowActions } from '../flow/actions.ts'

/** The packets that share the fate of a predicted one. */
export interface Prediction extends FlowMatch {
  /** Undefined if the packets are dropped or need the agent. */
  readonly actions: readonly Action[] | undefined
  readonly tags: readonly Tag[]
}

/** A prediction with the builder of its guard, which lists the ports and subnets that rules name. */
export interface GuardedPrediction extends Prediction {
  readonly builder: GuardBuilder
}

const exact = createKey().fill(allBits)

/** Returns whether a packet has the ports that a guard compares. */
export function hasGuardedPorts(key: FlowKey): boolean {
  return (ipProto(key) === protoTcp || ipProto(key) === protoUdp) && ipFrag(key) !== fragLater
}

/**
 * Predicts the flow for a key. `side` is the address that may have any value. The results stay in `sim`. A caller that
 * sets `keepsSources` gives the flow the learned MAC addresses of `sim.sources`.
 */
export function predict(
  topology: VirtualTopology,
  key: FlowKey,
  side: Guarded['side'],
  sim: Simulation,
  keepsSources = false,
): GuardedPrediction {
  const hasPorts = hasGuardedPorts(key)
  const builder = new GuardBuilder({ side, isIpv6: etherType(key) === etherTypeIpv6, hasPorts })
  sim.guard = builder
  const outcome = simulate(topology, key, sim)
  sim.guard = undefined
  const actions = actionsOf(outcome, sim, keepsSources)
  const { mask, guard } = builder.build(key, sim.mask)
  return {
    key,
    mask: sharedMask(commonMask(key, mask)),
    guard,
    actions: actions && builder.minTtl > 0 ? withRelativeTtl(actions, ipTtl(key)) : actions,
    tags: sim.tags.slice(0, sim.tagCount),
    builder,
  }
}

/** Predicts a flow without a guard. Only such a flow can match a source port and any destination port. */
export function predictPlain(topology: VirtualTopology, key: FlowKey, sim: Simulation): Prediction {
  const actions = actionsOf(simulate(topology, key, sim), sim, false)
  return { key, mask: sharedMask(sim.mask), actions, tags: sim.tags.slice(0, sim.tagCount) }
}

function actionsOf(
  outcome: OutcomeKind,
  sim: Simulation,
  keepsSources: boolean,
): Prediction['actions'] {
  const isFlow =
    outcome === 'forward' && sim.delivered && !sim.context.unkeyed && isPassive(sim, keepsSources)
  return isFlow ? flowActions(sim) : undefined
}

/**
 * Adds bits to a mask that lose no common packet. With whole addresses and ports (table/guard.ts), all policies
 * together then need about 30 masks, whatever their entries are, and load balancers about 20 more.
 */
function commonMask(key: FlowKey, mask: FlowKey): FlowKey {
  if (etherType(key) !== etherTypeIpv4 && etherType(key) !== etherTypeIpv6) return mask
  // These fields are 0 in a packet that is not tunneled or recirculated.
  mask.fill(allBits, tunnelIdWord, tunnelSrcWord + 1)
  writeField(mask, 'recirculation', 0xffff)
  writeField(mask, 'ethDst', 2 ** 48 - 1)
  if (inPort(mask) !== 0) writeField(mask, 'ethSrc', 2 ** 48 - 1)
  // The other words of an IPv4 address are zero, so both families can use the same masks.
  for (const at of [ipSrcWord, ipDstWord])
    if (mask[at] !== 0) mask.fill(allBits, at, at + addressWords)
  if (ipProto(mask) !== 0) mask[ipHeaderWord] = word(mask, ipHeaderWord) | (fragLater << 24)
  if (tpSrc(mask) !== 0) mask[portsWord] = allBits
  return mask
}

/** Recent masks by their hash. The flow table recognizes a mask faster by its identity. */
const recentMasks = new Map<number, FlowKey>()

function sharedMask(mask: FlowKey): FlowKey {
  const hash = mask.reduce((sum, bits) => (31 * sum + (bits % 1021)) % 1021, 0)
  const known = recentMasks.get(hash)
  if (known !== undefined && equalKeys(known, mask)) return known
  const kept = mask.slice()
  recentMasks.set(hash, kept)
  return kept
}

/** Returns whether the agent has nothing to do for the packet. Routers know listed neighbors without learning. */
export function isPassive(sim: Simulation, keepsSources = false): boolean {
  const { effects, sources, traces, isObserved, isFlood, context } = sim
  if (isObserved && !carriesReplies(sim)) return false
  if (isFlood || traces.length + context.missed.length > 0) return false
  if (!sources.every((source) => keepsSources && 'mac' in source)) return false
  return effects.every(({ kind }) => kind === 'learnNeighbor')
}

/** Replies must not need the agent in observe mode. The sensor reports the UDP requests that share their flow. */
function carriesReplies({ key, mask }: Simulation): boolean {
  if (ipProto(mask) === 0) return false
  return ipProto(key) === protoUdp || (tcpFlags(key) & tcpFlags(mask) & tcpAck) !== 0
}

function withRelativeTtl(actions: readonly Action[], received: number): readonly Action[] {
  let ttl = received
  return actions.map((action): Action => {
    if (action.kind === 'checkPacketLength')
      return { ...action, lessEqual: withRelativeTtl(action.lessEqual, ttl) }
    if (action.kind !== 'setTtl') return action
    const count = (ttl - action.ttl) & 0xff
    ttl = action.ttl
    return { kind: 'decrementTtl', count }
  })
}

/**
 * Predicts the flow that answers a neighbor solicitation. The target is not in the key, so the flow matches the whole
 * key, and its first action checks the rest of the message.
 */
export function predictAdvertisement(
  topology: VirtualTopology,
  key: FlowKey,
  target: bigint,
  sim: Simulation,
): Prediction {
  const packet = solicitationOf(key, target)
  sim.context.packet = packet
  const outcome = simulate(topology, key, sim)
  sim.context.packet = undefined
  const tags = sim.tags.slice(0, sim.tagCount)
  const none = { key, mask: exact, actions: undefined, tags }
  const [effect, ...others] = sim.effects.filter(({ kind }) => kind !== 'learnNeighbor6')
  const message = readNeighborMessage(packet)
  const isPlain = others.length + sim.actionCount + sim.traces.length + sim.sources.length === 0
  if (outcome !== 'consumed' || effect?.kind !== 'advertise' || !isPlain || !message) return none
  const { port, mac, isRouter } = effect
  const reply = createKey()
  // A check for a duplicate address gets another reply, and a meter must see the solicitation.
  if (message.src === 0n || topology.ingressOf(key)?.meter !== undefined) return none
  if (!extractKey(buildNeighborAdvertisement(message, effect), 0, reply)) return none
  const isSent = simulateGenerated(port, reply, sim) === 'forward'
  tags.push(...sim.tags.slice(0, sim.tagCount))
  const rest = flowActions(sim)
  const isDirect = rest.every(
    (action) =>
      action.kind === 'meter' || (action.kind === 'output' && action.port === inPort(key)),
  )
  if (!isSent || !isDirect || sim.context.unkeyed || !isPassive(sim)) return none
  const actions: readonly Action[] = [
    { kind: 'advertise', target, mac, isRouter },
    { kind: 'setEth', dst: message.srcMac, src: mac },
    { kind: 'setIpv6Src', address: target },
    { kind: 'setIpv6Dst', address: message.src },
    ...rest,
  ]
  return { ...none, actions }
}

function solicitationOf(key: FlowKey, target: bigint): Uint8Array {
  const [src, dst] = ([ipSrcWord, ipDstWord] as const).map((at) => addressOf6(addressAt(key, at)))
  const frame = buildNeighborSolicitation({ mac: ethSrc(key), src: src ?? 0n, target })
  if (dst === undefined || dst === solicitedNodeOf(target)) return frame
  const [unicast] = applyActions(frame, [
    { kind: 'setEth', dst: ethDst(key), src: ethSrc(key) },
    { kind: 'setIpv6Dst', address: dst },
    { kind: 'output', port: 1 },
  ])
  return unicast?.frame ?? frame
}

/** Predicts an installed flow again. Returns undefined if only a plain simulation can have made it. */
export function predictAgain(
  topology: VirtualTopology,
  { key, mask, guard }: FlowMatch,
  [first]: readonly Action[],
  sim: Simulation,
): Prediction | undefined {
  if (first?.kind === 'advertise') return predictAdvertisement(topology, key, first.target, sim)
  if (guard === undefined)
    return ipFrag(mask) === fragLater ? predict(topology, key, undefined, sim, true) : undefined
  const isOpen = guard.minTtl > 0 || guard.addresses.length > 0
  const side = guardedAddress(mask, guard) === 0n ? guard.side : 'ttl'
  return predict(topology, sampleOf(key, mask, guard), isOpen ? side : undefined, sim, true)
}
