/** The entries of ingress and egress lists that have decided about a traced packet. */

import type { RoundTrip } from '../forwarder/observe/round-trip.ts'
import type { TraceResult } from '../forwarder/observe/trace.ts'
import { type Names, replaceIds } from '../names/names.ts'
import type { TraceStep } from '../simulator/explain/step.ts'
import type { Endpoint } from '../topology/model.ts'
import { dnsPort } from '../topology/policy/dns-proxy.ts'
import {
  type Direction,
  formatEntry,
  matchesName,
  type PolicyEntry,
} from '../topology/policy/entry.ts'
import { isOfPolicy, originOfRule, type RuleOrigin } from '../topology/policy/ids.ts'
import { otherEndpointsOf, policyInForce } from '../topology/policy/in-force.ts'
import { dockerResolver, entriesOf, formatList } from '../topology/policy/list.ts'
import { hostCidrsOf, localityOf, mayOpen } from '../topology/policy/names.ts'
import type { Reader } from '../topology/store/store.ts'

/** The number of entries that a denial quotes. */
const quotedMax = 8

/** The entry of a list that has allowed a request. */
export interface AllowingEntry {
  readonly direction: Direction
  readonly entry: string
  /** The name of the stored list from which the entry comes. */
  readonly storedList?: string
}

/** A DNS entry that has not opened an address of its name. */
export interface Unopened {
  readonly entry: string
  /**
   * With `early`, the entry may open the address, but the packet has preceded the lookup. With `other-server`, the
   * address has no name, and `entry` allows a DNS server besides the proxy, or would have to.
   */
  readonly why: 'host' | 'reserved' | 'private' | 'early' | 'other-server'
  /** The name whose address was allowed until it expired, if `why` is `early`. */
  readonly expired?: string
}

/** Returns the direction of the list behind a rule or chain. The list need not exist any more. */
export function listDirectionOf(id: string): Direction | undefined {
  const side = /^policy:(ingress|egress):/.exec(id)?.[1]
  return side === 'ingress' || side === 'egress' ? side : undefined
}

/** Returns the chain that filters one direction of a container's port, whose inbound traffic is the egress. */
export function chainOf(reader: Reader, port: string, direction: Direction): string | undefined {
  return reader.get('port', port)?.[direction === 'egress' ? 'inboundChain' : 'outboundChain']
}

/** Returns whether an entry's protocol and ports match a connection. */
export function coversService(entry: PolicyEntry, protocol: string, port: number): boolean {
  const { first = port, last = port } = entry.ports ?? {}
  return (entry.protocol ?? protocol) === protocol && first <= port && port <= last
}

/**
 * Explains a denial by an egress list that has one of the destination's `names`. "Not in its egress list" would
 * contradict what the user has written. Returns undefined if no DNS entry has such a name and the port.
 * `expired` are the names for which the destination was allowed earlier.
 */
export function findUnopened(
  reader: Reader,
  endpoint: Endpoint,
  names: readonly string[],
  {
    dst,
    protocol,
    port,
  }: { readonly dst: string; readonly protocol: string; readonly port: number },
  expired: readonly string[] = [],
): Unopened | undefined {
  const cidrs = hostCidrsOf(reader, endpoint.host)
  const locality = localityOf(reader, cidrs, dst)
  const entries = entriesOf(policyInForce(reader, endpoint), 'egress')
  if (names.length + expired.length === 0)
    return locality === 'remote' ? findOtherServer(entries, protocol, port) : undefined
  const found = entries.flatMap((listed): Unopened | [] => {
    const { peer } = listed
    if (peer.kind !== 'dns' || !coversService(listed, protocol.replace('v6', ''), port)) return []
    const name = [...names, ...expired].find((candidate) => matchesName(peer.name, candidate))
    if (name === undefined) return []
    const entry = formatEntry(listed)
    if (mayOpen(peer.name, dst, locality))
      return { entry, why: 'early', ...(!names.includes(name) && { expired: name }) }
    return {
      entry,
      why: locality === 'host' ? 'host' : mayOpen(name, dst, locality) ? 'private' : 'reserved',
    }
  })
  return found.find(({ why }) => why === 'early') ?? found[0]
}

/** Finds the signs that a program with names in its list has a DNS server of its own, as nginx's `resolver` is. */
export function findOtherServer(
  entries: readonly PolicyEntry[],
  protocol: string,
  port: number,
): Unopened | undefined {
  const named = entries.filter(({ peer }) => peer.kind === 'dns')
  if (named.length > 0 && port === dnsPort) return { entry: '', why: 'other-server' }
  const server = entries.find(({ ports }) => ports?.first === dnsPort && ports.last === dnsPort)
  if (server === undefined || !named.some((entry) => coversService(entry, protocol, port)))
    return undefined
  return { entry: formatEntry(server), why: 'other-server' }
}

/** Returns the network of a list for a denial, if the container has lists on several. */
export function listNetworkOf(reader: Reader, endpoint: Endpoint): { readonly network?: string } {
  const hasOthers = otherEndpointsOf(reader, endpoint).some(({ policy }) => policy?.egress)
  return hasOthers ? { network: endpoint.network } : {}
}

