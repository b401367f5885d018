/**
 * Stateful filtering at a container's port with connection tracking in the datapath. All packets of such a
 * connection cross this host. One flow serves any number of connections, so a new connection causes no
 * upcall.
 *
 * A chain that matches the direction is evaluated twice: for a request and for a reply. If both are accepted,
 * the packet passes and its connection is tracked. If only replies are accepted, the datapath checks that the
 * packet is one. Chains that translate or redirect use flow state instead, like the chains of devices.
 */

import { openedBy } from '../../packet/connection-life.ts'
import { etherTypeIpv6, protoIcmp, protoIcmpv6, protoTcp } from '../../packet/extract.ts'
import { type FlowKey, reverseKey } from '../../packet/flow-key.ts'
import { etherType, flagsWord, ipProto, portsWord, tpSrc } from '../../packet/key-fields.ts'
import { tcpAck } from '../../packet/tcp.ts'
import { isVlanAware } from '../bridge/vlan.ts'
import { type ChainVerdict, runChain } from '../chain/chain.ts'
import type {
  ChainSummary,
  VirtualBridgePort,
  VirtualChain,
  VirtualPort,
} from '../device/device.ts'
import { readsServerName } from '../device/rule.ts'
import { echo4, echo6 } from '../state/tuple.ts'
import { hashText } from '../table/text-hash.ts'
import type { Simulation } from '../walk/simulation.ts'
import { mayConnect } from '../walk/walk.ts'
import { getsErrors, mayReject } from './reject.ts'
import { senderOf } from './sender.ts'

/** Returns whether the datapath tracks the connections of a port's chains. */
export function isTracked(port: VirtualPort): boolean {
  if (port.kind !== 'bridge' || !port.zone.zones.tracksPorts) return false
  if (port.vtep !== undefined) return false
  if (port.peer !== undefined || port.remote !== undefined || isVlanAware(port.bridge)) return false
  return [port.inbound, port.outbound].every((chain) => chain === undefined || isPlain(chain))
}

/** Returns whether the datapath checks the TLS server names of a port's connections. */
export function hasNamesInDatapath(port: VirtualBridgePort): boolean {
  return port.zone.zones.keepsName !== undefined && port.tls?.isPassive === false && isTracked(port)
}

function isPlain(chain: VirtualChain): boolean {
  return summaryOf(chain).isPlain
}

/** Returns the cached summary of a chain and its jump targets. Any rule change invalidates it. */
export function summaryOf(chain: VirtualChain): ChainSummary {
  const { count } = chain.revision
  if (chain.summary?.revision === count) return chain.summary
  const reached = new Set<VirtualChain>()
  const summary = {
    revision: count,
    isPlain: reach(chain, reached),
    readsServerName: false,
    checkedPorts: new Set<number>(),
    mark: 0,
    chains: [...reached],
  }
  for (const { rules, observes } of reached) {
    for (const { checks } of rules.filter(({ checks }) => checks.some(readsServerName))) {
      summary.readsServerName = true
      for (const { first } of checks.find(({ kind }) => kind === 'dstPorts')?.ranges ?? [])
        summary.checkedPorts.add(first)
    }
    if (observes) summary.mark = hashText('observes', summary.mark)
    for (const { digest } of rules) summary.mark = hashText(`${digest}`, summary.mark)
  }
  chain.summary = summary
  return summary
}

function reach(chain: VirtualChain, reached: Set<VirtualChain>): boolean {
  if (reached.has(chain)) return true
  reached.add(chain)
  let isPlain = true
  for (const { action } of chain.rules)
    if (action.kind === 'jump') isPlain = reach(action.chain, reached) && isPlain
    else if (action.kind === 'redirect' || 'verdict' in action) isPlain = false
  return isPlain
}

/** The side of a port that has sent a packet. */
export type PortSide = 'workload' | 'peer'

