/** The verdict of `midonet trace A B`: whether A can reach B, and the reason if it cannot. */
import type { RoundTrip } from '../../forwarder/observe/round-trip.ts'
import type { TraceResult } from '../../forwarder/observe/trace.ts'
import type { PathStatus } from '../../forwarder/path-probe.ts'
import { type Reason, reasonText } from '../../simulator/explain/reason.ts'
import type { TraceStep } from '../../simulator/explain/step.ts'
import { type Names, replaceIds } from '../../text/names.ts'
import { tunnelRemedy } from '../../text/problem/agent.ts'
import type { Reader } from '../../topology/store/store.ts'
import { type DenyReason, denyReasonText, findDenyReason } from '../flows/deny-reason.ts'

/** A tunnel that carries smaller packets than the network's MTU. */
export type ReducedMtu = Pick<PathStatus, 'host' | 'mtu' | 'promised'>

/** The conclusion of a round-trip trace. The codes appear in the API and must not change. */
export type Verdict =
  | { readonly code: 'reachable' | 'one-way'; readonly reducedMtu: ReducedMtu | undefined }
  | { readonly code: 'request-denied' | 'reply-denied'; readonly cause: DenyReason }
  | { readonly code: 'next-hop-unresolved' }
  | { readonly code: 'handled-by-router'; readonly reason: Reason | undefined }
  | { readonly code: 'tunnel-down'; readonly host: string }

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

/** Returns the verdict for a traced request and its reply. */
export function verdictOf(reader: Reader, { there, arrival, back, path }: RoundTrip): Verdict {
  const requestCause = findDenial(reader, there) ?? (arrival && findDenial(reader, arrival))
  if (requestCause !== undefined) return { code: 'request-denied', cause: requestCause }
  if (there.outcome === 'park') return { code: 'next-hop-unresolved' }
  if (there.outcome === 'consumed') return { code: 'handled-by-router', reason: there.reasonCode }
  if (path?.isSilent === true) return { code: 'tunnel-down', host: path.host }
  const replyCause = back && findDenial(reader, back)
  if (replyCause !== undefined) return { code: 'reply-denied', cause: replyCause }
  const reducedMtu =
    path === undefined || path.mtu === 0
      ? undefined
      : { host: path.host, mtu: path.mtu, promised: path.promised }
  return { code: back === undefined ? 'one-way' : 'reachable', reducedMtu }
}

/** Returns a verdict as one sentence. `ends` are the source and the destination as the user typed them. */
export function verdictText(
  verdict: Verdict,
  ends: { readonly from: string; readonly to: string },
  names: Names,
): string {
  const from = replaceIds(ends.from, names)
  const to = replaceIds(ends.to, names)
  switch (verdict.code) {
    case 'reachable':
      return `${from} can reach ${to}, and replies return${mtuNote(verdict.reducedMtu, names)}`
    case 'one-way':
      return `${from} can send to ${to}${mtuNote(verdict.reducedMtu, names)}`
    case 'request-denied':
      return `${from} cannot reach ${to}: ${denyReasonText(verdict.cause, names)}`
    case 'reply-denied':
      return `${from} can send to ${to}, but replies are dropped: ${denyReasonText(verdict.cause, names)}`
    case 'next-hop-unresolved':
      return `${from} can reach ${to} if the next hop responds: its MAC address is not resolved yet`
    case 'handled-by-router':
      return `${from} can reach ${to}${verdict.reason === undefined ? '' : `: ${reasonText(verdict.reason)}`}`
    case 'tunnel-down':
      return `${from} cannot reach ${to}: ${tunnelDownText(verdict.host, names)}; ${tunnelRemedy}`
  }
}

/** Returns the description of a tunnel that delivers no packets. */
export function tunnelDownText(host: string, names: Names): string {
  return `the tunnel to host ${replaceIds(host, names)} delivers no packets`
}

function mtuNote(reduced: ReducedMtu | undefined, names: Names): string {
  if (reduced === undefined) return ''
  const { host, mtu, promised } = reduced
  const path = `the path MTU to host ${replaceIds(host, names)} is ${mtu} instead of ${promised}`
  return `; ${path}, so senders of larger packets receive an ICMP error`
}