/** Returns the reason for which a DNS entry has not applied, with a remedy. */
export function unopenedText({ entry, why, expired }: Unopened): string {
  if (expired !== undefined)
    return `the address of ${expired} expired; the container must look the name up again`
  const server = entry === '' ? 'another DNS server' : `"${entry}"`
  if (why === 'other-server')
    return (
      `not in its egress list, whose names do not cover the answers of ${server}; ` +
      `point the program at Docker's DNS server, ${dockerResolver}`
    )
  const reason = {
    host: 'never opens an address of the host; add an entry for host',
    reserved: 'never opens a reserved address; add an entry for the address',
    private:
      'is a wildcard, which never opens a private address, the LAN or a container; add the exact name',
    early: 'opens an address only after the container has looked it up',
  }[why]
  return `its egress entry "${entry}" ${reason}`
}

/** Returns the entries that have allowed the requests of the legs of a path. */
export function allowingEntries(
  reader: Reader,
  trips: readonly RoundTrip[],
): readonly AllowingEntry[] {
  return trips
    .flatMap(({ there, arrival }) => [there.typedSteps, arrival?.typedSteps ?? []])
    .flatMap((steps) =>
      steps.flatMap((step, at) => {
        if (step.code !== 'rule-match' || !accepts(step, steps[at + 1])) return []
        const { direction, entry, storedList } = originOfRule(reader, step.rule, step.dnsName) ?? {}
        if (direction === undefined || entry === undefined) return []
        return { direction, entry, ...(storedList && { storedList }) }
      }),
    )
}

/** Returns whether a rule of a list has accepted the packet. The rule of `internet` is a jump that may return. */
function accepts(step: TraceStep, next: TraceStep | undefined): boolean {
  if (step.code !== 'rule-match') return false
  if (step.action !== 'jump') return step.action === 'accept'
  return next?.code === 'rule-match' && next.action === 'accept' && !listDirectionOf(next.rule)
}

/** Quotes entries, as in `egress entry "db:5432" and ingress entry "app:5432"`. */
export function entriesText(entries: readonly AllowingEntry[]): string {
  return entries.map((entry) => `${entry.direction} entry ${quoteEntry(entry)}`).join(' and ')
}

function quoteEntry({ entry, storedList }: Pick<RuleOrigin, 'entry' | 'storedList'>): string {
  return `"${entry}"${storedList === undefined ? '' : ` of @${storedList}`}`
}

/** Describes the step `at` of a trace in the words of its list. Returns undefined for a step of any other chain. */
export function listStepText(
  reader: Reader,
  { typedSteps, port }: Pick<TraceResult, 'typedSteps' | 'port'>,
  at: number,
  names: Names,
): readonly string[] | undefined {
  const step = typedSteps[at]
  const before = typedSteps[at - 1]
  const isByRule = step?.code === 'drop' && ['rule-drop', 'rule-reject'].includes(step.reason)
  if (isByRule && before?.code === 'rule-match' && listDirectionOf(before.chain.id) !== undefined)
    return ['dropped: denied by the list']
  if (step === undefined || !('chain' in step) || !isOfPolicy(step.chain.id)) return undefined
  const direction = listDirectionOf(step.chain.id)
  if (direction === undefined) return []
  // Containers share chains, so only the path shows whose list this is. A load balancer has no such step.
  const last = typedSteps.slice(0, at).findLast((step) => 'port' in step)?.port ?? port
  const owner = chainOf(reader, last, direction) === step.chain.id ? last : undefined
  const list = `${direction} list${owner === undefined ? '' : ` of ${replaceIds(owner, names)}`}`
  if (step.code === 'observe-only') return [`${list}: passes only because of observe mode`]
  const rule = reader.get('rule', step.rule)
  const origin = originOfRule(reader, step.rule, step.dnsName)
  if (rule === undefined || origin === undefined) return undefined
  if (rule.action.kind === 'drop' || rule.action.kind === 'reject')
    return [`${list}: no entry matches in ${quoteList(origin.list)}`]
  const { serverName, dnsNames } = rule.condition ?? {}
  const proviso = serverName || dnsNames?.isTls ? ', if the TLS server name matches' : ''
  if (origin.entry !== undefined)
    return accepts(step, typedSteps[at + 1])
      ? [`${list}: allowed by ${quoteEntry(origin)}${proviso}`]
      : []
  if (rule.condition?.flow !== undefined) return [`${list}: allowed as a reply`]
  if (rule.condition?.ethSrc !== undefined) return [`${list}: already allowed at the load balancer`]
  return [`${list}: allows address resolution`]
}

/** Quotes the first entries of a list. */
export function quoteList(list: readonly string[]): string {
  const more = list.length > quotedMax ? ` and ${list.length - quotedMax} more` : ''
  return `"${formatList(list.slice(0, quotedMax))}"${more}`
}

/** Returns the text of a packet's trace, with the rules of lists in the words of their entries. */
export function withListSteps(reader: Reader, trace: TraceResult, names: Names): string {
  const [packet, ...rest] = trace.text.split('\n')
  const lines = rest.flatMap(
    (line, at) => listStepText(reader, trace, at, names)?.map((text) => `  ${text}`) ?? line,
  )
  return [packet, ...lines].join('\n')
}
