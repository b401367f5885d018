/**
 * The chains of a container's own port. All packets of its connections pass this host, so the
 * datapath remembers these itself: a flow serves any number of connections, and a new one costs the
 * agent nothing.
 *
 * Rules that ask for a packet's direction are run for both answers. Where these agree the packet goes
 * on, and its connection is tracked; where only answers may pass, the datapath looks whether it is
 * one. Chains that translate or redirect keep their connections in flow state, as devices' do.
 */

import { openedBy } from '../packet/connection-life.ts'
import { etherTypeIpv6, protoIcmp, protoIcmpv6, protoTcp } from '../packet/extract.ts'
import { type FlowKey, turnKey } from '../packet/flow-key.ts'
import { etherType, flagsWord, ipProto, portsWord, tpSrc } from '../packet/key-fields.ts'
import { tcpAck } from '../packet/tcp.ts'
import { type ChainVerdict, runChain } from './chain/chain.ts'
import type { ChainSummary, VirtualChain, VirtualPort } from './device/device.ts'
import { mayRefuse } from './reject.ts'
import { senderOf } from './sender.ts'
import { echo4, echo6 } from './state/tuple.ts'
import { hashText } from './table/text-hash.ts'
import { isVlanAware } from './vlan.ts'
import type { Simulation } from './walk/simulation.ts'
import { mayConnect } from './walk/walk.ts'

/** Whether the datapath remembers the connections that a port's chains ask about. */
export function isTracked(port: VirtualPort): boolean {
  if (port.kind !== 'bridge' || !port.zone.zones.tracksPorts) return false
  if (port.vtep !== undefined) return false
  if (port.peer !== undefined || port.remote !== undefined || isVlanAware(port.bridge)) return false
  return [port.inbound, port.outbound].every((chain) => chain === undefined || isPlain(chain))
}

function isPlain(chain: VirtualChain): boolean {
  return summaryOf(chain).isPlain
}

/** What a chain and all that it jumps to are; worked out again when any rule has changed. */
function summaryOf(chain: VirtualChain): ChainSummary {
  const { count } = chain.revision
  if (chain.summary?.revision === count) return chain.summary
  const reached = new Set<VirtualChain>()
  const summary = { revision: count, isPlain: reach(chain, reached), mark: 0, chains: [...reached] }
  for (const { rules, observes } of reached) {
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

/** What a tracked port's chain decides; `accept` also where the datapath looks further. */
export function judgeTracked(
  sim: Simulation,
  port: VirtualPort,
  chain: VirtualChain,
  sender: PortSide,
): ChainVerdict {
  const { context } = sim
  const forward = judge(sim, chain, 'forward')
  if (!context.hasAsked || !mayConnect(sim)) return forward
  const isAllowed = forward === 'accept'
  const answer = judge(sim, chain, 'return')
  const { tracked: zone } = port.zone
  // A reply belongs to a connection that the other side has opened.
  const mark = markOf(port, sender === 'peer' ? 'workload' : 'peer')
  for (const one of [port.inbound, port.outbound])
    if (one !== undefined) for (const { tag } of summaryOf(one).chains) sim.tag(tag)
  if (isAllowed && answer === 'accept') {
    // What a group would refuse is told, and answers are not refused.
    if (sim.isObserved) {
      seeOpening(sim)
      if (sim.answers?.(zone, mark) === true) sim.isObserved = false
    }
    const owner = senderOf(sim, port)
    const track = { kind: 'track', zone, mark: (mark ^ openedBy.mask) >>> 0 } as const
    if (port.zone.zones.separatesOpening) seeOpening(sim)
    sim.connect(owner === undefined ? track : { ...track, owner })
    return 'accept'
  }
  if (!isAllowed && answer !== 'accept') return forward
  if (isAllowed || sim.isFlood) {
    // Where copies go several ways, one that may not must not end the others.
    context.unkeyed = true
    return sim.answers?.(zone, mark) === true ? answer : forward
  }
  seeOpening(sim)
  const { inPort } = context.frame
  const isRefused = forward === 'reject' && inPort !== undefined && mayRefuse(sim)
  if (isRefused) sim.noteRefusal(inPort, 'rule-reject')
  sim.steps?.push({ code: 'replies-only' })
  sim.connect({ kind: 'checkReply', zone, mark, isRefused })
  return 'accept'
}

/**
 * Whether today's rules would let the question pass that a packet answers: one that has left by
 * the port, or has come in by it.
 */
export function allowsQuestion(
  sim: Simulation,
  port: VirtualPort,
  answer: FlowKey,
  hasLeft: boolean,
): boolean {
  const question = questionOf(answer)
  const chain = hasLeft ? port.outbound : port.inbound
  if (question === undefined || chain === undefined) return question !== undefined
  sim.start(question)
  const { context } = sim
  context.enter(0, hasLeft ? undefined : port)
  context.frame.outPort = hasLeft ? port : undefined
  context.begin(port.zone, question)
  return judge(sim, chain, 'forward') === 'accept' && !context.isHidden
}

/** Undefined for an ICMP error: what it quotes is not in the key. */
function questionOf(answer: FlowKey): FlowKey | undefined {
  const question = turnKey(answer)
  const isIpv6 = etherType(answer) === etherTypeIpv6
  if (ipProto(answer) !== (isIpv6 ? protoIcmpv6 : protoIcmp)) return question
  const { request, reply } = isIpv6 ? echo6 : echo4
  question[portsWord] = request
  return tpSrc(answer) === reply ? question : undefined
}

function judge(
  sim: Simulation,
  chain: VirtualChain,
  direction: 'forward' | 'return',
): ChainVerdict {
  const { context } = sim
  context.assumed = direction
  context.hasAsked = false
  const verdict = runChain(sim, chain)
  context.assumed = undefined
  return verdict
}

/**
 * Identifies the rules of both chains, and the side that has opened a connection. Without a side, the agent
 * checks the connection's next reply.
 */
export function markOf({ inbound, outbound }: VirtualPort, opener?: PortSide): number {
  let mark = 0
  for (const chain of [inbound, outbound])
    if (chain !== undefined) mark = hashText(`${summaryOf(chain).mark}`, mark)
  return ((mark >>> 2) | (opener === undefined ? 0 : openedBy[opener])) >>> 0
}

/** What opens a TCP connection has flows of its own: what is refused can be told then. */
function seeOpening(sim: Simulation): void {
  if (ipProto(sim.work) === protoTcp) sim.seeBits(flagsWord, tcpAck)
}
