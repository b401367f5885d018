/** The desired state of this host's uplinks and port mappings, computed from the store. */

import { isDeepStrictEqual } from 'node:util'
import { addressOf, hostCidr, isIpv6, isWithin, subnetOf } from '../../topology/cidr.ts'
import { addressesOfEndpoint } from '../../topology/endpoint.ts'
import type { PortMapping, Uplink } from '../../topology/model.ts'
import { compareScope, everyAddress, scopeOf } from '../../topology/published.ts'
import type { Reader } from '../../topology/store/store.ts'
import { encryptedZone, ownTunnelPort, udpPortOf } from '../../topology/tunnel.ts'
import { cachedByIdentity } from '../../values/cache.ts'
import { smallestMtu } from '../uplink/addressing.ts'
import { currentModes, type RoutedAddresses } from '../uplink/egress.ts'
import { type DirectClients, directClients, hairpinClients } from '../uplink/hairpin.ts'
import { isJudgingServer } from '../uplink/judging-server.ts'
import {
  hostIp,
  mtuNetworks,
  routerAddressOf,
  uplinksOfHost,
  uplinksOfRouter,
} from '../uplink/link.ts'
import { type LinkPortMapping, portMappingsOf } from '../uplink/port-mapping.ts'
import {
  endpointsOf,
  gatewayCidrs,
  isRouted,
  type RoutedSubnet,
  routedRanges,
} from '../uplink/routed-subnet.ts'
import { datapathInterface } from '../uplink/uplink.ts'
import type { LinkAddresses } from '../uplink/uplink-rule.ts'
import { link6Of } from '../uplink/uplink6.ts'
import { type EgressSources, egressSourcesOf } from './source-address.ts'

/** One router's link to this host. */
export interface DesiredUplink {
  readonly id: string
  /** The router's name, or its id if it has no name. */
  readonly router: string
  readonly interface: string
  readonly datapathInterface: string
  readonly hostAddress: string
  readonly hostCidr: string
  readonly hostMac: string
  readonly routerAddress: string
  /** The smallest MTU of the router's networks, and whether others have a larger one. */
  readonly mtu: number
  readonly hasMixedMtus?: boolean
  /** The IPv6 addresses of the link, if a network behind it has IPv6. */
  readonly link6?: LinkAddresses | undefined
  readonly routedAddresses: RoutedAddresses
  /** The ranges that are routed without NAT, sorted, each with the host's address in it. */
  readonly subnets: readonly RoutedSubnet[]
  /** The host's addresses in these ranges. VPN clients and servers recognize a local network by their prefixes. */
  readonly gateways: readonly string[]
  /** The host's routes through the uplink, each with its preferred source address. */
  readonly routes: readonly { readonly dst: string; readonly source: string | undefined }[]
  /** Whether other hosts have an uplink of the router too. The gateway address is then local to each host. */
  readonly isShared: boolean
  /** The client subnets that need hairpin NAT, because the router's replies would bypass the host. */
  readonly hairpin: readonly string[]
  /** The further clients that need it for single containers, which are attached to their subnets too. */
  readonly directClients?: readonly DirectClients[]
  /** The source addresses of egress traffic, if a network requests one. */
  readonly sources?: EgressSources
}

/** A port mapping on the host: DNAT from a host port to an address behind an uplink. */
export interface DesiredPortMapping {
  readonly endpoint: string
  /** The host end of the uplink that the traffic is forwarded to. */
  readonly interface: string
  readonly protocol: PortMapping['protocol']
  /** The host address of the mapping, or undefined for all addresses. */
  readonly hostAddress: string | undefined
  readonly hostPort: number
  /** The target for IPv4 clients. */
  readonly address?: string | undefined
  /** The target for IPv6 clients. */
  readonly address6?: string | undefined
  /** The IPv4 target of a mapping on IPv6 alone, to which only the agent's proxy connects. */
  readonly proxyAddress?: string | undefined
  readonly port: number
  /** Set if no forwarded connection may arrive with an address of the host, because an ingress list would trust it. */
  readonly judgesClients?: true
}

/** This host's end of a tunnel zone. */
export interface DesiredTunnel {
  readonly address: string
  /** Undefined for GRE. */
  readonly udpPort: number | undefined
  /** The subnet of the addresses inside WireGuard, if the tunnel is encrypted. */
  readonly innerSubnet?: string
}

/** The tunnels, uplinks and port mappings that a host should have. */
export interface DesiredState {
  readonly tunnels?: readonly DesiredTunnel[] | undefined
  readonly uplinks: readonly DesiredUplink[]
  readonly portMappings: readonly DesiredPortMapping[]
}

