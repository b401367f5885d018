/**
 * Selection of the router whose uplink a network uses. A tenant router with unique subnets has uplinks like
 * any other router, so the host and its containers communicate without NAT. The provider router serves
 * tenants with overlapping subnets, and all tenants if it has routes, filters or services.
 */
import type { Network, Port } from '../../topology/model.ts'
import { referenceMark } from '../../topology/references.ts'
import { networksOverlapping, referrers } from '../../topology/referrers.ts'
import type { Reader } from '../../topology/store/store.ts'
import { isUplinkRoute } from '../../topology/uplink.ts'
import { attachedNetworks, isServed, routesOf, subnetsOf, uplinksOfRouter } from './link.ts'
import { tenantPortOf } from './tenant-address.ts'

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
  if (uplinksOfRouter(reader, tenant).length > 0) return true
  const networks = attachedNetworks(reader, tenant)
  const isLinked = tenantPortOf(reader, tenant) !== undefined
  if (isLinked && networks.some(({ id }) => hasEndpoints(reader, id))) return false
  const isOther = (network: Network) => isServed(network) && network.router !== tenant
  return ![...new Set(networks.flatMap(subnetsOf))].some((subnet) =>
    networksOverlapping(reader, subnet).some(isOther),
  )
}

function hasEndpoints(reader: Reader, network: string): boolean {
  for (const { kind } of reader.holders(referenceMark('network', network)))
    if (kind === 'endpoint') return true
  return false
}

/** Returns whether a router's egress goes through its provider, even if it has uplinks. */
export function egressesViaProvider(reader: Reader, router: string): boolean {
  const [network] = attachedNetworks(reader, router)
  return network?.provider !== undefined && !isPassThrough(reader, network.provider)
}

/** Returns whether a provider router only forwards to the host, with no additional routes, filters or services. */
function isPassThrough(reader: Reader, provider: string): boolean {
  const router = reader.get('router', provider)
  // A provider that is down must block the egress of its tenants.
  if (router?.adminUp !== true) return false
  if (router.inboundChain !== undefined || router.outboundChain !== undefined) return false
  const networks = referrers(reader, 'network', 'router', provider)
  const gateways = new Set(networks.map(({ routerPort }) => routerPort))
  const tenants = new Set(
    networks.flatMap((network) => (network.provider === provider ? [network.router] : [])),
  )
  const isManaged = ({ id, peer = '' }: Port) => {
    const other = reader.get('port', peer)
    const isTenantLink = other?.kind === 'router' && tenants.has(other.router)
    return isTenantLink || gateways.has(id) || reader.get('uplink', id) !== undefined
  }
  return (
    referrers(reader, 'port', 'router', provider).every(isManaged) &&
    routesOf(reader, provider).every(isUplinkRoute) &&
    referrers(reader, 'loadBalancer', 'router', provider).length === 0
  )
}
