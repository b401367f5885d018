/**
 * Network policies in the topology. Each list becomes a chain on the container's port:
 *
 *   accept replies, ARP and neighbor discovery ▸ accept each entry ▸ accept what a load balancer has admitted
 *   ▸ accept the external entries of the container's other lists ▸ accept each entry with its TLS server name
 *   ▸ reject egress, or drop ingress
 *
 * Container names, DNS names and `host` are address groups, and `internet` is a jump (peers.ts and
 * host-peers.ts). A chain's id is the hash of its content, so replicas share it. The last port to leave deletes it.
 * In a long list, the DNS names of each port share one rule, because their objects would not fit into a transaction.
 */

import { isDeepStrictEqual } from 'node:util'
import { protoIcmp, protoIcmpv6, protoSctp, protoTcp, protoUdp } from '../../../packet/extract.ts'
import { completeGroup } from '../../../topology/address-group.ts'
import { addressOf, hostCidr, isWithin } from '../../../topology/cidr.ts'
import { groupBy } from '../../../topology/group-by.ts'
import type { Condition, Endpoint, Network, Port } from '../../../topology/model.ts'
import {
  containerPeerOf,
  type Direction,
  type Peer,
  type PolicyEntry,
} from '../../../topology/policy/entry.ts'
import {
  admittedMac,
  dnsGroupId,
  hostGroupId,
  internetChainId,
  isOfPolicy,
  listChainId,
  listRuleId,
  openChainId,
  renamedGroupId,
} from '../../../topology/policy/ids.ts'
import { hasLongList, policyInForce } from '../../../topology/policy/in-force.ts'
import { entriesOf, hasLists, serviceOf } from '../../../topology/policy/list.ts'
import { localContainerAddresses } from '../../../topology/policy/local-containers.ts'
import { checkedPortsOf, checksAll, type Meaning } from '../../../topology/policy/name-check.ts'
import { peerGroupsOf, resolvePeer } from '../../../topology/policy/name-scope.ts'
import { hostCidrsOf } from '../../../topology/policy/names.ts'
import { writtenListsOf } from '../../../topology/policy/stored.ts'
import { referenceMark, referencesOf } from '../../../topology/references.ts'
import { referrers } from '../../../topology/referrers.ts'
import type { Draft, Reader } from '../../../topology/store/store.ts'
import { ensureHostGroup, ensureInternetChain, type HostAddresses } from './host-peers.ts'
import { ensurePeerGroup } from './peers.ts'
import { etherTypes, type Line, numbered, ofDiscovery } from './security-group.ts'

const accept = { kind: 'accept' } as const
/** A client learns at once that its connection is denied, but the outside learns nothing about a container. */
const denials = { egress: { kind: 'reject' }, ingress: { kind: 'drop' } } as const
/** The addresses outside its subnets with which a container can reach its neighbors. */
const linkRanges = ['224.0.0.0/3', 'fe80::/10', 'ff02::/16'] as const
const replies: Line = [{ flow: { is: 'return' } }, accept]
const protocolNumbers = {
  tcp: [protoTcp],
  udp: [protoUdp],
  sctp: [protoSctp],
  icmp: [protoIcmp, protoIcmpv6],
} as const

/** The chains of a port. */
type Filters = Pick<Port, 'inboundChain' | 'outboundChain'>

/** Creates the chains of an endpoint's policy, unless they exist, and returns them as fields of its port. */
export function putPolicy(draft: Draft, endpoint: Endpoint, addresses: HostAddresses): Filters {
  const network = draft.get('network', endpoint.network)
  if (!hasLists(endpoint.policy) || network === undefined) return {}
  const plan = { reader: draft, endpoint, network, addresses }
  return {
    inboundChain: putList(draft, { ...plan, direction: 'egress' }),
    outboundChain: putList(draft, { ...plan, direction: 'ingress' }),
  }
}

/** Brings the chains of endpoints up to date after a change of their container's networks or of a name's meaning. */
export function renewLists(draft: Draft, endpoints: readonly Endpoint[]): void {
  for (const endpoint of endpoints) {
    const port = draft.get('port', endpoint.id)
    if (port === undefined || !isOfPolicy(port.inboundChain ?? '')) continue
    const filters = putPolicy(draft, endpoint, () => hostCidrsOf(draft, endpoint.host))
    const renewed = { ...port, ...filters }
    if (isDeepStrictEqual(port, renewed)) continue
    draft.put('port', renewed)
    releasePolicy(draft, port)
  }
}

