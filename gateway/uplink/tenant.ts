/**
 * Links from tenant routers to their provider router; select.ts decides which tenants use them. The tenant's
 * end of the link applies NAT as an uplink does.
 *
 *   network ── tenant's router ── .2 link .1 ── provider's router ── uplink ══ host
 */
import { type Cidr, formatIp } from '../../packet/address.ts'
import type { Network } from '../../topology/model.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Draft, Reader } from '../../topology/store/store.ts'
import { removeTenantLink, tenantLink, uplinkRoute } from '../../topology/uplink.ts'
import {
  anywhere,
  chooseNetwork,
  defaultWeight,
  hasOperatorDefault,
  macOf,
  smallestMtu,
} from './addressing.ts'
import { attachedNetworks } from './link.ts'
import { tenantPortMappingsOf } from './port-mapping.ts'
import { egressesViaProvider, uplinkRouters } from './select.ts'
import { providerAddressOf, tenantAddressOf, tenantPortOf } from './tenant-address.ts'
import { completeRules, hasDesiredRules, type NatLink } from './uplink-chain.ts'
import { isPresentOn } from './usage.ts'

/** Returns the networks of a router that need a link to a provider. */
function tenantNetworks(reader: Reader, router: string): readonly Network[] {
  return attachedNetworks(reader, router).filter(({ provider }) => provider !== undefined)
}

/** Returns whether `planTenant` would write anything. */
export function needsTenantPlan(reader: Reader, host: string, router: string): boolean {
  const networks = tenantNetworks(reader, router)
  if (isStale(reader, router, networks)) return true
  return (
    networks.length > 0 &&
    isPresentOn(reader, host, router) &&
    !isComplete(reader, router, networks)
  )
}

/**
 * Creates, updates or removes a router's tenant link in `draft`. Only the hosts that use the router maintain the
 * link. A new link avoids the subnets in `taken`.
 */
export function planTenant(
  draft: Draft,
  host: string,
  router: string,
  taken: readonly Cidr[],
): void {
  const networks = tenantNetworks(draft, router)
  if (isStale(draft, router, networks)) removeTenantLink(draft, router)
  if (networks.length === 0 || !isPresentOn(draft, host, router)) return
  if (tenantPortOf(draft, router) === undefined) createLink(draft, router, networks, taken)
  completeLink(draft, router, networks)
}

/** Returns the tenants that are linked to a provider. */
export function linkedTenants(reader: Reader, provider: string): readonly string[] {
  return referrers(reader, 'port', 'router', provider).flatMap(({ id, peer }) => {
    const other = id === `${peer}-provider` ? reader.get('port', peer ?? '') : undefined
    return other?.kind === 'router' ? other.router : []
  })
}

/** Returns whether a router has a link that is no longer needed or connects to the wrong provider. */
function isStale(reader: Reader, router: string, networks: readonly Network[]): boolean {
  if (tenantPortOf(reader, router) === undefined) return false
  const peer = reader.get('port', tenantLink(router).peer)
  return peer?.kind !== 'router' || networks[0]?.provider !== peer.router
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
  const network = chooseNetwork(draft, { id, routers: [router, provider] }, taken)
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
  return hasOperatorDefault(reader, router)
}

/** Returns whether the router that these networks share has uplinks. */
function hasUplinks(reader: Reader, [network]: readonly Network[]): boolean {
  return network !== undefined && uplinkRouters(reader)(network) === network.router
}
