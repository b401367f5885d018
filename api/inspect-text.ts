/** The wording that `midonet inspect` and the console share. */
import { unfilteredLabel } from '../names/option-names.ts'
import type { Bandwidth, EndpointSummary, Flow, FlowGap } from './inspect-view.ts'

/** Formats a flow's protocol and port, as in `tcp 80`. */
export function serviceText({ protocol, port }: Pick<Flow, 'protocol' | 'port'>): string {
  return port === 0 ? protocol || 'any' : `${protocol} ${port}`
}

/** Returns the label of a flow's verdict. */
export function verdictText({ verdict, isFixed }: Pick<Flow, 'verdict' | 'isFixed'>): string {
  if (isFixed) return 'fixed'
  return verdict === 'passed' ? 'allowed' : verdict === 'observed' ? 'would be denied' : 'denied'
}

/** Returns a flow's verdict with its cause, or with the entries that have allowed it. */
export function decisionText(
  flow: Pick<Flow, 'verdict' | 'isFixed' | 'cause' | 'allowedBy'>,
): string {
  if (flow.isFixed) return 'fixed: the lists allow it now'
  if (flow.cause !== '') return `${verdictText(flow)}: ${flow.cause}`
  return `${verdictText(flow)}${flow.allowedBy === undefined ? '' : ` by ${flow.allowedBy}`}`
}

type NamedFlow = Pick<Flow, 'protocol' | 'verdict' | 'dnsNames' | 'serverName' | 'isUnattributed'>

/** Returns the server name that a flow's client has sent, or else the names that it has resolved to the address. */
export function namesOf({ serverName, dnsNames = [] }: NamedFlow): readonly string[] {
  return serverName === undefined ? dnsNames : [serverName]
}

/** Returns whether traffic has passed whose names are only those of lookups. It may have been for any other name. */
export function isNamedByLookup({ protocol, verdict, dnsNames, serverName }: NamedFlow): boolean {
  const hasPassed = verdict !== 'refused' && protocol !== 'dns'
  return hasPassed && serverName === undefined && dnsNames !== undefined
}

/** Returns the remark on the names of a flow, or an empty text. */
export function nameRemark(flow: NamedFlow): string {
  if (flow.isUnattributed) return 'not attributed to a name'
  return isNamedByLookup(flow) ? 'by lookup' : ''
}

/** Returns a flow's destination, as in `a.example.com or b.example.com (192.0.2.1, by lookup)`. */
export function destinationText(flow: NamedFlow & Pick<Flow, 'to'>): string {
  const [name, ...details] = new Set([namesOf(flow).join(' or ') || flow.to, flow.to])
  const remarks = [...details, nameRemark(flow)].filter(Boolean).join(', ')
  return `${name}${remarks && ` (${remarks})`}`
}

/** Returns whether a gap is a time in which the agent did not run. */
export function isDowntime({ code }: FlowGap): boolean {
  return code === 'agent-down' || code === 'agent-killed'
}

const gapCauses: Readonly<Record<string, string>> = {
  overload: 'they had too many different addresses and ports',
  'too-many-names': 'they had too many different TLS server names',
  'no-sensor': 'the kernel cannot run or attach eBPF programs',
  'agent-failed': 'the agent failed to handle them; see its log',
}

/** Describes a gap. The text may have control characters. */
export function gapText(gap: FlowGap): string {
  const { code, container, host, reason, isOfDenials, first, last } = gap
  if (code === 'host-missing') return `The record of host ${host} is missing, because ${reason}.`
  if (code === 'truncated')
    return `The record of host ${host} is truncated. Add a filter, or run the command there.`
  const owner = `${container ? ` of ${container}` : ''}${host ? ` on host ${host}` : ''}`
  if (code === 'waiting')
    return `The latest connections${owner} are not recorded yet, because the agent is busy. Try again.`
  const time = first === undefined || last === undefined ? '' : ` ${spanText(first, last)}`
  if (code === 'agent-down')
    return `The agent${owner} was stopped${time}. The denials of that time are missing.`
  if (code === 'agent-killed')
    return `The agent${owner} was down${time}, after a crash or a kill. Connections of that time may be missing.`
  if (isOfDenials) return `Some denials${owner}${time} may be missing: its packets came too fast.`
  const kind = code === 'agent-failed' ? '' : ' allowed'
  return `Some${kind} connections${owner}${time} are missing: ${gapCauses[code] ?? code}.`
}

/** Describes the gaps of a response, and the latest three of the record, the oldest first. */
export function gapTexts(gaps: readonly FlowGap[]): readonly string[] {
  const timed = gaps
    .filter(({ last }) => last !== undefined)
    .toSorted((a, b) => Date.parse(a.last ?? '') - Date.parse(b.last ?? ''))
  const earlier = timed.length - 3
  return [
    ...(earlier > 0 ? [`Earlier gaps: ${earlier}. midonet flows --json lists them.`] : []),
    ...new Set([...timed.slice(-3), ...gaps.filter(({ last }) => !last)].map(gapText)),
  ]
}

function spanText(first: string, last: string): string {
  const withDay = (time: string, known: string) =>
    time.slice(time.startsWith(known.slice(0, 10)) ? 11 : 0, 19).replace('T', ' ')
  const start = withDay(first, new Date().toISOString())
  if (first.slice(0, 19) === last.slice(0, 19)) return `at ${start} UTC`
  return `from ${start} to ${withDay(last, first)} UTC`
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