/** The inputs of one list's chain. */
interface ListPlan {
  readonly reader: Reader
  readonly endpoint: Endpoint
  readonly network: Network
  readonly direction: Direction
  readonly addresses: HostAddresses
}

function putList(draft: Draft, plan: ListPlan): string {
  const { endpoint, network, direction } = plan
  const { policy } = endpoint
  if (policy?.[direction] === undefined) {
    if (draft.get('chain', openChainId) !== undefined) return openChainId
    draft.put('chain', { id: openChainId })
    for (const rule of numbered(openChainId, [replies])) draft.put('rule', rule)
    return openChainId
  }
  const inForce = policyInForce(draft, endpoint)
  const entries = entriesOf(inForce, direction)
  const all: readonly IndexedEntry[] = hasLongList(draft, endpoint)
    ? withMergedNames(entries)
    : entries.map((parsed, entry) => ({ ...parsed, entry }))
  const ownCount = policy[direction].length
  const own = all.filter(({ entry }) => entry < ownCount)
  const unchecked = (some: readonly IndexedEntry[]) =>
    some.filter((entry) => !checksAll(entry, endpoint))
  const checked = all.flatMap((entry): IndexedEntry | [] => {
    const ports = checkedPortsOf(entry, endpoint)
    return ports === undefined ? [] : { ...entry, protocol: 'tcp', ports, isTls: true }
  })
  const aliases = own.flatMap((entry) => {
    const peer = entry.names === undefined ? containerPeerOf(entry.peer) : undefined
    // Docker resolves an alias without the proxy, and such a container would be open under any server name.
    return entry.peer.kind === 'dns' && peer !== undefined && !entry.isTls ? { ...entry, peer } : []
  })
  const lines: readonly ListLine[] = [
    ...preambleOf(network).map((line) => ({ line })),
    ...listLines([...unchecked(own), ...aliases], plan),
    ...(direction === 'ingress' && all.length > 0 ? admittedBy(network) : []).map((line) => ({
      line,
    })),
    ...sharedLines(unchecked(all.slice(own.length)), checked, plan),
    { line: [undefined, denials[direction]] },
  ]
  // Containers that get equal entries from different stored lists do not share a chain, so that a rule has one origin.
  const written = writtenListsOf(draft, endpoint, direction)
  const chain = listChainId(direction, [inForce?.[direction], policy.observes, lines, ...written])
  if (draft.get('chain', chain) !== undefined) return chain
  for (const { peer, names } of [...all, ...aliases])
    if (names === undefined) ensurePeer(draft, peer, plan)
  draft.put('chain', { id: chain, ...(policy.observes === true && { observes: true }) })
  for (const [position, { line, entry }] of lines.entries()) {
    const [condition, action] = line
    const id = listRuleId(chain, position, entry)
    draft.put('rule', { id, chain, position, ...(condition && { condition }), action })
  }
  return chain
}

/** An entry with its index in the list. With `names`, it stands for all DNS entries with its ports. */
type IndexedEntry = PolicyEntry & { readonly entry: number; readonly names?: string[] }

function withMergedNames(entries: readonly PolicyEntry[]): readonly IndexedEntry[] {
  const groups = groupBy([...entries.entries()], ([at, parsed]) =>
    parsed.peer.kind === 'dns' ? serviceOf(parsed) : String(at),
  )
  return [...groups.values()].flatMap((group) => {
    const names = group.flatMap(([, { peer }]) => (peer.kind === 'dns' ? peer.name : []))
    return group
      .slice(0, 1)
      .map(([entry, first]) => ({ ...first, entry, ...(names.length > 0 && { names }) }))
  })
}

/** A rule, with the index of the entry that it implements. */
interface ListLine {
  readonly line: Line
  readonly entry?: number
}

function listLines(entries: readonly IndexedEntry[], plan: ListPlan): readonly ListLine[] {
  return entries.flatMap((entry) =>
    linesOf(entry, plan).map((line) => ({ line, entry: entry.entry })),
  )
}

/**
 * An entry of another network's list opens the outside and the host, but not the containers of this network. The
 * checks of server names come last, so that a connection that another entry allows is not read.
 */
