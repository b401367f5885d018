/** Deny reasons: the security group, rule, route or pool that is responsible for dropping a packet. */

import type { HostDrop, HostPacket } from '../gateway/host/trace.ts'
import { internalRuleName } from '../gateway/uplink/uplink-rule.ts'
import { type Names, replaceIds } from '../names/names.ts'
import {
  etherTypeArp,
  protoIcmp,
  protoIcmpv6,
  protoSctp,
  protoTcp,
  protoUdp,
} from '../packet/extract.ts'
import { listDirectionOf, type Unopened, unopenedText } from '../policy/decision.ts'
import { type Reason, reasonText } from '../simulator/explain/reason.ts'
import { type Ref, ref } from '../simulator/explain/step.ts'
import { escapeControls } from '../text/escape.ts'
import { formatPortList } from '../text/port-list.ts'
import { isHoldChain, isHoldEgressChain, parseMemberChain } from '../topology/generated.ts'
import type { Condition, Endpoint, Rule } from '../topology/model.ts'
import { type Direction, formatEntry } from '../topology/policy/entry.ts'
import { groupsRestrictEgress } from '../topology/policy/groups.ts'
import { isLocalContainerAddress } from '../topology/policy/local-containers.ts'
import { entryForProxy, type ProxyVerdict } from '../topology/port-proxy.ts'
import type { Reader } from '../topology/store/store.ts'

/** The commonly used fields of a rule's condition. Address groups are given by name. */
export type Match = Pick<
  Condition,
  'protocol' | 'dstPorts' | 'src' | 'dst' | 'srcGroup' | 'dstGroup' | 'invert'
>

/** The cause of a drop. The codes appear in the API and must not change. */
export type DenyReason =
  | {
      readonly code: 'security-group'
      readonly groups: readonly string[]
      readonly direction: 'inbound' | 'outbound'
      /** The conditions of the groups' accept rules. */
      readonly allowed: readonly Match[]
    }
  /** No entry of a container's list matches. */
  | {
      readonly code: 'policy'
      readonly direction: Direction
      /** The name, if the DNS proxy has denied it. */
      readonly lookup?: string
      /** Present if a DNS entry has the destination's name and port, but has not opened its address. */
      readonly unopened?: Unopened
      /** The id of the list's network, if the container has several. */
      readonly network?: string
      /** Present if the list at the other end has no matching entry either. It may be in observe mode. */
      readonly isByBothLists?: true
      /** The entry that the ingress list lacks, if NAT or the proxy hides the name of the client. */
      readonly ingressEntry?: string
    }
  /** The address and port are those of an entry that checks the name. `name` is empty if none was sent. */
  | { readonly code: 'server-name'; readonly name: string }
  /** Docker has not resolved the name of a listed container. `network` is that of a `NAME@NETWORK` entry. */
  | { readonly code: 'peer-not-found'; readonly name: string; readonly network: string | undefined }
  | {
      readonly code: 'rule'
      readonly rule: string
      readonly chain: Ref
      readonly position: number
      readonly action: 'drop' | 'reject'
      /** Undefined if the rule has no condition. */
      readonly match: Match | undefined
    }
  | {
      readonly code: 'route'
      readonly reason: Reason
      readonly route: string
      readonly router: Ref
      readonly dst: string
    }
  | { readonly code: 'no-healthy-member'; readonly pool: Ref }
  | { readonly code: 'member-absent'; readonly address: string }
  /** The proxy for IPv6 clients serves no container that a security group or a chain filters. */
  | { readonly code: 'not-proxied' }
  | { readonly code: 'container-starting' | 'security-group-source' | 'security-group-missing' }
  | {
      readonly code: 'address-resolution'
      readonly protocol: 'arp' | 'nd'
      readonly cause: DenyReason
    }
  /** `from` and `to` are network ids, and `port` is the id of a port. */
  | { readonly code: 'separate-routers'; readonly from: string; readonly to: string }
  | { readonly code: 'container-no-route'; readonly port: string; readonly address: string }
  | {
      readonly code: 'container-drops' | 'reply-misrouted'
      readonly port: string
      readonly src: string
    }
  | { readonly code: 'host-rule'; readonly rule: HostDrop; readonly interface: string | undefined }
  | { readonly code: 'host-no-route'; readonly address: string; readonly error: string }
  | { readonly code: 'not-routed'; readonly network: string }
  | { readonly code: 'firewall'; readonly chain: string }
  | { readonly code: 'loopback'; readonly address: string }
  | { readonly code: 'other'; readonly reason: Reason }

