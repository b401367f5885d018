/**
 * Selection of the router whose uplink a network uses. A tenant router with unique subnets has uplinks like
 * any other router, so the host and its containers communicate without NAT. The provider router serves
 * tenants with overlapping subnets, and all tenants if it has routes, filters or services.
 */
import { cidrsOverlap } from '../../topology/cidr.ts'
import type { Network, Port } from '../../topology/model.ts'
import type { Reader } from '../../topology/store/store.ts'
import { isUplinkRoute } from '../../topology/uplink.ts'
import { isServed } from './link.ts'

/** Returns a function that maps a network to the router whose uplinks connect it to the host. */
export function uplinkRouters(reader: Reader): (network: Network) => string | undefined {
  const known = new Map<string, boolean>()
  return ({ router, provider }) => {
    if (provider === undefined || router === undefined) return router
    const hasUplinks = known.get(router) ?? needsUplinks(reader, router)
    known.set(router, hasUplinks)
    return hasUplinks ? router : provider
  }
}

/**
 * Returns whether a tenant router needs uplinks. A router that has an uplink continues to use it. A router
 * gets no uplink while it has containers that started behind the provider, because their connections would
 * break.
 */
function needsUplinks(reader: Reader, tenant: string): boolean {
  if (reader.list('uplink').some(({ router }) => router === tenant)) return true
  const networks = reader.list('network').filter(isServed)
  const tenantNetworks = networks.filter(({ router }) => router === tenant)
  const ids = new Set(tenantNetworks.map(({ id }) => id))
  if (reader.list('endpoint').some(({ network }) => ids.has(network))) return false
  const others = networks.filter(({ router }) => router !== tenant).flatMap(subnetsOf)
  return !tenantNetworks
    .flatMap(subnetsOf)
    .some((subnet) => others.some((other) => cidrsOverlap(subnet, other)))
}

function subnetsOf({ subnets, subnets6 }: Network): readonly string[] {
  return [...subnets, ...subnets6].map(({ subnet }) => subnet)
}

/** Returns whether a router's egress goes through its provider, even if it has uplinks. */
export function egressesViaProvider(reader: Reader, router: string): boolean {
  const network = reader.list('network').find((one) => one.router === router && isServed(one))
  return network?.provider !== undefined && !isPassThrough(reader, network.provider)
}

/** Returns whether a provider router only forwards to the host, with no additional routes, filters or services. */
function isPassThrough(reader: Reader, provider: string): boolean {
  const router = reader.get('router', provider)
  // A provider that is down must block the egress of its tenants.
  if (router?.adminUp !== true) return false
  if (router.inboundChain !== undefined || router.outboundChain !== undefined) return false
  const networks = reader.list('network')
  const gateways = new Set(networks.map(({ routerPort }) => routerPort))
  const tenants = new Set(
    networks.flatMap((one) => (one.provider === provider ? [one.router] : [])),
  )
  const isManaged = ({ id, peer = '' }: Port) => {
    const other = reader.get('port', peer)
    const isTenantLink = other?.kind === 'router' && tenants.has(other.router)
    return isTenantLink || gateways.has(id) || reader.get('uplink', id) !== undefined
  }
  return (
    !reader
      .list('port')
      .some((port) => port.kind === 'router' && port.router === provider && !isManaged(port)) &&
    !reader.list('route').some((route) => route.router === provider && !isUplinkRoute(route)) &&
    !reader.list('loadBalancer').some((balancer) => balancer.router === provider)
  )
}