/** The uplink and the port mappings of one router. */
export interface DesiredRouter {
  readonly uplink: DesiredUplink
  readonly portMappings: readonly DesiredPortMapping[]
}

/** Returns the desired state of `host`. */
export function desiredState(store: Reader, host: string): DesiredState {
  const routers = uplinksOfHost(store, host).map((uplink) => desiredRouter(store, uplink))
  return composeState(tunnelsOf(store, host), routers)
}

/** The host's reservations for the ports of VIPs. */
export interface VipReservations {
  /** Takes the ports that are free. Returns the routers whose ports have become active or inactive. */
  update(): Promise<readonly string[]>
  /** Returns whether a mapping belongs to a VIP that does not have its port. */
  isInactive(id: string, protocol: string, hostPort: number): boolean
}

/** Returns the part of the desired state that belongs to a stored uplink. It reuses `known` if that is current. */
export function desiredRouter(
  store: Reader,
  stored: Uplink,
  known?: DesiredUplink,
  vipPorts?: VipReservations,
): DesiredRouter {
  const found = describeUplink(store, stored, currentModes(stored) ?? noRoutedAddresses)
  const uplink = known !== undefined && isDeepStrictEqual(found, known) ? known : found
  const portMappings: DesiredPortMapping[] = []
  const cache = mappingsThrough(uplink)
  const judging = new Map<string, boolean>()
  for (const current of portMappingsOf(store, stored)) {
    const { endpoint } = current
    if (vipPorts?.isInactive(endpoint, current.protocol, current.hostPort)) continue
    const judges = judging.get(endpoint) ?? isJudgingServer(store, stored.router, endpoint)
    judging.set(endpoint, judges)
    let mappings = cache.get(current)
    if (mappings === undefined || (mappings[0]?.judgesClients ?? false) !== judges) {
      mappings = describePortMapping(store, current, uplink, uplink.routedAddresses)
      if (judges) mappings = mappings.map((mapping) => ({ ...mapping, judgesClients: true }))
      cache.set(current, mappings)
    }
    for (const mapping of mappings) portMappings.push(mapping)
  }
  return { uplink, portMappings }
}

const mappingsThrough = cachedByIdentity(
  (_: DesiredUplink) => new WeakMap<LinkPortMapping, readonly DesiredPortMapping[]>(),
)

/** Joins the parts of a state. The order of the result is deterministic. */
export function composeState(
  tunnels: readonly DesiredTunnel[],
  routers: readonly DesiredRouter[],
): DesiredState {
  const sorted = routers.toSorted((a, b) => compareText(a.uplink.id, b.uplink.id))
  // V8's flatMap is much slower than a loop.
  const mappings: DesiredPortMapping[] = []
  for (const { portMappings } of sorted) for (const mapping of portMappings) mappings.push(mapping)
  return {
    tunnels,
    uplinks: sorted.map(({ uplink }) => uplink),
    portMappings: mappings.sort(bySpecificAddress),
  }
}

/** Returns a host's ends of its tunnel zones. That of the encrypted zone must be guarded before the host joins. */
export function tunnelsOf(store: Reader, host: string): readonly DesiredTunnel[] {
  const inner = store.get('hostKey', host)?.address
  const ends = zoneEndsOf(store, host)
  if (inner === undefined) return ends
  // A migration creates the zone with the port of the previous one.
  const zone = store.get('tunnelZone', encryptedZone)
  const udpPort = zone ? udpPortOf(zone) : (ends[0]?.udpPort ?? ownTunnelPort)
  return [...ends, { address: addressOf(inner), udpPort, innerSubnet: subnetOf(inner) }]
}

function zoneEndsOf(store: Reader, host: string): readonly DesiredTunnel[] {
  return store.list('zoneMember').flatMap(({ host: member, zone, address, local }) => {
    const found = member === host ? store.get('tunnelZone', zone) : undefined
    if (found === undefined) return []
    return { address: local ?? address, udpPort: udpPortOf(found) }
  })
}

const noRoutedAddresses: RoutedAddresses = { subnets: [], overrides: [] }

