/** The verdict of `midonet trace A B`: whether A can reach B, and the reason if it cannot. */

import type { PathResult } from '../api/console-view.ts'
import type { RoundTrip } from '../forwarder/observe/round-trip.ts'
import type { TraceResult } from '../forwarder/observe/trace.ts'
import type { PathStatus } from '../forwarder/path-probe.ts'
import { type Names, replaceIds } from '../names/names.ts'
import { type Reason, reasonText } from '../simulator/explain/reason.ts'
import type { TraceStep } from '../simulator/explain/step.ts'
import { escapeControls } from '../text/escape.ts'
import type { Endpoint } from '../topology/model.ts'
import type { Reader } from '../topology/store/store.ts'
import { type DenyReason, denyReasonText, findDenyReason } from './deny-reason.ts'
import type { Path, PathFailure, Unchecked } from './path.ts'

/** A tunnel that carries smaller packets than the network's MTU. */
export type ReducedMtu = Pick<PathStatus, 'host' | 'mtu' | 'promised'>

/** The conclusion of a trace. The codes appear in the API and must not change. */
export type Verdict =
  | PathFailure
  | { readonly code: 'reachable'; readonly reducedMtu: ReducedMtu | undefined }
  | { readonly code: 'handled-by-router'; readonly reason: Reason | undefined }
  | { readonly code: 'partly-checked'; readonly unchecked: readonly Unchecked[] }
  | {
      readonly code: 'some-members-fail'
      readonly failing: number
      /** The other members whose paths were not fully checked. */
      readonly unchecked: number
      readonly members: number
      readonly failure: PathFailure
    }

/** The class of each verdict. */
export const results: Readonly<Record<Verdict['code'], PathResult>> = {
  reachable: 'reachable',
  'handled-by-router': 'reachable',
  'partly-checked': 'unknown',
  'some-members-fail': 'intermittent',
  'request-denied': 'unreachable',
  'reply-denied': 'unreachable',
  'tunnel-down': 'unreachable',
}

/** The steps that return an error to the sender. */
const errorSteps: ReadonlySet<TraceStep['code']> = new Set([
  'send-rejection',
  'send-icmp-error',
  'send-icmpv6-error',
])

/** Returns why a traced packet was dropped or rejected, or undefined if it was neither. */
export function findDenial(reader: Reader, trace: TraceResult): DenyReason | undefined {
  const { outcome, typedSteps, reasonCode, refusedBy } = trace
  const isRejected = outcome === 'consumed' && typedSteps.some(({ code }) => errorSteps.has(code))
  if (outcome !== 'drop' && !isRejected) return undefined
  return findDenyReason(reader, reasonCode ?? 'no-egress-port', refusedBy)
}

/** Returns why the request of a round trip does not arrive, or undefined if nothing denies it. */
export function findRequestDenial(
  reader: Reader,
  { resolution, there, arrival }: RoundTrip,
): DenyReason | undefined {
  return firstDenial(reader, resolution, [there, arrival])
}

/** Returns why the reply of a round trip does not arrive, or undefined if nothing denies it. */
export function findReplyDenial(reader: Reader, trip: RoundTrip): DenyReason | undefined {
  return firstDenial(reader, trip.backResolution, [trip.back, trip.backArrival])
}

/** The packet's own denial comes first, because a rule that drops everything also drops address resolution. */
function firstDenial(
  reader: Reader,
  resolution: TraceResult | undefined,
  traces: readonly (TraceResult | undefined)[],
): DenyReason | undefined {
  const [own] = traces.flatMap((trace) => (trace && findDenial(reader, trace)) ?? [])
  const cause = resolution && findDenial(reader, resolution)
  if (own !== undefined || resolution === undefined || cause === undefined) return own
  return {
    code: 'address-resolution',
    protocol: resolution.packet.includes('arp(') ? 'arp' : 'nd',
    cause,
  }
}

/** Returns the reason for two containers that share neither a bridge nor a router, or else undefined. */
export function separateRouters(
  reader: Reader,
  clients: readonly Endpoint[],
  servers: readonly Endpoint[],
): DenyReason | undefined {
  const networksOf = (all: readonly Endpoint[]) =>
    all.flatMap(({ network }) => reader.get('network', network) ?? [])
  const clientNetworks = networksOf(clients)
  const serverNetworks = networksOf(servers)
  const isJoined = clientNetworks.some((a) =>
    serverNetworks.some(
      (b) => a.bridge === b.bridge || (a.router !== undefined && a.router === b.router),
    ),
  )
  const from = clientNetworks[0]?.id
  const to = serverNetworks[0]?.id
  return isJoined || from === undefined || to === undefined
    ? undefined
    : { code: 'separate-routers', from, to }
}

/** Returns the path that explains the verdict best: one that fails, or else one that is not fully checked. */
export function decisivePath(paths: readonly Path[]): Path | undefined {
  // The verdict for a whole pool must not say that the network denies the request if one member receives it.
  const delivered =
    paths.find(({ failure }) => failure?.code === 'reply-denied') ??
    paths.find(
      ({ failure }) =>
        failure?.code === 'request-denied' && failure.cause.code === 'container-drops',
    )
  if (delivered !== undefined && paths.every(({ failure }) => failure)) return delivered
  return (
    paths.find(({ failure }) => failure) ??
    paths.find(({ unchecked }) => unchecked.length > 0) ??
    paths[0]
  )
}

