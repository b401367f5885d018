/**
 * Port mappings at each NAT stage: the host, the uplink and the tenant link.
 *
 *   host 192.0.2.1:8080 ─▶ uplink 169.254.1.2:8080 ─▶ container 10.1.0.5:80
 *                          uplink 169.254.1.2:8080 ─▶ tenant 169.254.7.2:4711 ─▶ container
 */

import { createHash } from 'node:crypto'
import { addressOf } from '../../topology/cidr.ts'
import type { Endpoint, Network, PortMapping, Uplink, Vip } from '../../topology/model.ts'
import { compareScope, everyAddress, loopback6, scopeOf } from '../../topology/published.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Reader } from '../../topology/store/store.ts'
import { cachedByIdentity } from '../../values/cache.ts'
import { attachedNetworks, endpointsIn, servedNetworks } from './link.ts'
import { uplinkRouters } from './select.ts'
import { tenantAddressOf } from './tenant-address.ts'

/**
 * A port mapping on a link. The host forwards the port to `linkPort` of the link address and preserves the
 * client's source address. The link then forwards it to the container.
 */
export interface LinkPortMapping {
  readonly endpoint: string
  readonly protocol: PortMapping['protocol']
  /** The host address of the mapping, or undefined for all addresses. */
  readonly hostAddress: string | undefined
  readonly hostPort: number
  readonly linkPort: number
  /** The IPv4 target, which is the container or its tenant link. Undefined if only IPv6 reaches it. */
  readonly address: string | undefined
  /** The IPv6 target. */
  readonly address6?: string | undefined
  readonly port: number
}

interface UnassignedMapping extends Omit<LinkPortMapping, 'linkPort'> {
  readonly host: string
  readonly router: string
}

/**
 * Returns the port mappings of the local containers that use an uplink, in a stable order. The mapping of a container
 * on the uplink's own router is the same object until it changes.
 */
export function portMappingsOf(reader: Reader, uplink: Uplink): readonly LinkPortMapping[] {
  const uplinkOf = uplinkRouters(reader)
  const networks = servedNetworks(reader, uplink.router).filter(
    (network) => uplinkOf(network) === uplink.router,
  )
  const wanted = [...describeAll(reader, networks, uplink.host), ...vipMappings(reader, uplink)]
  const assigned = assignLinkPorts(wanted, uplinkPort)
  const tenants = new Set(assigned.map(({ router }) => router))
  tenants.delete(uplink.router)
  if (tenants.size === 0) return assigned
  const onTenantLinks = new Map(
    [...tenants]
      .flatMap((tenant) => tenantPortMappingsOf(reader, tenant))
      .map((mapping) => [keyOf(mapping), mapping]),
  )
  return assigned.flatMap((mapping): LinkPortMapping[] => {
    if (mapping.router === uplink.router) return [mapping]
    // A tenant's container is reached through a second DNAT, on the tenant link.
    const address = mapping.address && tenantAddressOf(reader, mapping.router)
    const address6 = mapping.address6 && tenantAddressOf(reader, mapping.router, 'addresses6')
    const next = onTenantLinks.get(keyOf(mapping))
    if (next === undefined || (address ?? address6) === undefined) return []
    return [{ ...mapping, address, address6, port: next.linkPort }]
  })
}

/** Returns the VIPs of a router's load balancer that every host publishes. */
export function publishedVips(reader: Reader, router: string): readonly Vip[] {
  return referrers(reader, 'loadBalancer', 'router', router)
    .flatMap(({ id, adminUp }) => (adminUp ? referrers(reader, 'vip', 'loadBalancer', id) : []))
    .filter(({ adminUp, published = [] }) => adminUp && published.length > 0)
}

function vipMappings(reader: Reader, { router, host }: Uplink): readonly UnassignedMapping[] {
  return publishedVips(reader, router)
    .flatMap(({ id, protocol, address, published = [] }) =>
      published.map(({ hostPort, port }) => ({
        endpoint: id,
        host,
        router,
        protocol,
        hostAddress: undefined,
        hostPort,
        address,
        port,
      })),
    )
    .sort((a, b) => a.protocol.localeCompare(b.protocol) || a.hostPort - b.hostPort)
}

/** Returns the port mappings of a tenant router's containers on all hosts. */
export function tenantPortMappingsOf(reader: Reader, router: string): readonly AssignedMapping[] {
  const hasIpv6 = tenantAddressOf(reader, router, 'addresses6') !== undefined
  const isCarried = ({ hostAddress = everyAddress }: UnassignedMapping) =>
    hasIpv6 || scopeOf(hostAddress).ipv4
  // All hosts share the link, so the link port is derived from the host too.
  return assignLinkPorts(
    describeAll(reader, attachedNetworks(reader, router), undefined).filter(isCarried),
    ({ host, hostAddress, hostPort }) => hashedPort(`${host} ${hostAddress} ${hostPort}`),
  )
}

