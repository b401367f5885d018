/** The wording that `midonet inspect` and the console share. */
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

/** Returns the name of a flow's destination, with the DNS name under which the client knows it. */
export function destinationText({ to, dnsName }: Pick<Flow, 'to' | 'dnsName'>): string {
  return dnsName === undefined || dnsName === to ? to : `${dnsName} (${to})`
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
