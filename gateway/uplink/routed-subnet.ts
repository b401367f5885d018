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

export const limits = {
  /** More endpoints than a host has; their rules have places of their own. */
  kept: 8_000,
} as const

/** Addresses behind a router with the one that its host has among them: the gateway's. */
export interface RoutedSubnet {
  readonly subnet: string
  readonly gateway: string | undefined
}

type Subnet = Network['subnets'][number]

/**
 * Subnets of a router, and behind its containers, that no other router has as well, in order. What leaves
 * by its provider's is behind NAT.
 */
export function unsharedSubnets(reader: Reader, router: string): readonly string[] {
  const uplinkOf = uplinkRouters(reader)
  const all = reader
    .list('network')
    .filter((network) => isServed(network) && uplinkOf(network) === network.router)
    .flatMap((network) => egressSubnets(network).map((one) => ({ router: network.router, ...one })))
  const own = all.filter((one) => one.router === router)
  const others = all.filter((one) => one.router !== router)
  const routed = routedSubnets(reader, all)
  const othersRouted = routed.filter((one) => one.router !== router)
  const overlapsAny = (list: readonly RoutersSubnet[], subnet: string) =>
    list.some((other) => cidrsOverlap(subnet, other.subnet))
  const unshared = [
    ...own.filter(({ subnet }) => !overlapsAny(others, subnet)),
    // A network stands before a route to what contains it.
    ...routed.filter(
      ({ router: whose, subnet }) =>
        whose === router && !overlapsAny(all, subnet) && !overlapsAny(othersRouted, subnet),
    ),
  ]
  return [...new Set(unshared.map(({ subnet }) => subnetOf(subnet)))].sort()
}

interface RoutersSubnet extends Subnet {
  readonly router?: string | undefined
}

/**
 * What is behind containers, such as the clients of a VPN: routes of routers by an address of one of
 * their networks, whose gateway serves them, too.
 */
function routedSubnets(
  reader: Reader,
  networks: readonly RoutersSubnet[],
): readonly RoutersSubnet[] {
  const byRouter = new Map<string | undefined, RoutersSubnet[]>()
  for (const one of networks) {
    const known = byRouter.get(one.router)
    if (known === undefined) byRouter.set(one.router, [one])
    else known.push(one)
  }
  return reader.list('route').flatMap(({ router, action, dst, gateway }) => {
    if (action !== 'port' || gateway === undefined || dst.endsWith('/0')) return []
    const by = byRouter.get(router)?.find(({ subnet }) => isWithin(gateway, subnet))
    return by === undefined ? [] : [{ router, subnet: dst, gateway: by.gateway }]
  })
}

/** What an uplink should pass as it is. `foreign` are subnets that the host has its own way to. */
export function planRouted(
  reader: Reader,
  uplink: Uplink,
  foreign: ReadonlySet<string>,
): RoutedAddresses {
  const subnets = unsharedSubnets(reader, uplink.router).filter((subnet) => !foreign.has(subnet))
  const before = currentModes(reader, uplink)
  // A new uplink has no running endpoints whose mode must be preserved.
  if (before === undefined) return { subnets, kept: [] }
  const modeIn = (routed: readonly string[], address: string) =>
    routed.some((subnet) => isWithin(address, subnet)) ? 'routed' : 'nat'
  const all = endpointsOf(reader, uplink).flatMap((endpoint) =>
    addressesOf(endpoint).map((address) => ({ endpoint: endpoint.id, address })),
  )
  const kept = all.flatMap(({ endpoint, address }): EndpointEgress[] => {
    const known = before.kept.find(
      (one) => one.endpoint === endpoint && isIpv6(one.address) === isIpv6(address),
    )
    const mode = known?.mode ?? modeIn(before.subnets, address)
    return mode === modeIn(subnets, address) ? [] : [{ endpoint, address, mode }]
  })
  return { subnets, kept: kept.slice(0, limits.kept) }
}

/** Whether the host sees an endpoint's address as it is. A VIP's it does not. */
export function isRouted(
  reader: Reader,
  own: RoutedAddresses,
  endpoint: string,
  address: string,
): boolean {
  if (reader.get('endpoint', endpoint) === undefined) return false
  const kept = own.kept.find(
    (one) => one.endpoint === endpoint && isIpv6(one.address) === isIpv6(address),
  )
  if (kept !== undefined) return kept.mode === 'routed'
  return own.subnets.some((subnet) => isWithin(address, subnet))
}

/** Returns the routed subnets and the individually routed addresses, sorted, each with its gateway. */
export function routedRanges(
  reader: Reader,
  router: string,
  own: RoutedAddresses,
): readonly RoutedSubnet[] {
  const networks = reader
    .list('network')
    .filter((network) => isServed(network) && network.router === router)
    .flatMap((network) => egressSubnets(network).map((one) => ({ router, ...one })))
  const all = [...networks, ...routedSubnets(reader, networks)]
  const gatewayOf = (subnet: string) => all.find((one) => cidrsOverlap(one.subnet, subnet))?.gateway
  const alone = own.kept
    .filter(({ mode }) => mode === 'routed')
    .map(({ address }) => hostCidr(address))
  return [...new Set([...own.subnets, ...alone])].sort().map((subnet) => {
    const gateway = gatewayOf(subnet)
    return { subnet, gateway: gateway === undefined ? undefined : addressOf(gateway) }
  })
}

/** Endpoints of the uplink's host on networks that leave by it. */
export function endpointsOf(reader: Reader, { router, host }: Uplink): readonly Endpoint[] {
  const networks = new Set(
    reader
      .list('network')
      .filter((network) => isServed(network) && network.router === router)
      .map(({ id }) => id),
  )
  return reader
    .list('endpoint')
    .filter(({ network, host: own }) => own === host && networks.has(network))
}

/** An endpoint's addresses, of one or both families. */
export function addressesOf({ address, address6 }: Endpoint): readonly string[] {
  return [address, address6].flatMap((text) => (text === undefined ? [] : [addressOf(text)]))
}
