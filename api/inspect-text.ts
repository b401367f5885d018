/** The wording that `midonet inspect` and the console share. */
import { unfilteredLabel } from '../names/option-names.ts'
import type { Bandwidth, EndpointSummary, Flow } from './inspect-view.ts'

/** Formats a flow's protocol and port, as in `tcp 80`. */
export function serviceText({ protocol, port }: Pick<Flow, 'protocol' | 'port'>): string {
  return port === 0 ? protocol || 'any' : `${protocol} ${port}`
}

/** Returns the label of a flow's verdict. */
export function verdictText({ verdict }: Pick<Flow, 'verdict'>): string {
  return verdict === 'passed' ? 'allowed' : verdict === 'observed' ? 'would be denied' : 'denied'
}

/** Returns a flow's verdict with its cause, or with the entries that have allowed it. */
export function decisionText(flow: Pick<Flow, 'verdict' | 'cause' | 'allowedBy'>): string {
  if (flow.cause !== '') return `${verdictText(flow)}: ${flow.cause}`
  return `${verdictText(flow)}${flow.allowedBy === undefined ? '' : ` by ${flow.allowedBy}`}`
}

/** Lists the DNS names of one address, as in `a.example.com or b.example.com or 3 more`. */
export function dnsNamesText({ dnsNames = [] }: Pick<Flow, 'dnsNames'>): string {
  const more = dnsNames.length > 2 ? [`${dnsNames.length - 2} more`] : []
  return [...dnsNames.slice(0, 2), ...more].join(' or ')
}

/** Returns the name of a flow's destination, with the DNS names under which the client knows it. */
export function destinationText(flow: Pick<Flow, 'to' | 'dnsNames'>): string {
  const names = dnsNamesText(flow)
  return names === '' || names === flow.to ? flow.to : `${names} (${flow.to})`
}

/** Summarizes a network policy, as in `ingress, egress (observe mode)`. */
export function listsText({ ingress, egress, observes }: EndpointSummary['lists'] = {}): string {
  const lists = [ingress && 'ingress', egress && 'egress'].filter(Boolean).join(', ')
  if (observes !== true) return lists
  return lists === '' ? 'observe mode' : `${lists} (observe mode)`
}

/** Formats bandwidth limits, as in `ingress 10 Mbit/s, egress 500 kbit/s`. */
export function bandwidthText({ ingressKbps, egressKbps }: Bandwidth): string {
  const limits = Object.entries({ ingress: ingressKbps, egress: egressKbps }).flatMap(
    ([direction, kbps]) => (kbps === undefined ? [] : `${direction} ${rateText(kbps)}`),
  )
  return limits.join(', ') || 'none'
}

function rateText(kbps: number): string {
  if (kbps >= 1e6) return `${kbps / 1e6} Gbit/s`
  return kbps >= 1e3 ? `${kbps / 1e3} Mbit/s` : `${kbps} kbit/s`
}

/** Describes the networks on which a container with a policy is open on purpose. */
export function unfilteredText(networks: readonly string[]): string {
  return `Its label ${unfilteredLabel} leaves it open on ${networks.join(', ')}.`
}
