/**
 * Links from tenant routers to their provider router; select.ts decides which tenants use them. The tenant's
 * end of the link applies NAT as an uplink does.
 *
 *   network ── tenant's router ── .2 link .1 ── provider's router ── uplink ══ host
 */
import { type Cidr, formatIp } from '../../packet/address.ts'
import type { Network } from '../../topology/model.ts'
import type { Draft, Reader } from '../../topology/store/store.ts'
import { removeTenantLink, tenantLink, uplinkRoute } from '../../topology/uplink.ts'
import { anywhere, chooseNetwork, defaultWeight, macOf, smallestMtu } from './addressing.ts'
import { isServed, toCidr } from './link.ts'
import { tenantPortMappingsOf } from './port-mapping.ts'
import { egressesViaProvider, uplinkRouters } from './select.ts'
import { providerAddressOf, tenantAddressOf, tenantPortOf } from './tenant-address.ts'
import { completeRules, hasDesiredRules, type NatLink } from './uplink-chain.ts'

/** Returns the networks that need egress, by the id of their tenant router. */
function tenantsOf(reader: Reader): ReadonlyMap<string, readonly Network[]> {
  const tenants = new Map<string, Network[]>()
  for (const network of reader.list('network')) {
    if (!isServed(network) || network.provider === undefined || network.router === undefined)
      continue
    const networks = tenants.get(network.router)
    if (networks === undefined) tenants.set(network.router, [network])
    else networks.push(network)
  }
  return tenants
}

/** Returns whether `planTenants` would write anything. */
export function needsTenants(reader: Reader): boolean {
  const tenants = tenantsOf(reader)
  if (staleLinks(reader, tenants).length > 0) return true
  for (const [router, networks] of tenants) if (!isComplete(reader, router, networks)) return true
  return false
}

/** Creates and removes tenant links in `draft`. New links avoid the subnets in `taken`. */
export function planTenants(draft: Draft, taken: readonly Cidr[]): void {
  const tenants = tenantsOf(draft)
  for (const router of staleLinks(draft, tenants)) removeTenantLink(draft, router)
  for (const [router, networks] of tenants) {
    if (tenantPortOf(draft, router) === undefined) createLink(draft, router, networks, taken)
    completeLink(draft, router, networks)
  }
}

/** Returns the subnets of all tenant links. */
export function tenantLinks(reader: Reader): readonly Cidr[] {
  return reader
    .list('router')
    .flatMap(({ id }) => tenantPortOf(reader, id)?.addresses.map(toCidr) ?? [])
}

/** Returns the routers whose link is no longer needed or connects to the wrong provider. */
function staleLinks(
  reader: Reader,
  tenants: ReadonlyMap<string, readonly Network[]>,
): readonly string[] {
  const isStale = (router: string) => {
    const port = tenantPortOf(reader, router)
    if (port === undefined) return false
    const peer = reader.get('port', tenantLink(router).peer)
    const provider = peer?.kind === 'router' ? peer.router : undefined
    return provider === undefined || tenants.get(router)?.[0]?.provider !== provider
  }
  return reader
    .list('router')
    .map(({ id }) => id)
    .filter(isStale)
}

function isComplete(reader: Reader, router: string, networks: readonly Network[]): boolean {
  const link = describe(reader, router)
  const port = tenantPortOf(reader, router)
  if (link === undefined || port?.mtu !== smallestMtu(networks)) return false
  const hasManagedRoute = reader.get('route', uplinkRoute(link.id)) !== undefined
  return hasManagedRoute !== hasOtherDefault(reader, networks) && hasDesiredRules(reader, link)
}

function describe(reader: Reader, router: string): NatLink | undefined {
  const port = tenantPortOf(reader, router)
  const inside = tenantAddressOf(reader, router)
  if (port === undefined || inside === undefined) return undefined
  const portMappings = tenantPortMappingsOf(reader, router)
  return { id: port.id, inside, outside: providerAddressOf(port), portMappings }
}

function createLink(
  draft: Draft,
  router: string,
  networks: readonly Network[],
  taken: readonly Cidr[],
): void {
  const provider = networks[0]?.provider
  if (provider === undefined) return
  const { id, peer } = tenantLink(router)
  const uplinks = draft.list('uplink').map(({ hostAddress }) => toCidr(hostAddress))
  const network = chooseNetwork(id, [...taken, ...uplinks, ...tenantLinks(draft)])
  const [tenantAddress, providerAddress] = [formatIp(network + 2), formatIp(network + 1)]
  const common = { kind: 'router', adminUp: true, mtu: smallestMtu(networks) } as const
  draft.put('port', {
    ...common,
    id: peer,
    router: provider,
    peer: id,
    mac: macOf(id, 2),
    addresses: [`${providerAddress}/30`],
  })
  draft.put('port', {
    ...common,
    id,
    router,
    peer,
    mac: macOf(id, 1),
    addresses: [`${tenantAddress}/30`],
  })
}

function completeLink(draft: Draft, router: string, networks: readonly Network[]): void {
  const link = describe(draft, router)
  if (link === undefined) return
  const mtu = smallestMtu(networks)
  for (const id of Object.values(tenantLink(router))) {
    const port = draft.get('port', id)
    if (port?.kind === 'router' && port.mtu !== mtu) draft.put('port', { ...port, mtu })
  }
  completeRules(draft, link)
  const route = uplinkRoute(link.id)
  const hasManagedRoute = draft.get('route', route) !== undefined
  const hasOtherRoute = hasOtherDefault(draft, networks)
  if (hasOtherRoute && hasManagedRoute) draft.delete('route', route)
  if (hasOtherRoute || hasManagedRoute) return
  draft.put('route', {
    id: route,
    router,
    src: anywhere,
    dst: anywhere,
    action: 'port',
    port: link.id,
    gateway: link.outside,
    weight: defaultWeight,
  })
}

/** Returns whether the tenant has another default route, from an operator or through its uplinks. */
function hasOtherDefault(reader: Reader, networks: readonly Network[]): boolean {
  const router = networks[0]?.router ?? ''
  if (hasUplinks(reader, networks) && !egressesViaProvider(reader, router)) return true
  return reader.list('route').some(
    (route) =>
      route.router === router &&
      route.dst === anywhere &&
      route.src === anywhere &&
      // A managed default route has an id that is derived from its port.
      (route.port === undefined || route.id !== uplinkRoute(route.port)),
  )
}

/** Returns whether the router that these networks share has uplinks. */
function hasUplinks(reader: Reader, [network]: readonly Network[]): boolean {
  return network !== undefined && uplinkRouters(reader)(network) === network.router
}
