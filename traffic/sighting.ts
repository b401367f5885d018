/**
 * The conversion of a connection to the list entries that allow it. An egress list sees a packet as it is sent, and an
 * ingress list sees it as it is received, after any NAT.
 */

import { protoIcmp, protoIcmpv6, protoSctp, protoTcp, protoUdp } from '../packet/extract.ts'
import type { RecentContainers } from '../policy/recent.ts'
import { addressOf, hostCidr, isWithin, subnetOf } from '../topology/cidr.ts'
import { addressesOfEndpoint } from '../topology/endpoint.ts'
import type { Endpoint, Network } from '../topology/model.ts'
import { matchesEntry } from '../topology/policy/cover.ts'
import {
  asUnchecked,
  type Direction,
  isHttpsName,
  type PolicyEntry,
} from '../topology/policy/entry.ts'
import { policyInForce } from '../topology/policy/in-force.ts'
import { entriesOf as listedEntries } from '../topology/policy/list.ts'
import { isPublic } from '../topology/policy/ranges.ts'
import type { Reader } from '../topology/store/store.ts'
import { indexed } from '../values/cache.ts'
import type { Connection, End, Gap, Multicast } from './connection.ts'
import { entriesOf } from './entries.ts'
import { type NeighborDependencies, nameNeighbor } from './neighbor.ts'

/** The sources of the conversion. */
export interface SightingDependencies extends NeighborDependencies {
  readonly hostId: string
  /** Returns the addresses of the host's interfaces in CIDR notation. */
  readonly hostAddresses: () => readonly string[]
}

/** One end of a connection at an observed endpoint. */
export interface Sighting extends Omit<PolicyEntry, 'peer'> {
  readonly endpoint: string
  readonly direction: Direction
  /** The address of the other end. */
  readonly address: string
  /** The endpoint at the other end, if a list can name it. Its names may arrive later than the connection. */
  readonly other: string | undefined
  /** The TLS server name that the client has sent. Empty if it has sent anything else. */
  readonly serverName?: string
  /** Set if the client has sent nothing, so that an entry that checks the name would do as well. */
  readonly isSilent?: true
  /** Set if the server has accepted none of the TCP connections so far. */
  readonly isUnaccepted?: true
  /** Set for a multicast or broadcast. No ingress list can name the link-local address from which some are sent. */
  readonly multicast?: 'named' | 'link-local'
  /** Set for the many public peers that the kernel has merged. It replaces `address`. */
  readonly isInternet?: true
  /** Set for a client of the port proxy, which only `any` admits. */
  readonly isProxied?: true
}

/** The protocols that an entry can name, by IP protocol number. */
export const entryProtocols: ReadonlyMap<number, PolicyEntry['protocol']> = new Map([
  [protoTcp, 'tcp'],
  [protoUdp, 'udp'],
  [protoSctp, 'sctp'],
  [protoIcmp, 'icmp'],
  [protoIcmpv6, 'icmp'],
] as const)

const endpointsAt = indexed((endpoint: Endpoint) => addressesOfEndpoint(endpoint))

/** Returns an endpoint if it is on this host and in observe mode. */
export function observedEndpoint(
  { recent, hostId }: SightingDependencies,
  id: string,
): Endpoint | undefined {
  const endpoint = recent.endpoint(id)
  return endpoint?.host === hostId && endpoint.policy?.observes === true ? endpoint : undefined
}

/** Returns a connection as the egress list of its client sees it, or the ingress list of its server. */
export function sightingOf(
  { recent }: SightingDependencies,
  connection: Connection,
  direction: Direction,
): Sighting {
  const { client, server, arrival, merged, hello } = connection
  const isEgress = direction === 'egress'
  const endpoint = (isEgress ? client : server).port
  const peer: End = isEgress
    ? server
    : { port: client.port, address: arrival?.source ?? client.address }
  const port = isEgress ? connection.port : (arrival?.port ?? connection.port)
  const own = recent.endpoint(endpoint)
  // The list of a server behind SNAT sees one address for all clients.
  const isMerged =
    merged?.side === (isEgress ? 'server' : 'client') && isPublic(hostCidr(peer.address))
  return {
    endpoint,
    direction,
    protocol: entryProtocols.get(connection.protocol),
    ports: port === 0 ? undefined : { first: port, last: port },
    address: peer.address,
    other: own && findNeighbor(recent, own, peer.address, peer.port)?.id,
    ...(isMerged && { isInternet: true }),
    ...(connection.isUnaccepted && { isUnaccepted: true }),
    ...(isEgress && hello?.isSilent === false && { serverName: hello.name }),
    ...(isEgress && hello?.isSilent && { isSilent: true }),
  }
}

/** Returns the sightings of a forwarded connection at those of its ends that are observed. */
export function sightingsOf(
  dependencies: SightingDependencies,
  connection: Connection,
): readonly Sighting[] {
  const { client, server, path, verdict, arrival, unattributed } = connection
  const hello = connection.hello ?? unattributed?.earlierHello
  const isObserved = ({ port }: End) => observedEndpoint(dependencies, port) !== undefined
  if (connection.proxyVerdict !== undefined && verdict !== 'denied' && isObserved(server))
    return [{ ...sightingOf(dependencies, connection, 'ingress'), isProxied: true }]
  if (path === undefined && (hello === undefined || verdict === 'denied')) return []
  // The entry of a new connection depends on its hello, which is in another event. A rejected one has none.
  const isKnown = unattributed === undefined || hello !== undefined || connection.isUnaccepted
  const isEgress = isObserved(client) && isKnown
  const sightings = [
    ...(isEgress ? [sightingOf(dependencies, { ...connection, hello }, 'egress')] : []),
    ...(arrival && isObserved(server) ? [sightingOf(dependencies, connection, 'ingress')] : []),
  ]
  // A packet to port 0 must not become an entry for all ports.
  return sightings.filter(
    ({ protocol = 'icmp', ports }) => protocol === 'icmp' || ports !== undefined,
  )
}