/** Returns the verdict for all paths of a connection. */
export function verdictOf(paths: readonly Path[]): Verdict {
  const { failure, legs = [] } = decisivePath(paths) ?? {}
  const failing = paths.filter((path) => path.failure !== undefined).length
  const open = paths.filter(
    (path) => path.failure === undefined && path.unchecked.length > 0,
  ).length
  if (failure !== undefined)
    return failing === paths.length
      ? failure
      : { code: 'some-members-fail', failing, unchecked: open, members: paths.length, failure }
  // A connection may go to any member of a pool, and each can have parts of its own that were not checked.
  const parts = paths.flatMap((path) => path.unchecked)
  const unchecked = [...new Map(parts.map((part) => [JSON.stringify(part), part])).values()]
  if (unchecked.length > 0) return { code: 'partly-checked', unchecked }
  const trips = legs.flatMap((leg) => (leg.kind === 'port' ? [leg.trip] : []))
  const there = trips.at(-1)?.there
  if (there?.outcome === 'consumed') return { code: 'handled-by-router', reason: there.reasonCode }
  const narrow = trips.find(({ path }) => path !== undefined && path.mtu !== 0)?.path
  return {
    code: 'reachable',
    reducedMtu: narrow && { host: narrow.host, mtu: narrow.mtu, promised: narrow.promised },
  }
}

/** Returns the class of a verdict. */
export function resultOf({ code }: Verdict): PathResult {
  return results[code]
}

/** Returns a verdict as one sentence. `ends` are the source and the destination as the user typed them. */
export function verdictText(
  verdict: Verdict,
  ends: { readonly from: string; readonly to: string },
  names: Names,
): string {
  const from = replaceIds(escapeControls(ends.from), names)
  const to = replaceIds(escapeControls(ends.to), names)
  switch (verdict.code) {
    case 'reachable':
      return `${from} can reach ${to}, and replies return${mtuNote(verdict.reducedMtu, names)}`
    case 'handled-by-router':
      return `${from} can reach ${to}${verdict.reason === undefined ? '' : `: ${reasonText(verdict.reason)}`}`
    case 'partly-checked': {
      const parts = new Set(verdict.unchecked.map((gap) => uncheckedText(gap, names)))
      return `${from} to ${to} is allowed as far as it was checked: ${[...parts].join('; ')}`
    }
    case 'some-members-fail': {
      const bound = verdict.unchecked > 0 ? 'at least ' : ''
      const share = `${bound}${verdict.failing} of the ${verdict.members} pool members`
      return `connections from ${from} to ${to} fail for ${share}: ${failureText(verdict.failure, names)}`
    }
    case 'reply-denied':
      return `${from} can send to ${to}, but ${failureText(verdict, names)}`
    case 'request-denied':
      return `${from} cannot reach ${to}: ${failureText(verdict, names)}`
    case 'tunnel-down':
      return `${from} cannot reach ${to}: ${failureText(verdict, names)}; ${verdict.remedy ?? 'see midonet status'}`
  }
}

/** Returns the reason for which a connection fails. */
export function failureText(failure: PathFailure, names: Names): string {
  if (failure.code === 'tunnel-down' && failure.isHostDown)
    return `host ${replaceIds(failure.host, names)} is down or cut off`
  if (failure.code === 'tunnel-down')
    return `the tunnel to host ${replaceIds(failure.host, names)} delivers no packets`
  const prefix = failure.code === 'reply-denied' ? 'replies are dropped: ' : ''
  if (failure.code === 'reply-denied' && failure.cause.code === 'policy') {
    const owner = failure.cause.direction === 'egress' ? 'server' : 'client'
    return `${prefix}they match no tracked connection and no entry in the ${owner}'s ${failure.cause.direction} list`
  }
  return `${prefix}${denyReasonText(failure.cause, names)}`
}

/** Describes a part of a path that was not checked. */
export function uncheckedText(part: Unchecked, names: Names): string {
  const name = (id: string) => replaceIds(escapeControls(id), names)
  switch (part.code) {
    case 'external':
      return `the network beyond ${name(part.interface)} of host ${name(part.host)} was not checked`
    case 'behind-port':
      return `the path beyond port ${name(part.port)} was not checked`
    case 'firewall':
      return `the host's firewall was not checked (${escapeControls(part.reason)})`
    case 'other-host':
      return `the routes and the firewall of host ${name(part.host)} were not checked`
    case 'other-driver':
      return `Docker's rules for its network ${name(part.network)} were not checked`
    case 'container-interface':
      return `${name(part.port)} uses its interface ${name(part.interface)}, which is not on a MidoNet network`
    case 'container-routes':
      return `the routes of ${name(part.port)} are not readable here; run the trace on its host`
    case 'other-receiver':
      return `the request is delivered to ${name(part.port)} instead`
    case 'name-unresolved': {
      const text = `the addresses of ${part.name} are not known on this host, so the rules for them were not checked`
      if (part.otherwise === undefined) return text
      return `${text}; an address that no rule names is denied: ${denyReasonText(part.otherwise, names)}`
    }
    case 'remote-lookups':
      return `the DNS lookups of ${name(part.port)} are not known here; run the trace on its host`
    case 'unresolved':
      return `no MAC address is known for ${part.address} or its next hop, so it may not exist`
  }
}

function mtuNote(reduced: ReducedMtu | undefined, names: Names): string {
  if (reduced === undefined) return ''
  const { host, mtu, promised } = reduced
  const path = `the path MTU to host ${replaceIds(host, names)} is ${mtu} instead of ${promised}`
  return `; ${path}, so senders of larger packets receive an ICMP error`
}
