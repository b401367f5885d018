/**
 * The conversion of a connection to the list entries that allow it. An egress list sees a packet as it is sent, and an
 * ingress list sees it as it is received, after any NAT.
 */

import type { Tuple } from '../forwarder/observe/one-way.ts'
import type { ConnectionRoute } from '../forwarder/observe/traffic.ts'
import type { SeenServerName } from '../forwarder/tls/seen-names.ts'
import { protoIcmp, protoIcmpv6, protoSctp, protoTcp, protoUdp } from '../packet/extract.ts'
import type { RecentContainers } from '../policy/recent.ts'
import { indexed } from '../text/cache.ts'
import { addressOf, hostCidr, isWithin, subnetOf } from '../topology/cidr.ts'
import { addressesOfEndpoint } from '../topology/endpoint.ts'
import type { Endpoint, Network } from '../topology/model.ts'
import { dnsPort } from '../topology/policy/dns-proxy.ts'
import type { Direction, PolicyEntry } from '../topology/policy/entry.ts'
import { dnsProxyAddress, dnsProxyAddress6 } from '../topology/policy/list.ts'
import { isPublic } from '../topology/policy/ranges.ts'
import type { Reader } from '../topology/store/store.ts'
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
  /** The TLS server name that the client has sent. */
  readonly serverName?: string
  /** Set if the client has sent nothing, so that an entry with `/tls` would do as well. */
  readonly isSilent?: true
  /** Set for the many public clients that the kernel has merged. It applies only to ingress, and replaces `address`. */
  readonly isInternet?: true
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

/** Returns the sightings of a connection at its client and at its server. */
export function sightingsOf(
  dependencies: SightingDependencies,
  { from, sent, trip, isInspected }: ConnectionRoute,
): readonly Sighting[] {
  const { recent } = dependencies
  const { receiver = '', received } = trip
  const client = observedEndpoint(dependencies, from)
  const server = observedEndpoint(dependencies, receiver)
  const isLookup =
    sent.dstPort === dnsPort && [dnsProxyAddress, dnsProxyAddress6].includes(sent.dst)
  const sightings: Sighting[] = []
  const add = (
    own: Endpoint,
    direction: Direction,
    packet: Tuple,
    address: string,
    hint: string,
  ) => {
    const protocol = entryProtocols.get(packet.protocol)
    const hasPorts = protocol !== undefined && protocol !== 'icmp'
    // The later fragments of a datagram have no port.
    if (hasPorts && packet.dstPort === 0) return
    const ports = hasPorts ? { first: packet.dstPort, last: packet.dstPort } : undefined
    const other = findNeighbor(recent, own, address, hint)?.id
    sightings.push({ endpoint: own.id, direction, protocol, ports, address, other })
  }
  // The client's sighting of an inspected connection follows with its server name.
  if (client !== undefined && !isLookup && !isInspected)
    add(client, 'egress', sent, sent.dst, receiver)
  if (server === undefined || received === undefined) return sightings
  // A load balancer evaluates the list before it hides a client on the server's own network.
  const isHairpin =
    trip.there.typedSteps.some(
      ({ code }) => code === 'balance-new' || code === 'balance-existing',
    ) && networkOf(recent, from)?.bridge === networkOf(recent, receiver)?.bridge
  add(server, 'ingress', received, isHairpin ? sent.src : received.src, from)
  return sightings
}

/** Returns the client's sighting of connections whose first bytes the agent has read. */
export function sightingOfName(
  dependencies: SightingDependencies,
  { from, dst: address, port, name, isSilent }: SeenServerName,
): Sighting | undefined {
  const client = observedEndpoint(dependencies, from)
  if (client === undefined) return undefined
  return {
    endpoint: from,
    direction: 'egress',
    protocol: 'tcp',
    ports: { first: port, last: port },
    address,
    other: findNeighbor(dependencies.recent, client, address, '')?.id,
    ...(name !== '' && { serverName: name }),
    ...(isSilent && { isSilent }),
  }
}

function networkOf(recent: RecentContainers, endpoint: string): Network | undefined {
  return recent.network(recent.endpoint(endpoint)?.network ?? '')
}

/** Finds the endpoint with an address on the bridge or router of `own`. `hint` is the port that the packet passed. */
export function findNeighbor(
  recent: RecentContainers,
  own: Endpoint,
  address: string,
  hint: string,
) {
  const { bridge, router } = recent.network(own.network) ?? {}
  const fits = (one: Endpoint | undefined) => {
    const network = one && addressesOfEndpoint(one).includes(address) && recent.network(one.network)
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
  if (sighting.isInternet && direction === 'ingress')
    return entriesOf({ ...sighting, keyword: 'internet' })
  const network = networkOf(recent, endpoint)
  const neighbor = network && nameNeighbor(dependencies, network, sighting)
  const gateways = subnetsOf(network).flatMap(({ gateway }) => gateway ?? [])
  const isHost =
    !neighbor && [...gateways, ...hostAddresses()].some((cidr) => addressOf(cidr) === address)
  const dnsNames = direction === 'egress' ? recent.dnsNames(endpoint, address) : []
  return entriesOf({ ...sighting, neighbor, dnsNames, keyword: isHost ? 'host' : undefined })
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

function virtualSubnets(reader: Reader): readonly string[] {
  return reader.list('network').flatMap((one) => subnetsOf(one).map(({ subnet }) => subnet))
}

function subnetsOf(network: Network | undefined) {
  return network === undefined ? [] : [...network.subnets, ...network.subnets6]
}