function sharedLines(
  entries: readonly IndexedEntry[],
  withTls: readonly IndexedEntry[],
  plan: ListPlan,
): readonly ListLine[] {
  const { network, direction } = plan
  const isWide = ({ peer }: PolicyEntry) => peer.kind === 'any' || peer.kind === 'cidr'
  const wide = entries.filter(isWide)
  const subnets = [...network.subnets, ...network.subnets6]
  // The host appears with the gateway's address, which is inside the subnet.
  const viaGateways = wide.flatMap((entry) =>
    gatewaysOf(network)
      .filter((address) => entry.peer.kind !== 'cidr' || isWithin(address, entry.peer.cidr))
      .map((address) => ({ ...entry, peer: { kind: 'cidr', cidr: hostCidr(address) } as const })),
  )
  const own = wide.length === 0 ? [] : subnets.map(({ subnet }) => subnet)
  const link = wide.length === 0 ? [] : [...own, ...linkRanges]
  const checked = listLines(withTls, plan)
  // A name may resolve to a neighbor, which the next rules would deny.
  const checkedOnLink = own.flatMap((subnet) =>
    checked.map(
      ({ line: [condition, action], ...origin }): ListLine => ({
        ...origin,
        line: [{ ...condition, ...peerWithin(direction, subnet) }, action],
      }),
    ),
  )
  return [
    ...listLines([...entries.filter((entry) => !isWide(entry)), ...viaGateways], plan),
    ...checkedOnLink,
    ...link.map((is): ListLine => ({ line: [peerWithin(direction, is), denials[direction]] })),
    ...listLines(wide, plan),
    ...checked,
  ]
}

function gatewaysOf({ subnets, subnets6 }: Network): readonly string[] {
  return [...subnets, ...subnets6].flatMap(({ gateway }) => (gateway ? addressOf(gateway) : []))
}

function peerWithin(direction: Direction, is: string): Condition {
  return direction === 'egress' ? { dst: { is } } : { src: { is } }
}

/** Returns the rules that accept replies, ARP and neighbor discovery. */
export function preambleOf({ subnets6 }: Network): readonly Line[] {
  // A router forwards these ICMPv6 types like any other packet, so they are accepted only within the link.
  const link = ['ff02::/16', 'fe80::/10', ...subnets6.map(({ subnet }) => subnet)]
  return [
    replies,
    [{ ethType: { is: etherTypes.arp } }, accept],
    ...link.map((is): Line => [{ ...ofDiscovery, dst: { is } }, accept]),
  ]
}

/** Containers can choose a MAC address but not the gateway's IP address, and for the host it is the reverse. */
function admittedBy(network: Network): readonly Line[] {
  const gateways = network.router === undefined ? [] : gatewaysOf(network)
  return gateways.map(
    (gateway): Line => [
      { ethSrc: { is: { address: admittedMac } }, src: { is: hostCidr(gateway) } },
      accept,
    ],
  )
}

/** Returns the conditions for the protocols and ports of an entry, except for the port that a plain entry checks. */
function servicesOf(entry: IndexedEntry, meaning: Meaning): readonly Condition[] {
  const { peer, protocol, ports, isTls, names } = entry
  const checked = isTls ? undefined : checkedPortsOf(entry, meaning)
  if (checked !== undefined) return servicesAround(ports, checked)
  if (protocol === undefined) return [{}]
  const services = protocolNumbers[protocol].map((is) => ({
    protocol: { is },
    ...(ports && { dstPorts: { is: ports } }),
    ...(isTls && !names && peer.kind === 'dns' && { serverName: peer.name }),
  }))
  // The later fragments of a datagram have no ports. The receiver cannot use them without the first one.
  return protocol === 'udp' ? [...services, { fragments: 'nonHeader' }] : services
}

type Ports = NonNullable<PolicyEntry['ports']>

function servicesAround(ports: Ports | undefined, checked: Ports): readonly Condition[] {
  const tcp = { is: protoTcp }
  if (ports === undefined)
    return [
      { protocol: { ...tcp, not: true } },
      { protocol: tcp, dstPorts: { is: checked, not: true } },
    ]
  return [
    { first: ports.first, last: checked.first - 1 },
    { first: checked.last + 1, last: ports.last },
  ].flatMap((is) => (is.first <= is.last ? { protocol: tcp, dstPorts: { is } } : []))
}

function linesOf(entry: IndexedEntry, plan: ListPlan): readonly Line[] {
  const { peer, isTls, names } = entry
  const services = servicesOf(entry, plan.endpoint)
  const action =
    peer.kind === 'internet'
      ? ({ kind: 'jump', chain: internetChainId(plan.endpoint.host, plan.direction) } as const)
      : accept
  const peers = names ? [{ dnsNames: { names, isTls: isTls === true } }] : conditionsOf(peer, plan)
  return [
    ...peers.flatMap((peer) => services.map((service): Line => [{ ...peer, ...service }, action])),
    ...renamedLines(entry, plan),
  ]
}