const hostDropTexts: Readonly<Record<HostDrop, string>> = {
  'foreign-source': "the host drops sources that are not in the router's subnets",
  'tunnel-port': 'containers may not use the UDP port or the inner addresses of the tunnels',
  'unpublished-port': 'the host forwards only published ports into a MidoNet network',
  'isolated-network': 'a network of another driver is reachable only through its published ports',
}

/** The number of accept rules that a description lists. Further rules are only counted. */
const listedRulesMax = 4

const protocolNames: ReadonlyMap<number, string> = new Map([
  [protoIcmp, 'icmp'],
  [protoTcp, 'tcp'],
  [protoUdp, 'udp'],
  [protoSctp, 'sctp'],
  [protoIcmpv6, 'icmpv6'],
  [etherTypeArp, 'arp'],
])

/** Returns the common name of an IP protocol, or of ARP. */
export function protocolName(protocol: number): string {
  return protocolNames.get(protocol) ?? `protocol ${protocol}`
}

/**
 * Looks up the cause of a drop. `deniedBy` is the id of the rule, route or VIP that last denied the packet. It
 * applies only if it fits `reason`, because it may stem from another copy of the packet.
 */
export function findDenyReason(reader: Reader, reason: Reason, deniedBy: string): DenyReason {
  switch (reason) {
    case 'rule-drop':
    case 'rule-reject':
    case 'rule-observed':
    case 'not-a-reply': {
      // The list of a short-lived container is deleted before its denials are reported.
      const direction = listDirectionOf(deniedBy)
      if (direction !== undefined) return { code: 'policy', direction }
      const rule = reader.get('rule', deniedBy)
      if (rule === undefined) break
      return denyReasonOfRule(reader, rule)
    }
    case 'blackhole-route':
    case 'reject-route': {
      const route = reader.get('route', deniedBy)
      if (route === undefined) break
      const router = ref(reader.get('router', route.router) ?? { id: route.router })
      return { code: 'route', reason, route: route.id, router, dst: route.dst }
    }
    case 'no-healthy-member': {
      const pool = reader.get('balancerPool', reader.get('vip', deniedBy)?.pool)
      if (pool === undefined) break
      return { code: 'no-healthy-member', pool: ref(pool) }
    }
  }
  return { code: 'other', reason }
}

/** Adds the missing entry to the denial of an ingress list, if the request is from `local-containers`. */
export function withIngressEntry(
  cause: DenyReason,
  { protocol, src, dstPort }: Pick<HostPacket, 'protocol' | 'src' | 'dstPort'>,
): DenyReason {
  if (cause.code !== 'policy' || cause.direction !== 'ingress') return cause
  if (!isLocalContainerAddress(src) || dstPort === 0) return cause
  const suffix = protocol === 'tcp' ? '' : `/${protocol}`
  return { ...cause, ingressEntry: `local-containers:${dstPort}${suffix}` }
}

/** Returns why the proxy for IPv6 clients denies the clients of a container's port, also in observe mode. */
export function findProxyReason(verdict: ProxyVerdict, port: number): DenyReason | undefined {
  if (verdict === 'allowed') return undefined
  if (verdict === 'filtered') return { code: 'not-proxied' }
  return { code: 'policy', direction: 'ingress', ingressEntry: formatEntry(entryForProxy(port)) }
}

/** Returns the endpoint whose security groups a generated chain implements, if there is one. */
export function memberOfChain(reader: Reader, chain: string): Endpoint | undefined {
  return reader.get('endpoint', parseMemberChain(chain)?.endpoint)
}