/** Returns the sightings of a multicast at its sender, if that is observed, and at its listeners. */
export function sightingsOfMulticast(
  dependencies: SightingDependencies,
  { sender, group, port, listeners }: Multicast,
): readonly Sighting[] {
  const own = dependencies.recent.endpoint(sender.port)
  const isNamed = own !== undefined && addressesOfEndpoint(own).includes(sender.address)
  const shared = {
    protocol: 'udp',
    ports: { first: port, last: port },
    multicast: isNamed ? 'named' : 'link-local',
  } as const
  const senders = observedEndpoint(dependencies, sender.port) ? [sender.port] : []
  const sent = { ...shared, direction: 'egress', address: group, other: undefined } as const
  const received = { ...shared, direction: 'ingress', address: sender.address } as const
  return [
    ...senders.map((endpoint) => ({ ...sent, endpoint })),
    ...(isNamed ? listeners : []).map((endpoint) => ({
      ...received,
      endpoint,
      other: sender.port,
    })),
  ]
}

/** Returns whether a gap may hide connections of an endpoint. Those of a client also belong to its servers. */
export function isHiddenBy(
  { recent }: Pick<SightingDependencies, 'recent'>,
  { port, of }: Gap,
  endpoint: string,
): boolean {
  const lost = networkOf(recent, port)
  if (lost === undefined || port === endpoint) return true
  const { bridge, router } = networkOf(recent, endpoint) ?? {}
  return (
    of === 'sent' && (lost.bridge === bridge || (router !== undefined && lost.router === router))
  )
}

function networkOf(recent: RecentContainers, endpoint: string): Network | undefined {
  return recent.network(recent.endpoint(endpoint)?.network ?? '')
}

/** Finds the endpoint with an address on the bridge or router of `own`. `hint` is the port that the packet passed. */
function findNeighbor(recent: RecentContainers, own: Endpoint, address: string, hint: string) {
  const { bridge, router } = recent.network(own.network) ?? {}
  const fits = (attachment: Endpoint | undefined) => {
    const network =
      attachment &&
      addressesOfEndpoint(attachment).includes(address) &&
      recent.network(attachment.network)
    if (!network) return false
    return network.bridge === bridge || (router !== undefined && network.router === router)
  }
  const current = [recent.endpoint(hint), ...endpointsAt(recent.reader.list('endpoint'), address)]
  // The addresses of the outside must not cost a search of the removed endpoints.
  const isOutside = recent.reader.get('uplink', hint) !== undefined
  return current.find(fits) ?? (isOutside ? undefined : recent.removedEndpoints().find(fits))
}

/** Returns the entries that allow a sighting, under the names that this host knows for its other end. */
export function entriesFor(
  dependencies: SightingDependencies,
  sighting: Sighting,
): readonly PolicyEntry[] {
  const { recent, hostAddresses } = dependencies
  const { endpoint, direction, address } = sighting
  if (sighting.isInternet) return entriesOf({ ...sighting, keyword: 'internet' })
  if (sighting.isProxied) return entriesOf({ ...sighting, keyword: 'any' })
  const network = networkOf(recent, endpoint)
  const neighbor = network && nameNeighbor(dependencies, network, sighting)
  const gateways = subnetsOf(network).flatMap(({ gateway }) => gateway ?? [])
  const isHost =
    !neighbor && [...gateways, ...hostAddresses()].some((cidr) => addressOf(cidr) === address)
  const dnsNames = direction === 'egress' ? recent.dnsNames(endpoint, address) : []
  const keyword = isHost ? 'host' : undefined
  const entries = entriesOf({ ...sighting, neighbor, dnsNames, keyword })
  if (sighting.serverName !== undefined || sighting.isSilent) return entries
  return entries.map((entry) =>
    isListedUnchecked(recent, endpoint, entry) ? asUnchecked(entry) : entry,
  )
}

/** The connections that an entry with `/tcp` allows are not read, so they may need it. */
function isListedUnchecked(recent: RecentContainers, id: string, entry: PolicyEntry): boolean {
  return (
    isHttpsName(entry) &&
    listedEntries(policyInForce(recent.reader, recent.endpoint(id)), 'egress').some(
      (listed) => listed.isUnchecked && matchesEntry(listed, entry),
    )
  )
}

/** Returns whether the peer `internet` includes an address. See driver/model/policy/host-peers.ts. */
export function isInternet(
  { recent, hostAddresses }: SightingDependencies,
  address: string,
): boolean {
  if (!isPublic(hostCidr(address))) return false
  const local = [...hostAddresses().map(subnetOf), ...virtualSubnets(recent.reader)]
  return !local.some((subnet) => isWithin(address, subnet))
}

/** Returns whether an address is on a virtual network, where it can pass to any container. */
export function isVirtual({ recent }: SightingDependencies, address: string): boolean {
  return virtualSubnets(recent.reader).some((subnet) => isWithin(address, subnet))
}

function virtualSubnets(reader: Reader): readonly string[] {
  return reader.list('network').flatMap((network) => subnetsOf(network).map(({ subnet }) => subnet))
}

function subnetsOf(network: Network | undefined) {
  return network === undefined ? [] : [...network.subnets, ...network.subnets6]
}
