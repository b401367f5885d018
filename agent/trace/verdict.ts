/** The first sentence of a path between two names: whether they reach each other, and if not, why. */
import type { Conversation } from '../../forwarder/observe/round-trip.ts'
import type { TraceResult } from '../../forwarder/observe/trace.ts'
import type { PathStatus } from '../../forwarder/path-probe.ts'
import type { Reader } from '../../topology/store/store.ts'
import { causeOf } from '../flows/deny-reason.ts'
import { openTunnel } from '../status/host-problems.ts'

/** `from` and `to` as people have typed them. */
export function verdictOf(
  reader: Reader,
  { from, to }: { readonly from: string; readonly to: string },
  { there, arrival, back, path }: Conversation,
): string {
  for (const one of [there, arrival])
    if (one !== undefined && isRefused(one))
      return `${from} cannot reach ${to}: ${causeOf(reader, one.reason, one.refusedBy)}`
  switch (there.outcome) {
    case 'park':
      return `${from} reaches ${to} if the next hop answers: it has not been asked for its MAC address yet`
    case 'consumed':
      return `${from} reaches ${to}, which a router answers for: ${there.reason}`
    default:
  }
  if (path?.isSilent === true)
    return `${from} cannot reach ${to}: nothing that is sent to host ${path.host} arrives; ${openTunnel}`
  const narrow = path === undefined || path.mtu === 0 ? '' : `; ${tellNarrow(path)}`
  if (back === undefined) return `${from} can send to ${to}${narrow}`
  if (!isRefused(back)) return `${from} reaches ${to}, and answers come back${narrow}`
  return `${from} reaches ${to}, but no answer comes back: ${causeOf(reader, back.reason, back.refusedBy)}`
}

function tellNarrow({ host, mtu, promised }: PathStatus): string {
  return `the way to host ${host} carries packets of ${mtu} bytes, not ${promised}, and senders are told`
}

/** Whether a packet ends on its way, be it that its sender is told so. */
export function isRefused({ outcome, steps }: TraceResult): boolean {
  if (outcome !== 'consumed') return outcome === 'drop'
  return steps.some((step) => /^would send: (?:a refusal|ICMP)/.test(step))
}