function denyReasonOfRule(reader: Reader, rule: Rule): DenyReason {
  const { id, chain, position, action, condition } = rule
  if (isHoldChain(chain) || isHoldEgressChain(chain)) return { code: 'container-starting' }
  if (id.startsWith(`${chain}-${internalRuleName}-`) && chain.endsWith('-out'))
    return { code: 'other', reason: 'internal-network' }
  const endpoint = memberOfChain(reader, chain)
  if (endpoint === undefined)
    return {
      code: 'rule',
      rule: id,
      chain: ref(reader.get('chain', chain) ?? { id: chain }),
      position,
      action: action.kind === 'reject' ? 'reject' : 'drop',
      match: condition && matchOf(reader, condition),
    }
  if (condition !== undefined) return { code: 'security-group-source' }
  const direction = parseMemberChain(chain)?.role === 'to' ? 'inbound' : 'outbound'
  return findGroupReason(reader, endpoint, direction) ?? { code: 'security-group-missing' }
}

/** Returns the denial by an endpoint's security groups, if it has any. Groups that allow all egress are left out. */
export function findGroupReason(
  reader: Reader,
  { securityGroups = [] }: Endpoint,
  direction: 'inbound' | 'outbound',
): DenyReason | undefined {
  if (securityGroups.length === 0) return undefined
  const isInbound = direction === 'inbound'
  const strict = securityGroups.filter((name) => !isInbound && groupsRestrictEgress(reader, [name]))
  const groups = strict.length > 0 ? strict : securityGroups
  const allowed = groups.flatMap((name) => allowedBy(reader, isInbound ? name : `${name}-out`))
  return { code: 'security-group', groups, direction, allowed }
}

/** Returns the conditions of the accept rules in a named chain, in order. */
function allowedBy(reader: Reader, name: string): readonly Match[] {
  const chain = reader.list('chain').find((candidate) => candidate.name === name)
  return reader
    .list('rule')
    .filter((rule) => rule.chain === chain?.id && rule.action.kind === 'accept')
    .sort((a, b) => a.position - b.position)
    .map(({ condition = {} }) => matchOf(reader, condition))
}

function matchOf(reader: Reader, condition: Condition): Match {
  const { protocol, dstPorts, src, dst, srcGroup, dstGroup, invert } = condition
  const named = (group: Condition['srcGroup']) =>
    group && { ...group, is: reader.get('addressGroup', group.is)?.name ?? group.is }
  return {
    protocol,
    dstPorts,
    src,
    dst,
    srcGroup: named(srcGroup),
    dstGroup: named(dstGroup),
    invert,
  }
}

/** Returns the text of a deny reason. With `names`, ids are replaced with names or abbreviated. */
export function denyReasonText(cause: DenyReason, names?: Names): string {
  const named = (id: string) => (names === undefined ? id : replaceIds(id, names))
  const nameOf = ({ name }: Ref) => named(name)
  switch (cause.code) {
    case 'security-group': {
      const verb = cause.direction === 'inbound' ? 'accepts' : 'allows its members to send'
      return `security group ${cause.groups.join(' and ')} ${verb} ${allowedText(cause.allowed)}`
    }
    case 'policy':
      return `${listsText(cause, named)}${ingressEntryText(cause.ingressEntry)}`
    case 'not-proxied':
      return 'the proxy for IPv6 clients would bypass a security group or chain; create the network with --ipv6'
    case 'server-name':
      return cause.name === ''
        ? 'its egress entry checks the TLS server name, but the connection has none'
        : `the TLS server name ${cause.name} is not in its egress list for this address`
    case 'peer-not-found':
      return cause.network === undefined
        ? `no running container is named ${cause.name} on its networks`
        : `the names on network ${cause.network} do not resolve across the router; use the address`
    case 'rule':
      return `rule ${cause.position} of ${nameOf(cause.chain)} ${cause.action}s ${trafficText(cause.match)}`
    case 'route':
      return `router ${nameOf(cause.router)} has a ${reasonText(cause.reason)} to ${cause.dst}`
    case 'no-healthy-member':
      return `no healthy member in pool ${nameOf(cause.pool)}`
    case 'member-absent':
      return `no container has the member's address ${cause.address}; start one with it, or remove the member`
    case 'container-starting':
      return 'the container is closed until its labels are applied'
    case 'security-group-source':
      return 'a member of a security group may send only from its assigned addresses'
    case 'security-group-missing':
      return "the security group in the container's label does not exist"
    case 'address-resolution': {
      const protocol = cause.protocol === 'arp' ? 'ARP' : 'neighbor discovery'
      return `${protocol} is denied: ${denyReasonText(cause.cause, names)}`
    }
    case 'separate-routers':
      return (
        `networks ${named(cause.from)} and ${named(cause.to)} are not on the same router; ` +
        'to join them, create both with -o org.midonet.router=NAME'
      )
    case 'container-no-route':
      return `${named(cause.port)} has no route to ${cause.address}`
    case 'container-drops':
      return `the kernel of ${named(cause.port)} drops packets from ${cause.src}; check its addresses and routes`
    case 'reply-misrouted':
      return `they are delivered to port ${named(cause.port)} with the source ${cause.src}`
    case 'host-rule':
      return hostDropTexts[cause.rule]
    case 'host-no-route':
      return `the host has no usable route to ${cause.address} (${cause.error})`
    case 'not-routed':
      return `there is no route to network ${named(cause.network)}, which is isolated, behind NAT or remote`
    case 'firewall':
      return `the host's firewall drops the connection in ${escapeControls(cause.chain)}`
    case 'loopback':
      return `a port on the host's loopback address ${cause.address} is reachable only from the host`
    case 'other':
      return reasonText(cause.reason)
  }
}

