/**
 * Selection of the egress mode of each subnet behind an uplink.
 *
 * A subnet that is unique on the host is `routed`: its addresses cross the uplink unchanged in both
 * directions. A subnet that overlaps one of another router, or a route of the host, uses `nat` to the
 * uplink's address.
 *
 * The mode of a subnet changes when an overlap appears or disappears. Running containers keep their mode, because a
 * switch would break their connections. egress.ts stores the result.
 */

import { isDeepStrictEqual } from 'node:util'
import {
  addressOf,
  cidrsOverlap,
  hostCidr,
  isIpv6,
  isWithin,
  lengthOf,
  subnetOf,
} from '../../topology/cidr.ts'
import { addressesOfEndpoint } from '../../topology/endpoint.ts'
import { hostOnlySubnets } from '../../topology/host-access.ts'
import type { Endpoint, Network, Route, Uplink } from '../../topology/model.ts'
import { networksOverlapping, routesOverlapping } from '../../topology/referrers.ts'
import type { Reader } from '../../topology/store/store.ts'
import { isUplinkRoute } from '../../topology/uplink.ts'
import { currentModes, type EndpointEgress, type RoutedAddresses } from './egress.ts'
import {
  attachedNetworks,
  egressSubnets,
  endpointsIn,
  hostOnlyNetworks,
  isHostOnly,
  isServed,
  routesOf,
} from './link.ts'
import { uplinkRouters } from './select.ts'
import { isUsedOn } from './usage.ts'

/** The limits of an uplink's egress state. */
export const limits = {
  /**
   * The maximum number of endpoints with an individual mode. It exceeds a host's capacity and bounds rule
   * positions.
   */
  overrides: 8_000,
} as const

/** A routed range behind a router, with its gateway address, which is assigned to the host. */
export interface RoutedSubnet {
  readonly subnet: string
  readonly gateway: string | undefined
  /** Set if the range has no egress. An internal network may only reply to the host. */
  readonly hostOnly?: 'replies' | 'both-ways'
}

type Subnet = Network['subnets'][number]

/**
 * Returns the sorted subnets of a router that overlap no subnet of another router, including subnets behind
 * its containers. Networks that use a provider's uplink are behind NAT and do not count.
 */
export function unsharedSubnets(reader: Reader, host: string, router: string): readonly string[] {
  const uplinkOf = uplinkRouters(reader)
  const isDirect = (network: Network) => isServed(network) && uplinkOf(network) === network.router
  const directSubnets = (of: string) =>
    attachedNetworks(reader, of).filter(isDirect).flatMap(egressSubnets)
  const isOtherLocal = (other: string | undefined) =>
    other !== undefined && other !== router && isUsedOn(reader, host, other)
  const overlapsAny = (list: readonly Subnet[], subnet: string) =>
    list.some((other) => cidrsOverlap(subnet, other.subnet))
  const overlapsNetwork = (subnet: string) =>
    networksOverlapping(reader, subnet).some(
      (other) =>
        isOtherLocal(other.router) && isDirect(other) && overlapsAny(egressSubnets(other), subnet),
    )
  const overlapsRoute = (subnet: string) =>
    routesOverlapping(reader, subnet).some(
      (route) =>
        isOtherLocal(route.router) &&
        subnetsBehind([route], directSubnets(route.router)).length > 0,
    )
  const own = directSubnets(router)
  const behind = subnetsBehind(routesOf(reader, router), own)
    .map(({ subnet }) => subnet)
    // A network takes precedence over a route that overlaps it.
    .filter((subnet) => !overlapsAny(own, subnet) && !overlapsRoute(subnet))
  const all = new Set([...own.map(({ subnet }) => subnet), ...behind].map(subnetOf))
  // A subnet without egress yields to every other one, so it never forces NAT on a network.
  const overlapsHostOnly = (subnet: string) =>
    networksOverlapping(reader, subnet).some(
      (other) => other.router !== router && other.host === host && isHostOnly(other),
    )
  for (const { subnet } of hostOnlyNetworks(reader, host, router).flatMap(hostOnlySubnets))
    if (!overlapsHostOnly(subnet) && !overlapsRoute(subnet)) all.add(subnetOf(subnet))
  return [...all].filter((subnet) => !overlapsNetwork(subnet)).sort()
}

/**
 * Returns the subnets behind containers, such as the clients of a VPN server. They are the destinations of
 * a router's routes whose next hop is in one of its subnets, and they use that subnet's gateway.
 */
function subnetsBehind(routes: readonly Route[], subnets: readonly Subnet[]): readonly Subnet[] {
  return routes.filter(hasNextHop).flatMap(({ dst, gateway = '' }) => {
    const found = subnets.find(({ subnet }) => isWithin(gateway, subnet))
    return found === undefined ? [] : [{ subnet: dst, gateway: found.gateway }]
  })
}

/** Returns whether a route may lead to a subnet behind a container. */
export function hasNextHop(route: Route): boolean {
  const { action, dst, gateway } = route
  return action === 'port' && gateway !== undefined && !dst.endsWith('/0') && !isUplinkRoute(route)
}

