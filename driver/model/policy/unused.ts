/** The entries of a container's lists that cannot match any connection, each with its cause and a remedy. */

import { completeGroup } from '../../../topology/address-group.ts'
import { cidrsOverlap, isIpv6, isWithin } from '../../../topology/cidr.ts'
import { addressesOfEndpoint } from '../../../topology/endpoint.ts'
import type { Endpoint, Network } from '../../../topology/model.ts'
import {
  type ContainerPeer,
  containerPeerOf,
  type Direction,
  describeLoopback,
  directions,
  formatEntry,
  type Peer,
  type PolicyEntry,
  parseEntry,
} from '../../../topology/policy/entry.ts'
import {
  hasLongList,
  isExternal,
  otherEndpointsOf,
  policyInForce,
} from '../../../topology/policy/in-force.ts'
import { entriesOf } from '../../../topology/policy/list.ts'
import { checkedPortsOf, checksAll } from '../../../topology/policy/name-check.ts'
import { peerGroupsOf, resolvePeer } from '../../../topology/policy/name-scope.ts'
import { patternsMatching } from '../../../topology/policy/names.ts'
import { isPublic } from '../../../topology/policy/ranges.ts'
import { referrers } from '../../../topology/referrers.ts'
import type { Reader } from '../../../topology/store/store.ts'
import { indexed } from '../../../values/cache.ts'
import { membersOfPeer, networksAround } from './peers.ts'
import { findPublishedPort } from './published-port.ts'

/** An entry without effect. */
export interface UnusedEntry {
  readonly direction: Direction
  readonly entry: string
  readonly reason: string
}

/** What the store does not know. */
export interface ContainerFacts {
  readonly networkName: (id: string) => string | undefined
  /** The addresses of the names that the user has added to the container's hosts file. */
  readonly extraHosts?: ReadonlyMap<string, string> | undefined
  /** The container's exposed ports, such as `80/tcp`. */
  readonly exposed?: readonly string[] | undefined
}

/** What the entries of an endpoint have in common. A list can have thousands, so it is computed once. */
interface Surroundings extends ContainerFacts {
  readonly reader: Reader
  readonly endpoint: Endpoint
  readonly network: Network
  readonly others: readonly Endpoint[]
  /** The egress entries in force. */
  readonly egress: readonly PolicyEntry[]
  /** Present with a long list, whose DNS names have no groups of containers. It has their names on the network. */
  readonly aliases: ReadonlySet<string> | undefined
}

/** One entry in its place. */
interface Subject extends Surroundings {
  readonly direction: Direction
  readonly text: string
  /** The endpoints on which the entry is in force, or which allow its traffic anyway. */
  readonly places: readonly Endpoint[]
  /** The entry is from a stored list or the host's default, which also serve containers of the other IP version. */
  readonly isCommon: boolean
}

/**
 * Returns the entries of an endpoint that cannot match. A label gives all networks of a container the same list, so an
 * entry that can match in another of its lists is no mistake.
 */
export function findUnusedEntries(
  reader: Reader,
  endpoint: Endpoint,
  facts: ContainerFacts,
): readonly UnusedEntry[] {
  if (endpoint.policy === undefined) return []
  const own = surroundingsOf(reader, endpoint, facts)
  if (own === undefined) return []
  const others = own.others.flatMap((other) => surroundingsOf(reader, other, facts) ?? [])
  return directions.flatMap((direction) =>
    (endpoint.policy?.[direction] ?? []).flatMap((text) => {
      const reason = findReason(own, direction, text)
      const canMatch = (other: Surroundings) =>
        other.endpoint.policy?.[direction]?.includes(text) === true &&
        findReason(other, direction, text) === undefined
      return reason === undefined || others.some(canMatch) ? [] : { direction, entry: text, reason }
    }),
  )
}

function surroundingsOf(
  reader: Reader,
  endpoint: Endpoint,
  facts: ContainerFacts,
): Surroundings | undefined {
  const network = reader.get('network', endpoint.network)
  if (network === undefined) return undefined
  const others = otherEndpointsOf(reader, endpoint)
  const egress = entriesOf(policyInForce(reader, endpoint), 'egress')
  const aliases = hasLongList(reader, endpoint) ? aliasesOn(reader, network) : undefined
  return { ...facts, reader, endpoint, network, others, egress, aliases }
}

function aliasesOn(reader: Reader, network: Network): ReadonlySet<string> {
  const names = networksAround(reader, network)
    .filter(({ bridge }) => bridge === network.bridge)
    .flatMap(({ id }) => referrers(reader, 'endpoint', 'network', id))
    .flatMap(({ id }) => reader.get('dockerName', id)?.names ?? [])
  return new Set(names.map((name) => name.toLowerCase()))
}

function findReason(around: Surroundings, direction: Direction, text: string): string | undefined {
  const { reader, endpoint, network, others, exposed } = around
  const entry = parseEntry(text, direction)
  const outward = others.filter((other) => hasEgress(reader, other))
  const places = isExternal(entry, network) ? [endpoint, ...outward] : [endpoint]
  const { writtenPolicy: written } = endpoint
  const isCommon =
    written?.[direction]?.includes(text) === false ||
    (direction === 'egress' && written?.isHostDefault === true)
  const subject = { ...around, direction, text, places, isCommon }
  return (
    reasonOf(entry.peer, subject) ??
    (direction === 'egress'
      ? findUnchecked(entry, subject)
      : findPublishedPort(reader, endpoint, entry, exposed))
  )
}

const withName = indexed(({ peer }: PolicyEntry) => (peer.kind === 'dns' ? [peer.name] : []))