function describeUplink(
  store: Reader,
  uplink: Uplink,
  routedAddresses: RoutedAddresses,
): DesiredUplink {
  const subnets = routedRanges(store, uplink, routedAddresses)
  const isShared = uplinksOfRouter(store, uplink.router).some(({ host }) => host !== uplink.host)
  const networks = mtuNetworks(store, uplink.host, uplink.router)
  const mtu = smallestMtu(networks)
  const hairpin = hairpinClients(store, uplink)
  const direct = directClients(store, uplink, routedAddresses).filter(
    ({ subnet }) => !hairpin.includes(subnet),
  )
  const sources = egressSourcesOf(store, uplink, routedAddresses)
  return {
    interface: uplink.interface,
    routerAddress: routerAddressOf(uplink),
    link6: link6Of(store, uplink),
    id: uplink.id,
    router: store.get('router', uplink.router)?.name ?? uplink.router,
    datapathInterface: datapathInterface(uplink),
    hostAddress: hostIp(uplink),
    hostCidr: uplink.hostAddress,
    hostMac: uplink.hostMac,
    mtu,
    hasMixedMtus: networks.some((network) => network.mtu !== mtu),
    routedAddresses,
    subnets,
    gateways: gatewayCidrs(store, uplink, subnets),
    routes: isShared ? sharedRoutes(store, uplink, subnets) : subnets.map(routeTo),
    isShared,
    hairpin,
    ...(direct.length > 0 && { directClients: direct }),
    ...(sources !== undefined && { sources }),
  }
}

function routeTo({ subnet, gateway }: RoutedSubnet): DesiredUplink['routes'][number] {
  return { dst: subnet, source: gateway }
}

/**
 * Returns the host's routes to a router that several hosts share. Each container reaches its local host at
 * the gateway address, so only routes to local containers use it as the source. Routes to remote containers
 * use the link address, so that replies return to this host.
 */
function sharedRoutes(
  store: Reader,
  uplink: Uplink,
  subnets: readonly RoutedSubnet[],
): DesiredUplink['routes'] {
  const local = endpointsOf(store, uplink)
    .flatMap(addressesOfEndpoint)
    .flatMap((address) => {
      const found = subnets.find(({ subnet }) => isWithin(address, subnet))
      return found === undefined ? [] : [routeTo({ ...found, subnet: hostCidr(address) })]
    })
  // IPv6 source address selection would pick the gateway address, which has the longest matching prefix.
  const source = link6Of(store, uplink)?.outside
  const remote = subnets.map((range) => {
    const dst = range.subnet
    // Such a network exists only on this host.
    if (range.hostOnly !== undefined) return routeTo(range)
    return { dst, source: isIpv6(dst) ? source : undefined }
  })
  const all = new Map([...remote, ...local].map((route) => [route.dst, route]))
  return [...all.values()]
}

/**
 * Returns the host's mappings for a published port. The host forwards directly to a routed address. Other
 * addresses are reached through the uplink's NAT, which supports only TCP and UDP, so SCTP needs a routed
 * subnet.
 */
function describePortMapping(
  store: Reader,
  { endpoint, protocol, hostAddress, hostPort, linkPort, address, address6, port }: LinkPortMapping,
  link: DesiredUplink,
  routed: RoutedAddresses,
): readonly DesiredPortMapping[] {
  const target = (inside: string | undefined, linkAddress: string | undefined) => {
    if (inside === undefined) return undefined
    const isDirect =
      protocol === 'sctp'
        ? routed.subnets.some((subnet) => isWithin(inside, subnet))
        : isRouted(store, routed, endpoint, inside)
    if (isDirect) return { address: inside, port }
    return protocol === 'sctp' || linkAddress === undefined
      ? undefined
      : { address: linkAddress, port: linkPort }
  }
  const ipv4 = target(address, link.routerAddress)
  const ipv6 = target(address6, link.link6?.inside)
  const common = { endpoint, interface: link.interface, protocol, hostAddress, hostPort }
  const field = scopeOf(hostAddress ?? everyAddress).ipv4 ? 'address' : 'proxyAddress'
  if (ipv4 !== undefined && ipv4.port === ipv6?.port)
    return [{ ...common, [field]: ipv4.address, address6: ipv6.address, port: ipv4.port }]
  return [
    ...(ipv4 === undefined ? [] : [{ ...common, [field]: ipv4.address, port: ipv4.port }]),
    ...(ipv6 === undefined ? [] : [{ ...common, address6: ipv6.address, port: ipv6.port }]),
  ]
}

/** Sorts mappings for a specific address before mappings for all addresses. */
function bySpecificAddress(a: DesiredPortMapping, b: DesiredPortMapping): number {
  return (
    (a.hostAddress === b.hostAddress ? 0 : compareScope(a.hostAddress, b.hostAddress)) ||
    compareText(a.protocol, b.protocol) ||
    a.hostPort - b.hostPort ||
    compareText(a.hostAddress ?? '', b.hostAddress ?? '')
  )
}

function compareText(a: string, b: string): number {
  return a === b ? 0 : a < b ? -1 : 1
}