/** Returns the verdict of a tracked port's chain. `accept` may be subject to a reply check in the datapath. */
export function judgeTracked(
  sim: Simulation,
  port: VirtualPort,
  chain: VirtualChain,
  sender: PortSide,
): ChainVerdict {
  const { context } = sim
  const requestAt = sim.steps?.length ?? 0
  const deniedBefore = sim.check && sim.deniedBy
  const observedBefore = sim.observedBy
  const forward = judgeRequest(sim, port, chain)
  const names =
    chain === port.inbound && sim.inspection?.port === port ? sim.inspection.names : undefined
  if (context.isHealthCheck && forward === 'accept')
    sim.connect({ kind: 'track', zone: port.zone.tracked, mark: markOf(port, sender) })
  // Only `track` checks the name.
  if (!context.matchedDirection || !mayConnect(sim)) return names === undefined ? forward : 'reject'
  const isAllowed = forward === 'accept'
  const replyAt = sim.steps?.length ?? 0
  const replyVerdict = judge(sim, chain, 'return')
  // An earlier reply check drops a request before it gets here, so the earlier rule remains the cause.
  if (deniedBefore !== undefined && replyVerdict === 'accept') sim.deniedBy = deniedBefore
  const { tracked: zone } = port.zone
  // A reply belongs to a connection that the other side has opened.
  const mark = markOf(port, sender === 'peer' ? 'workload' : 'peer')
  // A trace that knows the packet's direction shows only the evaluation that applies to it.
  if (sim.steps !== undefined && sim.isTrackedReply !== undefined) {
    if (sim.isTrackedReply(zone, mark, sim.work)) sim.steps.splice(requestAt, replyAt - requestAt)
    else sim.steps.splice(replyAt)
  }
  for (const filter of [port.inbound, port.outbound])
    if (filter !== undefined) for (const { tag } of summaryOf(filter).chains) sim.tag(tag)
  if (isAllowed && replyVerdict === 'accept') {
    // Observe mode reports only what the group would deny, and the group would not deny a reply.
    if (sim.isObserved) {
      seeOpening(sim)
      if (sim.isTrackedReply?.(zone, mark, sim.work) === true) sim.observedBy = observedBefore
    }
    if (names !== undefined) sim.deniedBy = deniedBefore
    const owner = senderOf(sim, port)
    const track = { kind: 'track', zone, mark: (mark ^ openedBy.mask) >>> 0 } as const
    if (port.zone.zones.separatesOpening) seeOpening(sim)
    const owned = owner === undefined ? track : { ...track, owner }
    sim.connect(names === undefined ? owned : { ...owned, names })
    return 'accept'
  }
  if (!isAllowed && replyVerdict !== 'accept') return forward
  if (isAllowed || sim.isFlood) {
    // In a flood, a failed check for one copy must not drop the others, so the agent does the check.
    context.unkeyed = true
    return sim.isTrackedReply?.(zone, mark, sim.work) === true ? replyVerdict : forward
  }
  seeOpening(sim)
  const { inPort } = context.frame
  // A request that fails an earlier check never gets here, so that check decides whether it is rejected.
  const rejects = forward === 'reject' && sim.check === undefined
  const isRefused = rejects && inPort !== undefined && mayReject(sim) && getsErrors(sim, inPort)
  if (isRefused) sim.prepareRejection(inPort, 'rule-reject')
  sim.steps?.push({ code: 'replies-only' })
  sim.connect({ kind: 'checkReply', zone, mark, isRefused })
  return 'accept'
}

/**
 * Returns whether the current rules would accept the request that `replyKey` replies to. `hasLeft` is true if
 * that request left through the port, and false if it entered there.
 */
export function allowsRequest(
  sim: Simulation,
  port: VirtualPort,
  replyKey: FlowKey,
  hasLeft: boolean,
): boolean {
  const request = requestOf(replyKey)
  if (request === undefined || !acceptsRequest(sim, port, request, hasLeft)) return false
  const names = sim.inspection?.names
  return names === undefined || port.zone.zones.keepsName?.(port.zone, request, names) === true
}

/** Like `allowsRequest`, with the key of the request, and without the server name that the datapath has seen. */
export function acceptsRequest(
  sim: Simulation,
  port: VirtualPort,
  request: FlowKey,
  hasLeft: boolean,
): boolean {
  const chain = hasLeft ? port.outbound : port.inbound
  if (chain === undefined) return true
  sim.start(request)
  const { context } = sim
  context.enter(0, hasLeft ? undefined : port)
  context.frame.outPort = hasLeft ? port : undefined
  context.begin(port.zone, request)
  return judgeRequest(sim, port, chain) === 'accept' && !context.isHidden
}

/** Returns the key of the request for a reply. Returns undefined for an ICMP error, whose quote is not in the key. */
function requestOf(replyKey: FlowKey): FlowKey | undefined {
  const question = reverseKey(replyKey)
  const isIpv6 = etherType(replyKey) === etherTypeIpv6
  if (ipProto(replyKey) !== (isIpv6 ? protoIcmpv6 : protoIcmp)) return question
  const { request, reply } = isIpv6 ? echo6 : echo4
  question[portsWord] = request
  return tpSrc(replyKey) === reply ? question : undefined
}

/**
 * Evaluates a chain for a request. If the datapath checks server names and a rule asks for one, a second evaluation
 * collects all that the chain would accept. It leaves the rule that denies the others in `deniedBy`.
 */
function judgeRequest(sim: Simulation, port: VirtualPort, chain: VirtualChain): ChainVerdict {
  const { context, steps } = sim
  if (port.kind !== 'bridge' || chain !== port.inbound || !hasNamesInDatapath(port))
    return judge(sim, chain, 'forward')
  context.allowedNames = 'any'
  context.matchedName = false
  const verdict = judge(sim, chain, 'forward')
  if (context.matchedName && verdict === 'accept') {
    const names: string[] = []
    context.allowedNames = names
    sim.steps = undefined
    if (judge(sim, chain, 'forward') !== 'accept')
      sim.inspection = {
        port,
        sender: 'client',
        connection: undefined,
        names: [...new Set(names)].sort(),
      }
    sim.steps = steps
  }
  context.allowedNames = undefined
  return verdict
}

function judge(
  sim: Simulation,
  chain: VirtualChain,
  direction: 'forward' | 'return',
): ChainVerdict {
  const { context } = sim
  context.assumed = direction
  context.matchedDirection = false
  const verdict = runChain(sim, chain)
  context.assumed = undefined
  return verdict
}

/**
 * Returns a mark that identifies the rules of both chains and the side that opened the connection. Without a
 * side, the agent checks the connection's next reply.
 */
export function markOf({ inbound, outbound }: VirtualPort, opener?: PortSide): number {
  let mark = 0
  for (const chain of [inbound, outbound])
    if (chain !== undefined) mark = hashText(`${summaryOf(chain).mark}`, mark)
  return ((mark >>> 2) | (opener === undefined ? 0 : openedBy[opener])) >>> 0
}

/** Gives a TCP SYN a separate flow, so that denied connections can be reported. */
export function seeOpening(sim: Simulation): void {
  if (ipProto(sim.work) === protoTcp) sim.seeBits(flagsWord, tcpAck)
}
