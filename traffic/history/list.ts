/** The selection of the lines of `midonet flows`. */

import type { FlowFilter } from '../../api/diagnostics.ts'
import type { Flow } from '../../api/inspect-view.ts'
import { blockHas, parseAddress, parseBlock } from '../../topology/cidr.ts'
import { type FlowLine, isAhead } from './history.ts'
import { isMerged, withMergedPeers } from './merged.ts'
import { attributePackets, destinationOf } from './server-names.ts'

/** The kernel's counters for allowed and denied packets use different clocks, which can be this far apart. */
const clockSkewMs = 50

/**
 * Returns the connections that match a filter, latest first. Each has one line for each server name, with its latest
 * verdict. With `dropped`, that is its latest denial, even if it has been allowed since.
 */
export function chooseFlows(
  allowed: readonly FlowLine[],
  denied: readonly FlowLine[],
  { from, to, name, port, protocol, dropped, since = 0 }: FlowFilter,
  containersOf: (name: string) => readonly string[] = () => [],
): readonly FlowLine[] {
  const all = attributePackets([...allowed, ...denied]).filter(
    ({ verdict }) => dropped !== true || verdict !== 'passed',
  )
  const matcherFor = (text: string | undefined) =>
    text === undefined ? undefined : matcherOf(text, containersOf(text))
  const isFrom = matcherFor(from)
  const isTo = matcherFor(to)
  const isNamed = matcherFor(name)
  const chosen = latestVerdicts(all)
    .filter((flow) => (port ?? flow.port) === flow.port && Date.parse(flow.last) >= since)
    .filter((flow) => (protocol ?? flow.protocol) === flow.protocol)
    .filter((flow) => (isFrom?.source(flow) ?? true) && (isTo?.destination(flow) ?? true))
    .filter((flow) => isNamed === undefined || isNamed.source(flow) || isNamed.destination(flow))
  return withMergedPeers(chosen).toSorted((a, b) =>
    a.last > b.last ? -1 : a.last < b.last ? 1 : 0,
  )
}

function latestVerdicts(flows: readonly FlowLine[]): readonly FlowLine[] {
  const isOfHello = ({ connections, isUnattributed }: FlowLine) =>
    connections !== undefined || isUnattributed === true
  const isOfAddress = (flow: FlowLine) =>
    !isOfHello(flow) && flow.verdict !== 'passed' && flow.causeCode !== 'server-name'
  // The denial of an address applies to all its names, until a later connection gets as far as its hello.
  const decisive = latestBy(
    flows.filter((flow) => isOfHello(flow) || isOfAddress(flow)),
    destinationOf,
  )
  const isOutdated = (flow: FlowLine) => {
    const latest = decisive.get(destinationOf(flow)) ?? flow
    if (flow.causeCode === 'server-name') return false
    return isOfHello(latest) ? isOfAddress(flow) : isOfHello(flow)
  }
  const current = flows.filter((flow) => !isOutdated(flow))
  return [...latestBy(current, connectionOf).values()]
}

function latestBy(
  flows: readonly FlowLine[],
  keyOf: (flow: FlowLine) => string,
): ReadonlyMap<string, FlowLine> {
  const rankOf = (flow: FlowLine) =>
    Date.parse(flow.last) +
    (flow.verdict === 'passed' ? 0 : clockSkewMs) -
    (isAhead(flow) ? Date.now() : 0)
  const latest = new Map<string, FlowLine>()
  for (const flow of flows) {
    const known = latest.get(keyOf(flow))
    if (known === undefined || rankOf(known) < rankOf(flow)) latest.set(keyOf(flow), flow)
  }
  return latest
}

/** Returns the tests for a filter: an address, a subnet, a DNS name, or a name that resolves to `containers`. */
function matcherOf(filter: string, containers: readonly string[]) {
  const selected = new Set([filter, ...containers])
  const block = filter.includes('/') ? parseBlock(filter) : undefined
  const dnsName = filter.toLowerCase().replace(/\.$/, '')
  const isMeant = (name: string, address: string) => {
    if (selected.has(name) || filter === address) return true
    if (block === undefined) return name !== address && name.startsWith(`${filter}.`)
    const parsed = parseAddress(address)
    return parsed !== undefined && blockHas(block, parsed)
  }
  return {
    source: ({ from, src }: FlowLine) => isMeant(from, src),
    // A container chooses the name of a denied lookup, which must not pass for the name of a service.
    destination: ({ to, dst, protocol, dnsNames = [], serverName }: FlowLine) =>
      (serverName === undefined ? dnsNames : [serverName]).includes(dnsName) ||
      (protocol !== 'dns' && isMeant(to, dst)),
  }
}

/** Identifies a connection. The client's name separates tenants, and an aggregated record has only its cause. */
export function connectionOf(flow: Flow): string {
  const { from, to, src, dst, port, cause, causeCode, serverName, isUnattributed } = flow
  // One address can have allowed and denied server names at the same time.
  if (serverName !== undefined || isUnattributed)
    return `${destinationOf(flow)}\n${serverName ?? ''}`
  if (causeCode === 'server-name') return [from, src, dst, port, cause].join('\n')
  // A denied lookup has a name instead of an address.
  return src === '' && !isMerged(flow) ? [from, to, cause].join('\n') : destinationOf(flow)
}

/**
 * The precedence of verdicts. The client's host forwards a packet that the server's host then denies, so a
 * denial is the more complete information.
 */
const precedence = ['passed', 'observed', 'refused']

/** Returns whether one host's line of a connection replaces another host's. */
export function isMoreDecisive(line: Flow, other: Flow): boolean {
  const order = precedence.indexOf(line.verdict) - precedence.indexOf(other.verdict)
  return order > 0 || (order === 0 && line.last > other.last)
}

/** Returns the names of the containers that some connections mention. */
export function containersIn(flows: readonly FlowLine[]): readonly { readonly name: string }[] {
  const names = flows.flatMap(({ from, to, src, dst, protocol }) => [
    ...(from === src ? [] : [from]),
    ...(to === dst || protocol === 'dns' ? [] : [to]),
  ])
  return [...new Set(names)].map((name) => ({ name }))
}