/** Returns the routers with a network, a tenant's network or a next-hop route that overlaps one of `subnets`. */
export function routersOverlapping(reader: Reader, subnets: Iterable<string>): ReadonlySet<string> {
  const routers = new Set<string | undefined>()
  for (const subnet of subnets) {
    for (const { router, provider } of networksOverlapping(reader, subnet))
      routers.add(router).add(provider)
    for (const route of routesOverlapping(reader, subnet))
      if (hasNextHop(route)) routers.add(route.router)
  }
  return new Set([...routers].filter((router) => router !== undefined))
}

/** Returns the addresses that an uplink should route without NAT. `foreign` subnets conflict with host routes. */
export function planRouted(
  reader: Reader,
  uplink: Uplink,
  foreign: ReadonlySet<string>,
): RoutedAddresses {
  const subnets = unsharedSubnets(reader, uplink.host, uplink.router).filter(
    (subnet) => !foreign.has(subnet),
  )
  const before = currentModes(uplink)
  // A new uplink has no running endpoints whose mode must be preserved.
  if (before === undefined) return { subnets, overrides: [] }
  if (before.overrides.length === 0 && isDeepStrictEqual([...before.subnets].sort(), subnets))
    return { subnets, overrides: [] }
  const modeIn = (routed: readonly string[], address: string) =>
    routed.some((subnet) => isWithin(address, subnet)) ? 'routed' : 'nat'
  const all = endpointsOf(reader, uplink).flatMap((endpoint) =>
    addressesOfEndpoint(endpoint).map((address) => ({ endpoint: endpoint.id, address })),
  )
  const overrides = all.flatMap(({ endpoint, address }): EndpointEgress[] => {
    const known = before.overrides.find(
      (override) => override.endpoint === endpoint && isIpv6(override.address) === isIpv6(address),
    )
    const mode = known?.mode ?? modeIn(before.subnets, address)
    return mode === modeIn(subnets, address) ? [] : [{ endpoint, address, mode }]
  })
  return { subnets, overrides: overrides.slice(0, limits.overrides) }
}

/** Returns whether the host reaches an endpoint's address without NAT. This is never true for a VIP. */
export function isRouted(
  reader: Reader,
  routed: RoutedAddresses,
  endpoint: string,
  address: string,
): boolean {
  if (reader.get('endpoint', endpoint) === undefined) return false
  const override = routed.overrides.find(
    (override) => override.endpoint === endpoint && isIpv6(override.address) === isIpv6(address),
  )
  if (override !== undefined) return override.mode === 'routed'
  return routed.subnets.some((subnet) => isWithin(address, subnet))
}

/** Returns the routed subnets and the individually routed addresses, sorted, each with its gateway. */
export function routedRanges(
  reader: Reader,
  { host, router }: Uplink,
  routed: RoutedAddresses,
): readonly RoutedSubnet[] {
  const own = attachedNetworks(reader, router).flatMap(egressSubnets)
  const all = [...own, ...subnetsBehind(routesOf(reader, router), own)]
  const gatewayOf = (subnet: string) =>
    all.find((routed) => cidrsOverlap(routed.subnet, subnet))?.gateway
  const hostOnly = hostOnlyNetworks(reader, host, router).flatMap((network) =>
    hostOnlySubnets(network).map(({ subnet, gateway = '' }) => ({
      subnet: subnetOf(subnet),
      gateway: addressOf(gateway),
      hostOnly: network.internal ? ('replies' as const) : ('both-ways' as const),
    })),
  )
  const singles = routed.overrides
    .filter(({ mode }) => mode === 'routed')
    .map(({ address }) => hostCidr(address))
  return [...new Set([...routed.subnets, ...singles])].sort().map((subnet) => {
    const gateway = gatewayOf(subnet)
    const range = { subnet, gateway: gateway === undefined ? undefined : addressOf(gateway) }
    return hostOnly.find((routed) => routed.subnet === subnet) ?? range
  })
}

/** Returns the gateway addresses of routed ranges, each with the prefix length of its network's subnet. */
export function gatewayCidrs(
  reader: Reader,
  { host, router }: Uplink,
  ranges: readonly RoutedSubnet[],
): readonly string[] {
  const subnets = [
    ...attachedNetworks(reader, router).flatMap(egressSubnets),
    ...hostOnlyNetworks(reader, host, router).flatMap(hostOnlySubnets),
  ]
  const cidrs = new Map<string | undefined, string>()
  for (const { subnet, gateway } of subnets)
    if (gateway !== undefined)
      cidrs.set(addressOf(gateway), `${addressOf(gateway)}/${lengthOf(subnet)}`)
  return [...new Set(ranges.flatMap(({ gateway }) => cidrs.get(gateway) ?? []))]
}

/** Returns the endpoints on the uplink's host that are attached to networks of the uplink's router. */
export function endpointsOf(reader: Reader, { router, host }: Uplink): readonly Endpoint[] {
  const endpoints = endpointsIn(reader, attachedNetworks(reader, router), host)
  // The order determines the positions of stored rules.
  return [...endpoints].sort((a, b) => (a.id < b.id ? -1 : 1))
}
