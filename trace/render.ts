/** The steps of a path as text, and as the directions that the console draws. */

import type { PathDirection, PathHop } from '../api/console-view.ts'
import type { TraceResult } from '../forwarder/observe/trace.ts'
import type { HostPacket } from '../gateway/host/trace.ts'
import { type Names, replaceIds } from '../names/names.ts'
import { listStepText } from '../policy/decision.ts'
import type { TraceStep } from '../simulator/explain/step.ts'
import { stepText } from '../simulator/explain/step-text.ts'
import { escapeControls } from '../text/escape.ts'
import { isIpv6, withPort } from '../topology/cidr.ts'
import { memberChains } from '../topology/generated.ts'
import type { Rule } from '../topology/model.ts'
import type { Reader } from '../topology/store/store.ts'
import { uplinkChains } from '../topology/uplink.ts'
import { denyReasonText, memberOfChain } from './deny-reason.ts'
import type { Leg, Path } from './path.ts'
import { failureText, uncheckedText } from './verdict.ts'

/** The steps that repeat an earlier step or describe only the agent's bookkeeping. */
const omitted: ReadonlySet<TraceStep['code']> = new Set(['replies-only', 'delete-connection'])

/** Returns the request's direction, followed by the reply's if the request arrives. */
export function directionsOf(
  reader: Reader,
  { from, to }: { readonly from: string; readonly to: string },
  { legs, failure, unchecked }: Path,
  names: Names,
): readonly PathDirection[] {
  const describe = (order: readonly Leg[], isReply: boolean) => {
    const parts = order.map((leg) => describeLeg(reader, leg, isReply, names))
    const hops = parts.flatMap((part) => part.hops)
    return {
      steps: parts.flatMap((part) => part.steps),
      hops: hops.filter(
        ({ kind, id }, at) => kind !== hops[at - 1]?.kind || id !== hops[at - 1]?.id,
      ),
    }
  }
  const isRequestLost = failure !== undefined && failure.code !== 'reply-denied'
  const last = unchecked.at(-1)
  const request = {
    from,
    to,
    ...describe(legs, false),
    refusal: isRequestLost ? failureText(failure, names) : undefined,
    unchecked: isRequestLost || last === undefined ? undefined : uncheckedText(last, names),
  }
  const hasReply = legs.some((leg) => leg.kind === 'port' && leg.trip.back !== undefined)
  if (isRequestLost || (failure === undefined && !hasReply)) return [request]
  const refusal =
    failure?.code === 'reply-denied' ? denyReasonText(failure.cause, names) : undefined
  return [
    request,
    { from: to, to: from, ...describe(replyLegs(legs, failure !== undefined), true), refusal },
  ]
}

/** Returns the legs in the order of the reply, up to the one on which a failing reply is lost. */
function replyLegs(legs: readonly Leg[], fails: boolean): readonly Leg[] {
  const lost = legs.findLastIndex((leg) => {
    if (leg.kind === 'host') return false
    const { returned, backArrival, backResolution } = leg.trip
    return (
      returned?.port !== leg.port || backArrival?.outcome === 'drop' || backResolution !== undefined
    )
  })
  return legs.slice(fails ? Math.max(lost, 0) : 0).toReversed()
}

/** Returns a packet's addresses, with the destination port. */
export function packetText({ protocol, src, dst, dstPort }: HostPacket): string {
  return `${protocol} ${src} -> ${socketText(dst, dstPort)}`
}

function socketText(address: string, port: number): string {
  return port === 0 ? address : withPort(address, port)
}

