/**
 * Links from tenant routers to their provider router; select.ts decides which tenants use them. The tenant's
 * end of the link applies NAT as an uplink does.
 *
 *   network ── tenant's router ── .2 link .1 ── provider's router ── uplink ══ host
 */
import { isDeepStrictEqual } from 'node:util'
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
import {
  cidr6Of,
  completeRoute6,
  derived6,
  hasDesiredRoute6,
  hasGateway6,
  hasOperatorDefault6,
} from './uplink6.ts'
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
    const other = id === `${peer}-provider` ? reader.get('port', peer) : undefined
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
  if ((port.addresses6 === undefined) !== (link.link6 === undefined)) return false
  if (!hasDesiredRoute6(reader, { id: link.id, router }, gateway6Of(reader, link, networks)))
    return false
  const hasManagedRoute = reader.get('route', uplinkRoute(link.id)) !== undefined
  return hasManagedRoute !== hasOtherDefault(reader, networks) && hasDesiredRules(reader, link)
}

function describe(reader: Reader, router: string): NatLink | undefined {
  const port = tenantPortOf(reader, router)
  const inside = tenantAddressOf(reader, router)
  if (port === undefined || inside === undefined) return undefined
  const portMappings = tenantPortMappingsOf(reader, router)
  const ends = { inside, outside: providerAddressOf(port) }
  const hasIpv6 = tenantNetworks(reader, router).some(hasGateway6)
  return { id: port.id, ...ends, portMappings, link6: hasIpv6 ? derived6(ends) : undefined }
}

/** Returns the gateway of the link's IPv6 default route, or undefined if it must have none. */
function gateway6Of(
  reader: Reader,
  { link6 }: NatLink,
  networks: readonly Network[],
): string | undefined {
  const router = networks[0]?.router ?? ''
  const isUnused =
    link6 === undefined || leavesDirectly(reader, networks) || hasOperatorDefault6(reader, router)
  return isUnused ? undefined : link6.outside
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
  const tenantAddress = formatIp(network + 2)
  const providerAddress = formatIp(network + 1)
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
  const { id: own, peer } = tenantLink(router)
  for (const [id, address6] of [
    [own, link.link6?.inside],
    [peer, link.link6?.outside],
  ] as const) {
    const port = draft.get('port', id)
    if (port?.kind !== 'router') continue
    const { addresses6: _, ...rest } = port
    const wanted = {
      ...rest,
      mtu,
      ...(address6 !== undefined && { addresses6: [cidr6Of(address6)] }),
    }
    if (!isDeepStrictEqual(port, wanted)) draft.put('port', wanted)
  }
  completeRoute6(draft, { id: own, router }, gateway6Of(draft, link, networks))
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
  return leavesDirectly(reader, networks) || hasOperatorDefault(reader, networks[0]?.router ?? '')
}

/** Returns whether the router that these networks share sends its egress through uplinks of its own. */
function leavesDirectly(reader: Reader, [network]: readonly Network[]): boolean {
  const router = network?.router
  if (network === undefined || router === undefined) return false
  return uplinkRouters(reader)(network) === router && !egressesViaProvider(reader, router)
}