type AssignedMapping = UnassignedMapping & LinkPortMapping

function keyOf({ endpoint, protocol, hostAddress, hostPort }: AssignedMapping): string {
  return `${endpoint} ${protocol} ${hostAddress} ${hostPort}`
}

function describeAll(
  reader: Reader,
  networks: readonly Network[],
  host: string | undefined,
): readonly UnassignedMapping[] {
  const all: UnassignedMapping[] = []
  for (const endpoint of endpointsIn(reader, networks, host)) {
    if (endpoint.publications.length === 0) continue
    const router = reader.get('network', endpoint.network)?.router
    if (router === undefined) continue
    const known = described.get(endpoint)
    const mappings = known?.[0]?.router === router ? known : describeEndpoint(endpoint, router)
    if (mappings !== known) described.set(endpoint, mappings)
    for (const mapping of mappings) all.push(mapping)
  }
  return all.sort(bySpecificAddress)
}

/** A router may have thousands of mappings, and a change concerns only those of one endpoint. */
const described = new WeakMap<Endpoint, readonly UnassignedMapping[]>()

function describeEndpoint(endpoint: Endpoint, router: string): readonly UnassignedMapping[] {
  const { id, host, publications } = endpoint
  return publications.flatMap((mapping) => {
    const { protocol, hostPort, port } = mapping
    const targets = targetsOf(mapping, endpoint)
    if (targets === undefined) return []
    return [{ endpoint: id, host, router, protocol, hostPort, port, ...targets }]
  })
}

/** Returns the addresses of an endpoint that a port mapping targets, or undefined if no address family matches. */
function targetsOf(
  { hostAddress, protocol }: PortMapping,
  addresses: Pick<Endpoint, 'address' | 'address6'>,
): Pick<UnassignedMapping, 'hostAddress' | 'address' | 'address6'> | undefined {
  const reach = scopeOf(hostAddress)
  // The agent proxies connections to ::1, and IPv6 connections to a container without IPv6.
  const isProxied = hostAddress === loopback6 || (protocol === 'tcp' && !addresses.address6)
  const isIpv4 = reach.ipv4 || (reach.ipv6 && isProxied)
  const address = isIpv4 && addresses.address ? addressOf(addresses.address) : undefined
  const address6 = reach.ipv6 ? addresses.address6?.split('/')[0] : undefined
  if (address === undefined && address6 === undefined) return undefined
  const isWildcard = hostAddress === '' || hostAddress === everyAddress
  return {
    hostAddress: isWildcard ? undefined : hostAddress,
    address,
    ...(address6 !== undefined && { address6 }),
  }
}

/**
 * Assigns link ports. The same port on two host addresses needs two link ports. Except after a collision, a
 * link port depends only on its mapping, so it stays the same when other mappings are added or removed.
 */
function assignLinkPorts(
  wanted: readonly UnassignedMapping[],
  prefer: (mapping: UnassignedMapping) => number,
): readonly AssignedMapping[] {
  const taken = { tcp: new Set<number>(), udp: new Set<number>(), sctp: new Set<number>() }
  // Mappings for all addresses are assigned first, so that their link port equals their host port.
  const assigned = wanted.toReversed().map((unassigned) => {
    let linkPort = prefer(unassigned)
    while (taken[unassigned.protocol].has(linkPort)) linkPort = (linkPort % 65_535) + 1
    taken[unassigned.protocol].add(linkPort)
    const known = lastAssigned.get(unassigned)
    if (known?.linkPort === linkPort) return known
    const mapping = { ...unassigned, linkPort }
    lastAssigned.set(unassigned, mapping)
    return mapping
  })
  return assigned.reverse()
}

const lastAssigned = new WeakMap<UnassignedMapping, AssignedMapping>()

/** The preferred link port on an uplink. */
const uplinkPort = cachedByIdentity(({ hostAddress, hostPort }: UnassignedMapping) =>
  hostAddress === undefined ? hostPort : hashedPort(`${hostAddress} ${hostPort}`),
)

function hashedPort(text: string): number {
  return 1 + (createHash('sha256').update(text).digest().readUInt16BE(0) % 65_535)
}

/** Sorts mappings for a specific address before mappings for all addresses. */
function bySpecificAddress(a: UnassignedMapping, b: UnassignedMapping): number {
  return (
    (a.hostAddress === b.hostAddress ? 0 : compareScope(a.hostAddress, b.hostAddress)) ||
    (a.protocol === b.protocol ? 0 : a.protocol.localeCompare(b.protocol)) ||
    a.hostPort - b.hostPort ||
    (a.hostAddress ?? '').localeCompare(b.hostAddress ?? '') ||
    a.host.localeCompare(b.host)
  )
}
