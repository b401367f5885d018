/** The selection of the lines of `midonet flows`. */

import type { FlowFilter } from '../../api/diagnostics.ts'
import type { Flow } from '../../api/inspect-view.ts'
import { blockHas, parseAddress, parseBlock } from '../../topology/cidr.ts'
import { type FlowLine, isAhead } from './history.ts'
import { isMerged, withMergedPeers } from './merged.ts'

/** The kernel's counters for allowed and denied packets use different clocks, which can be this far apart. */
const clockSkewMs = 50

/**
 * Returns the connections that match a filter, latest first. Each has one line, with its latest verdict. With
 * `dropped`, that is its latest denial, even if it has been allowed since.
 */
export function chooseFlows(
  allowed: readonly FlowLine[],
  denied: readonly FlowLine[],
  { from, to, name, port, protocol, dropped, since = 0 }: FlowFilter,
  containersOf: (name: string) => readonly string[] = () => [],
): readonly FlowLine[] {
  const rankOf = (flow: FlowLine) =>
    Date.parse(flow.last) +
    (flow.verdict === 'passed' ? 0 : clockSkewMs) -
    (isAhead(flow) ? Date.now() : 0)
  const latest = new Map<string, FlowLine>()
  for (const flow of [...(dropped === true ? [] : allowed), ...denied]) {
    const known = latest.get(connectionOf(flow))
    if (known === undefined || rankOf(known) < rankOf(flow)) latest.set(connectionOf(flow), flow)
  }
  const matcherFor = (text: string | undefined) =>
    text === undefined ? undefined : matcherOf(text, containersOf(text))
  const isFrom = matcherFor(from)
  const isTo = matcherFor(to)
  const isNamed = matcherFor(name)
  const chosen = [...latest.values()]
    .filter((flow) => (port ?? flow.port) === flow.port && Date.parse(flow.last) >= since)
    .filter((flow) => (protocol ?? flow.protocol) === flow.protocol)
    .filter((flow) => (isFrom?.source(flow) ?? true) && (isTo?.destination(flow) ?? true))
    .filter((flow) => isNamed === undefined || isNamed.source(flow) || isNamed.destination(flow))
  return withMergedPeers(chosen).toSorted((a, b) =>
    a.last > b.last ? -1 : a.last < b.last ? 1 : 0,
  )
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
    destination: ({ to, dst, protocol, dnsNames }: FlowLine) =>
      dnsNames?.includes(dnsName) === true || (protocol !== 'dns' && isMeant(to, dst)),
  }
}

/** Identifies a connection. The client's name separates tenants, and an aggregated record has only its cause. */
export function connectionOf(flow: Flow): string {
  const { from, to, src, dst, protocol, port, cause, causeCode } = flow
  // One address can have allowed and denied server names at the same time.
  if (causeCode === 'server-name') return [from, src, dst, port, cause].join('\n')
  // A denied lookup has a name instead of an address.
  return (
    src === '' && !isMerged(flow) ? [from, to, cause] : [from, src, dst || to, protocol, port]
  ).join('\n')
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