/** Returns the rules with which the containers that have had a name finish their TCP connections (renamed.ts). */
function renamedLines(
  { peer, protocol = 'tcp', ports }: PolicyEntry,
  plan: ListPlan,
): readonly Line[] {
  const { reader, endpoint, network, direction } = plan
  if (peer.kind !== 'container' || protocol !== 'tcp') return []
  // A first fragment may end before the flags.
  const established = {
    protocol: { is: protoTcp },
    isEstablished: true,
    fragments: 'unfragmented',
  } as const
  return peerGroupsOf(endpoint, network, peer)
    .flatMap((id) => reader.get('addressGroup', renamedGroupId(id)) ?? [])
    .filter((group) => completeGroup(reader, group).addresses.length > 0)
    .map(({ id }) => [
      { ...peerIn(direction, id), ...established, ...(ports && { dstPorts: { is: ports } }) },
      accept,
    ])
}

function peerIn(direction: Direction, is: string): Condition {
  return direction === 'egress' ? { dstGroup: { is } } : { srcGroup: { is } }
}

/** Returns the conditions of which one matches each address of a peer. */
function conditionsOf(
  peer: Peer,
  { endpoint, network, direction }: ListPlan,
): readonly Condition[] {
  const group = (id: string) => peerIn(direction, id)
  switch (peer.kind) {
    case 'any':
    case 'internet':
      return [{}]
    case 'cidr':
      return [peerWithin(direction, peer.cidr)]
    case 'dns':
      return [group(dnsGroupId(peer.name))]
    case 'container':
      return peerGroupsOf(endpoint, network, peer).map(group)
    case 'local-containers':
      return direction === 'egress'
        ? []
        : Object.values(localContainerAddresses).map((address) =>
            peerWithin(direction, hostCidr(address)),
          )
    case 'host':
      // As on Docker's bridge, the host also has the gateway's address.
      return [
        group(hostGroupId(endpoint.host)),
        ...gatewaysOf(network).map((gateway) => peerWithin(direction, hostCidr(gateway))),
      ]
  }
}

function ensurePeer(draft: Draft, peer: Peer, plan: ListPlan): void {
  const { endpoint, network, direction, addresses } = plan
  if (peer.kind === 'container')
    for (const resolved of resolvePeer(endpoint, peer)) ensurePeerGroup(draft, network, resolved)
  else if (peer.kind === 'host') ensureHostGroup(draft, endpoint.host, addresses)
  else if (peer.kind === 'internet') ensureInternetChain(draft, endpoint.host, direction, addresses)
  else if (peer.kind === 'dns' && draft.get('addressGroup', dnsGroupId(peer.name)) === undefined)
    draft.put('addressGroup', { id: dnsGroupId(peer.name), addresses: [] })
}

/** Deletes the generated objects that only a deleted port has used. */
export function releasePolicy(draft: Draft, { inboundChain, outboundChain }: Filters): void {
  for (const id of [inboundChain, outboundChain]) if (id !== undefined) releaseChain(draft, id)
}

function releaseChain(draft: Draft, id: string): void {
  if (!isOfPolicy(id) || draft.get('chain', id) === undefined) return
  for (const holder of draft.holders(referenceMark('chain', id)))
    if (holder.kind !== 'rule' || holder.value.chain !== id) return
  const rules = referrers(draft, 'rule', 'chain', id)
  for (const rule of rules) draft.delete('rule', rule.id)
  draft.delete('chain', id)
  for (const value of rules)
    for (const target of referencesOf({ kind: 'rule', id: value.id, value }))
      if (target.kind === 'chain') releaseChain(draft, target.id)
      else if (target.kind === 'addressGroup') releaseGroup(draft, target.id)
}

/** Deletes a generated address group, unless a rule uses it. */
export function releaseGroup(draft: Draft, id: string): void {
  if (!isOfPolicy(id)) return
  const holders = [...draft.holders(referenceMark('addressGroup', id))]
  if (holders.some(({ kind }) => kind !== 'groupedAddress')) return
  for (const holder of holders) draft.delete('groupedAddress', holder.id)
  draft.delete('addressGroup', id)
}