function describeLeg(
  reader: Reader,
  leg: Leg,
  isReply: boolean,
  names: Names,
): Pick<PathDirection, 'steps' | 'hops'> {
  if (leg.kind === 'host') {
    const name = replaceIds(leg.host, names)
    const steps = isReply ? hostReplySteps(leg) : hostSteps(leg)
    return {
      steps: steps.map((step) => `host ${name}: ${step}`),
      hops: [{ kind: 'host', id: leg.host, name }],
    }
  }
  const { there, arrival, resolution, back, backArrival, backResolution } = leg.trip
  const [own, remote, neighbor] = isReply
    ? [back, backArrival, backResolution]
    : [there, arrival, resolution]
  const isOwnDenied = [own, remote].some((trace) => trace?.outcome === 'drop')
  const traces = (neighbor === undefined || isOwnDenied ? [own, remote] : [neighbor]).flatMap(
    (trace: TraceResult | undefined) => trace ?? [],
  )
  const steps = traces.flatMap(({ typedSteps }) => typedSteps)
  const textsOf = (trace: TraceResult) =>
    trace.typedSteps.flatMap((step, at) => {
      if (omitted.has(step.code)) return []
      const text = listStepText(reader, trace, at, names) ?? policyText(reader, step, names)
      return text ?? stepText(step, names)
    })
  return {
    steps: traces.flatMap(textsOf),
    hops: steps.flatMap((step): PathHop | [] => {
      if ('bridge' in step)
        return { kind: 'bridge', id: step.bridge.id, name: replaceIds(step.bridge.name, names) }
      if ('router' in step)
        return { kind: 'router', id: step.router.id, name: replaceIds(step.router.name, names) }
      return step.code === 'tunnel-output'
        ? { kind: 'host', id: step.host, name: replaceIds(step.host, names) }
        : []
    }),
  }
}

/** The steps for the rules of an uplink or a tenant's link. Their other actions change nothing in a request. */
const linkActions: Readonly<Record<string, string>> = {
  accept: 'passes without NAT',
  snat: 'the source is translated',
  dnat: 'the destination is translated',
}

/** Describes a rule match without the ids of rules and generated chains, which mean nothing to the user. */
function policyText(reader: Reader, step: TraceStep, names: Names): readonly string[] | undefined {
  const rule = step.code === 'rule-match' ? reader.get('rule', step.rule) : undefined
  if (step.code !== 'rule-match' || rule === undefined) return undefined
  const { chain, action } = step
  const link = reader.get('port', chain.id.split('-')[0])
  if (link?.kind === 'router' && Object.values(uplinkChains(link.id)).includes(chain.id)) {
    const text = linkActions[rule.action.kind]
    return text === undefined ? [] : [`port ${replaceIds(link.id, names)}: ${text}`]
  }
  const member = memberOfChain(reader, chain.id)
  if (member === undefined)
    return [
      `chain ${replaceIds(chain.name, names)}: rule ${rule.position}: ${replaceIds(action, names)}`,
    ]
  const direction = chain.id === memberChains(member.id).to ? 'ingress' : 'egress'
  return [`${direction} policy of ${replaceIds(member.id, names)}: ${memberRuleText(reader, rule)}`]
}

function memberRuleText(reader: Reader, { action, condition }: Rule): string {
  if (action.kind === 'jump')
    return `evaluates ${reader.get('chain', action.chain)?.name ?? action.chain}`
  if (action.kind === 'drop') return 'no rule allows the packet'
  return condition?.flow === undefined ? 'allows address resolution' : 'allowed as a reply'
}

function hostSteps({
  ingress,
  packet,
  trace: { mapping, outcome },
}: Leg & { readonly kind: 'host' }): readonly string[] {
  const after = 'packet' in outcome ? outcome.packet : packet
  const target =
    mapping &&
    socketText((isIpv6(packet.dst) ? mapping.address6 : mapping.address) ?? '', mapping.port)
  const first = [
    ...(ingress ? [`received on ${escapeControls(ingress)}`] : []),
    ...(mapping ? [`published port ${mapping.hostPort} is translated to ${target}`] : []),
  ]
  const source = after.src === packet.src ? [] : [`the source is translated to ${after.src}`]
  switch (outcome.kind) {
    case 'drop':
      return [...first, `dropped by the nftables table inet midonet (${outcome.rule})`]
    case 'no-route':
      return [...first, `dropped: no usable route (${outcome.error})`]
    case 'local':
      return [...first, 'delivered to the host itself']
    case 'external':
      return [...first, ...source, `routed through ${escapeControls(outcome.egress)}`]
    case 'uplink':
      return [...first, ...source, `routed through the uplink ${outcome.uplink.interface}`]
  }
}

function hostReplySteps({
  packet,
  trace: { mapping, outcome },
}: Leg & { readonly kind: 'host' }): readonly string[] {
  if (!('packet' in outcome)) return ['replies']
  const isTranslated = mapping !== undefined || outcome.packet.src !== packet.src
  return [`allowed as a reply${isTranslated ? ', and the NAT is reversed' : ''}`]
}