function ingressEntryText(entry: string | undefined): string {
  if (entry === undefined) return ''
  return entry.startsWith('any:')
    ? `; the proxy for IPv6 clients needs the entry ${entry}`
    : `; through a published port, the client is ${entry}`
}

function listsText(
  { direction, unopened, network, isByBothLists }: Extract<DenyReason, { code: 'policy' }>,
  named: (id: string) => string,
): string {
  const egress = `its egress list${network === undefined ? '' : ` on ${named(network)}`}`
  const ingress = "the destination's ingress list"
  if (unopened !== undefined)
    return `${isByBothLists ? `not in ${ingress}, and ` : ''}${unopenedText(unopened)}`
  const [first, second] = direction === 'egress' ? [egress, ingress] : [ingress, egress]
  return `not in ${first}${isByBothLists ? `, nor in ${second}` : ''}`
}

function allowedText(allowed: readonly Match[]): string {
  if (allowed.length === 0) return 'nothing'
  const listed = allowed.slice(0, listedRulesMax).map((match) => matchText(match) || 'everything')
  const more = allowed.length - listed.length
  return `only ${listed.join(', ')}${more > 0 ? `, ${more} more` : ''}`
}

function trafficText(match: Match | undefined): string {
  if (match === undefined) return 'all remaining traffic'
  const text = matchText(match)
  if (text === '') return 'matching traffic'
  const startsWithNoun = match.invert === true || (match.protocol ?? match.dstPorts) !== undefined
  return startsWithNoun ? text : `traffic ${text}`
}

/** Describes the commonly used fields of a condition. Returns an empty string if it has none of them. */
export function describeCondition(reader: Reader, condition: Condition | undefined): string {
  return condition === undefined ? '' : matchText(matchOf(reader, condition))
}

function matchText({ protocol, dstPorts, src, dst, srcGroup, dstGroup, invert }: Match): string {
  const outside = ({ not }: { readonly not?: boolean | undefined }) =>
    not ? 'addresses outside ' : ''
  const text = [
    protocol && `${protocol.not ? 'protocols other than ' : ''}${protocolName(protocol.is)}`,
    dstPorts && `${dstPorts.not ? 'ports other than ' : ''}${formatPortList(dstPorts.is)}`,
    src && `from ${outside(src)}${src.is}`,
    srcGroup && `from ${outside(srcGroup)}group ${srcGroup.is}`,
    dst && `to ${outside(dst)}${dst.is}`,
    dstGroup && `to ${outside(dstGroup)}group ${dstGroup.is}`,
  ]
    .filter((part) => part !== undefined)
    .join(' ')
  return invert === true ? `everything except ${text || 'matching traffic'}` : text
}