/** Returns the reason if an entry that allows nothing without a server name never checks one. */
function findUnchecked(entry: PolicyEntry, subject: Subject): string | undefined {
  const { peer, ports, isTls } = entry
  const { endpoint, egress } = subject
  if (peer.kind !== 'dns' || ports === undefined || !checksAll(entry, endpoint)) return undefined
  if (hasMembers(peer, subject))
    return isTls && 'the name is the alias of a container, which /tls does not allow; remove /tls'
  const allowsAnyName = (other: PolicyEntry) => {
    const checked = checkedPortsOf(other, endpoint)
    return (
      (other.protocol ?? 'tcp') === 'tcp' &&
      (other.ports?.first ?? 0) <= ports.first &&
      (other.ports?.last ?? ports.last) >= ports.last &&
      (checked === undefined || checked.last < ports.first || checked.first > ports.last)
    )
  }
  const wider = patternsMatching(peer.name)
    .flatMap((name) => withName(egress, name))
    .find(allowsAnyName)
  return (
    wider &&
    `the entry ${formatEntry(wider)} allows the same connections with any server name; remove one of them`
  )
}

function hasEgress(reader: Reader, { network }: Endpoint): boolean {
  return reader.get('network', network)?.internal === false
}

function reasonOf(peer: Peer, subject: Subject): string | undefined {
  const { reader, places, extraHosts } = subject
  const isConfined = !places.some((place) => hasEgress(reader, place))
  const confined = 'an internal network does not reach the outside; remove the entry'
  switch (peer.kind) {
    case 'internet':
      return isConfined ? confined : undefined
    case 'local-containers':
      return subject.direction === 'egress' && !subject.isCommon
        ? 'it matches only clients; to reach a published port, write host:PORT'
        : undefined
    case 'dns': {
      const address = extraHosts?.get(peer.name)
      if (address !== undefined)
        return (
          "the name is in the container's extra_hosts, so it is never looked up; " +
          `write ${address === 'host-gateway' ? 'host' : address} in place of the name`
        )
      if (subject.aliases?.has(peer.name) === true)
        return `in a list of more than 256 entries, a DNS name matches no container; write ${peer.name}@NETWORK`
      if (!isConfined || hasMembers(peer, subject)) return undefined
      return peer.name.startsWith('*.')
        ? confined
        : `no running container has this alias, and ${confined}`
    }
    case 'cidr': {
      const { cidr } = peer
      const address = cidr.replace(/\/.*/, '')
      if (isWithin(address, '127.0.0.0/8') || cidr === '::1/128')
        return subject.direction === 'egress'
          ? describeLoopback(':PORT')
          : 'loopback traffic never leaves the container; for the Docker host, write host'
      if (cidr === '0.0.0.0/32' || cidr === '::/128')
        return 'no packet has this address; for all addresses, write any'
      const own = places.flatMap(addressesOfEndpoint)
      if (own.length > 0 && !own.some((address) => isIpv6(address) === isIpv6(cidr)))
        return subject.isCommon
          ? undefined
          : `the container has no IPv${isIpv6(cidr) ? 6 : 4} address; remove the entry`
      return isConfined && isPublic(cidr) && !isVirtual(cidr, subject) ? confined : undefined
    }
    case 'container':
      if (hasMembers(peer, subject)) return undefined
      return peer.network === undefined
        ? findOnOtherNetwork(peer, subject)
        : findMissingNetwork(peer.network, subject)
    default:
      return undefined
  }
}

function hasMembers(peer: Peer, { reader, endpoint, network, aliases }: Subject): boolean {
  if (peer.kind === 'dns' && aliases !== undefined) return false
  const named = containerPeerOf(peer)
  return (named ? peerGroupsOf(endpoint, network, named) : [])
    .flatMap((id) => reader.get('addressGroup', id) ?? [])
    .some((group) => completeGroup(reader, group).addresses.length > 0)
}

/** A bridge or router that the user manages may lead to any address. */
function isVirtual(cidr: string, { reader, network }: Subject): boolean {
  if ('org.midonet.router' in network.options || 'org.midonet.bridge' in network.options)
    return true
  return networksAround(reader, network)
    .flatMap(({ subnets, subnets6 }) => [...subnets, ...subnets6])
    .some(({ subnet }) => cidrsOverlap(cidr, subnet))
}

/** One list may be used for all networks of a container, so an entry that is also in the right list is no mistake. */
function findOnOtherNetwork(peer: ContainerPeer, subject: Subject): string | undefined {
  const { reader, endpoint, others, direction, text, networkName } = subject
  const hasPeer = (other: Endpoint) => {
    const network = reader.get('network', other.network)
    const members = resolvePeer(endpoint, peer).flatMap((resolved) =>
      network ? membersOfPeer(reader, network, resolved) : [],
    )
    return members.some(({ id }) => id !== other.id)
  }
  if (others.some(({ policy }) => policy?.[direction]?.includes(text))) return undefined
  const right = others.find(hasPeer)
  const where = right && (networkName(right.network) ?? right.network.slice(0, 12))
  return where && `${peer.name} is on network ${where}; move the entry to the list of that network`
}

function findMissingNetwork(wanted: string, subject: Subject): string | undefined {
  const { reader, network, networkName } = subject
  const names = networksAround(reader, network).map(({ id }) => networkName(id)?.toLowerCase())
  if (names.includes(undefined) || names.includes(wanted)) return undefined
  const prefixed = names.find((name) => name?.endsWith(`_${wanted}`))
  return (
    `no network named ${wanted} is on the same router; ` +
    (prefixed === undefined
      ? 'create both networks with the same org.midonet.router'
      : `write its full name, ${prefixed}`)
  )
}
