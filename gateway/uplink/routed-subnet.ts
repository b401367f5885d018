/**
 * Selection of the egress mode of each subnet behind an uplink.
 *
 * A subnet that is unique on the host is `routed`: its addresses cross the uplink unchanged in both
 * directions. A subnet that overlaps one of another router, or a route of the host, uses `nat` to the
 * uplink's address.
 *
 * The mode of a subnet changes when an overlap appears or disappears, and after an upgrade from a version
 * that had only NAT. Running containers keep their mode, because a switch would break their connections.
 * egress.ts stores the result.
 */
import {
  addressOf,
  cidrsOverlap,
  hostCidr,
  isIpv6,
  isWithin,
  subnetOf,
} from '../../topology/cidr.ts'
import type { Endpoint, Network, Uplink } from '../../topology/model.ts'
import type { Reader } from '../../topology/store/store.ts'
import { currentModes, type EndpointEgress, type RoutedAddresses } from './egress.ts'
import { egressSubnets, isServed } from './link.ts'
import { uplinkRouters } from './select.ts'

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
}

type Subnet = Network['subnets'][number]

/**
 * Returns the sorted subnets of a router that overlap no subnet of another router, including subnets behind
 * its containers. Networks that use a provider's uplink are behind NAT and do not count.
 */
export function unsharedSubnets(reader: Reader, router: string): readonly string[] {
  const uplinkOf = uplinkRouters(reader)
  const all = reader
    .list('network')
    .filter((network) => isServed(network) && uplinkOf(network) === network.router)
    .flatMap((network) => egressSubnets(network).map((one) => ({ router: network.router, ...one })))
  const routerSubnets = all.filter((one) => one.router === router)
  const others = all.filter((one) => one.router !== router)
  const routed = routedSubnets(reader, all)
  const othersRouted = routed.filter((one) => one.router !== router)
  const overlapsAny = (list: readonly RouterSubnet[], subnet: string) =>
    list.some((other) => cidrsOverlap(subnet, other.subnet))
  const unshared = [
    ...routerSubnets.filter(({ subnet }) => !overlapsAny(others, subnet)),
    // A network takes precedence over a route that overlaps it.
    ...routed.filter(
      ({ router: owner, subnet }) =>
        owner === router && !overlapsAny(all, subnet) && !overlapsAny(othersRouted, subnet),
    ),
  ]
  return [...new Set(unshared.map(({ subnet }) => subnetOf(subnet)))].sort()
}

interface RouterSubnet extends Subnet {
  readonly router?: string | undefined
}

/**
 * Returns the subnets behind containers, such as the clients of a VPN server. They are the destinations of
 * routes whose next hop is in a network of the router, and they use that network's gateway.
 */
function routedSubnets(reader: Reader, networks: readonly RouterSubnet[]): readonly RouterSubnet[] {
  const byRouter = new Map<string | undefined, RouterSubnet[]>()
  for (const one of networks) {
    const known = byRouter.get(one.router)
    if (known === undefined) byRouter.set(one.router, [one])
    else known.push(one)
  }
  return reader.list('route').flatMap(({ router, action, dst, gateway }) => {
    if (action !== 'port' || gateway === undefined || dst.endsWith('/0')) return []
    const network = byRouter.get(router)?.find(({ subnet }) => isWithin(gateway, subnet))
    return network === undefined ? [] : [{ router, subnet: dst, gateway: network.gateway }]
  })
}

/** Returns the addresses that an uplink should route without NAT. `foreign` subnets conflict with host routes. */
export function planRouted(
  reader: Reader,
  uplink: Uplink,
  foreign: ReadonlySet<string>,
): RoutedAddresses {
  const subnets = unsharedSubnets(reader, uplink.router).filter((subnet) => !foreign.has(subnet))
  const before = currentModes(reader, uplink)
  // A new uplink has no running endpoints whose mode must be preserved.
  if (before === undefined) return { subnets, overrides: [] }
  const modeIn = (routed: readonly string[], address: string) =>
    routed.some((subnet) => isWithin(address, subnet)) ? 'routed' : 'nat'
  const all = endpointsOf(reader, uplink).flatMap((endpoint) =>
    addressesOf(endpoint).map((address) => ({ endpoint: endpoint.id, address })),
  )
  const overrides = all.flatMap(({ endpoint, address }): EndpointEgress[] => {
    const known = before.overrides.find(
      (one) => one.endpoint === endpoint && isIpv6(one.address) === isIpv6(address),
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
    (one) => one.endpoint === endpoint && isIpv6(one.address) === isIpv6(address),
  )
  if (override !== undefined) return override.mode === 'routed'
  return routed.subnets.some((subnet) => isWithin(address, subnet))
}

/** Returns the routed subnets and the individually routed addresses, sorted, each with its gateway. */
export function routedRanges(
  reader: Reader,
  router: string,
  routed: RoutedAddresses,
): readonly RoutedSubnet[] {
  const networks = reader
    .list('network')
    .filter((network) => isServed(network) && network.router === router)
    .flatMap((network) => egressSubnets(network).map((one) => ({ router, ...one })))
  const all = [...networks, ...routedSubnets(reader, networks)]
  const gatewayOf = (subnet: string) => all.find((one) => cidrsOverlap(one.subnet, subnet))?.gateway
  const singles = routed.overrides
    .filter(({ mode }) => mode === 'routed')
    .map(({ address }) => hostCidr(address))
  return [...new Set([...routed.subnets, ...singles])].sort().map((subnet) => {
    const gateway = gatewayOf(subnet)
    return { subnet, gateway: gateway === undefined ? undefined : addressOf(gateway) }
  })
}

/** Returns the endpoints on the uplink's host that are attached to networks of the uplink's router. */
export function endpointsOf(reader: Reader, { router, host }: Uplink): readonly Endpoint[] {
  const networks = new Set(
    reader
      .list('network')
      .filter((network) => isServed(network) && network.router === router)
      .map(({ id }) => id),
  )
  return reader
    .list('endpoint')
    .filter(({ network, host: endpointHost }) => endpointHost === host && networks.has(network))
}

/** Returns the IPv4 and IPv6 addresses of an endpoint. */
export function addressesOf({ address, address6 }: Endpoint): readonly string[] {
  return [address, address6].flatMap((text) => (text === undefined ? [] : [addressOf(text)]))
}
