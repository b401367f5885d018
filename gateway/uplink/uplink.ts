/**
 * Planning of this host's uplinks in the store: which routers need an uplink, and the transaction that
 * creates or removes its router port, chains, binding and default route.
 */

import { createHash } from 'node:crypto'
import { isDeepStrictEqual } from 'node:util'
import { vethName } from '../../names/interface-name.ts'
import { type Cidr, formatIp } from '../../packet/address.ts'
import { hostCidr, isIpv6 } from '../../topology/cidr.ts'
import type { Route, Uplink } from '../../topology/model.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Draft, Reader } from '../../topology/store/store.ts'
import { bindPort } from '../../topology/tunnel.ts'
import { removeUplink, uplinkRoute } from '../../topology/uplink.ts'
import {
  anywhere,
  chooseNetwork,
  defaultWeight,
  findNetwork,
  hasOperatorDefault,
  hidesService,
  macOf,
  smallestMtu,
} from './addressing.ts'
import { withEgress } from './egress.ts'
import { hostIp, mtuNetworks, routerAddressOf, servedNetworks, uplinkOn } from './link.ts'
import { type LinkPortMapping, portMappingsOf } from './port-mapping.ts'
import { isRouted, planRouted, routedRanges, unsharedSubnets } from './routed-subnet.ts'
import { egressesViaProvider } from './select.ts'
import { linkedTenants, needsTenantPlan, planTenant } from './tenant.ts'
import { completeRules, hasDesiredRules, type NatLink } from './uplink-chain.ts'
import { completeRoute6, gateway6Of, hasDesiredRoute6, link6Of, withLink6 } from './uplink6.ts'
import { hasUserObjects, isUsedOn, nearbyRouters, routersServed } from './usage.ts'

/** The properties of an uplink that are derived from its host and router. */
interface UplinkNames {
  readonly id: string
  readonly router: string
  readonly interface: string
  readonly datapathInterface: string
  readonly hostMac: string
}

/** The state of the host that is not in the store. */
export interface HostState {
  /** The host ends of the uplinks that are retained although they appear unused. */
  readonly retained: ReadonlySet<string>
  /** The router subnets that conflict with a route of the host. */
  readonly foreign: ReadonlySet<string>
  /** The link-local addresses and routes of the host's own interfaces. An uplink moves out of them. */
  readonly linkLocal?: readonly Cidr[]
  /** The routers whose uplink must not move yet. */
  readonly postponed?: ReadonlySet<string>
}

const emptyHostState: HostState = { retained: new Set(), foreign: new Set() }

/** Returns every router that `host` plans, for a full comparison. */
export function routersToPlan(reader: Reader, host: string): ReadonlySet<string> {
  const nearby = [...nearbyRouters(reader, host)]
  const tenants = nearby.flatMap((router) => linkedTenants(reader, router))
  return new Set([...nearby, ...tenants])
}

/** Returns whether `planUplinks` would write anything for these routers. Most changes need no transaction. */
export function needsPlan(
  reader: Reader,
  host: string,
  { retained, foreign, linkLocal = [], postponed } = emptyHostState,
  routers: Iterable<string> = routersToPlan(reader, host),
): boolean {
  return [...routers].some((router) => {
    if (needsTenantPlan(reader, host, router)) return true
    const uplink = uplinkOn(reader, host, router)
    const isUsed = isUsedOn(reader, host, router)
    if (uplink === undefined) return isUsed
    if (isUsed && !postponed?.has(router) && mustMove(reader, uplink, linkLocal)) return true
    return !retained.has(uplink.interface) && !(isUsed && isComplete(reader, uplink, foreign))
  })
}

/** Returns the names and the MTU of each uplink of these routers that `host` needs and does not have yet. */
export function missingUplinks(
  reader: Reader,
  host: string,
  routers: Iterable<string> = routersServed(reader, host),
): readonly (UplinkNames & { readonly mtu: number })[] {
  return [...routers]
    .filter(
      (router) => uplinkOn(reader, host, router) === undefined && isUsedOn(reader, host, router),
    )
    .map((router) => ({
      ...namesFor(host, router),
      mtu: smallestMtu(mtuNetworks(reader, host, router)),
    }))
}

/** Returns the host end of each of these routers' uplinks, with the subnets that the host would route through it. */
export function routableSubnets(
  reader: Reader,
  host: string,
  routers: Iterable<string> = routersServed(reader, host),
): readonly { readonly interface: string; readonly subnets: readonly string[] }[] {
  return [...routers]
    .filter((router) => isUsedOn(reader, host, router))
    .map((router) => ({
      interface: interfaceFor(host, router),
      subnets: unsharedSubnets(reader, host, router),
    }))
}

function isComplete(reader: Reader, uplink: Uplink, foreign: HostState['foreign']): boolean {
  if (reader.get('binding', uplink.id) === undefined) return false
  const hasManagedRoute = reader.get('route', uplinkRoute(uplink.id)) !== undefined
  if (hasManagedRoute !== needsDefaultRoute(reader, uplink)) return false
  const link = describe(reader, uplink, foreign)
  const port = reader.get('port', uplink.id)
  if (!isDeepStrictEqual(uplink, withEgress(reader, uplink, link.routed.addresses))) return false
  const hasIpv6 = port?.kind === 'router' && port.addresses6 !== undefined
  if (hasIpv6 !== (link.link6 !== undefined)) return false
  if (
    !hasDesiredRoute6(reader, uplink, gateway6Of(reader, uplink, link.link6)) ||
    !hasDesiredRules(reader, link)
  )
    return false
  return staleRoutes(reader, uplink, link).length + missingRoutes(reader, uplink, link).length === 0
}

/**
 * Creates, updates and removes the uplinks of `host` and the tenant links of these routers in `draft`. The cost
 * depends only on what the routers have. New links avoid the subnets in `taken`.
 */
export function planUplinks(
  draft: Draft,
  host: string,
  taken: readonly Cidr[],
  { retained, foreign, linkLocal = [], postponed } = emptyHostState,
  routers: Iterable<string> = routersToPlan(draft, host),
): void {
  const plans = [...routers].map((router) => ({ router, isUsed: isUsedOn(draft, host, router) }))
  // The routes of a tenant link depend on whether the tenant has uplinks, and the port mappings of an uplink on
  // the addresses of tenant links.
  for (const { router } of plans.filter(({ isUsed }) => isUsed)) {
    const uplink = uplinkOn(draft, host, router)
    if (uplink !== undefined && (postponed?.has(router) || !mustMove(draft, uplink, linkLocal)))
      continue
    if (uplink !== undefined) removeUplink(draft, uplink.id)
    createUplink(draft, host, router, [...taken, ...linkLocal])
  }
  for (const { router } of plans) planTenant(draft, host, router, taken)
  for (const { router, isUsed } of plans) {
    const uplink = uplinkOn(draft, host, router)
    if (uplink === undefined) continue
    if (isUsed) completeUplink(draft, uplink, foreign)
    else if (!retained.has(uplink.interface)) removeUplink(draft, uplink.id)
  }
}

/** Moving an uplink replaces its port, which would delete the user's objects that refer to it. It needs room. */
export function mustMove(reader: Reader, uplink: Uplink, linkLocal: readonly Cidr[]): boolean {
  if (!hidesService(uplink, linkLocal) || hasUserObjects(reader, uplink.id)) return false
  return findNetwork(reader, { ...uplink, routers: [uplink.router] }, linkLocal) !== undefined
}

/** Returns the subnet of a router's uplink if it hides a link-local service and cannot move. */
export function findHidingSubnet(
  reader: Reader,
  host: string,
  router: string,
  linkLocal: readonly Cidr[],
): string | undefined {
  const uplink = uplinkOn(reader, host, router)
  if (uplink === undefined || !hidesService(uplink, linkLocal)) return undefined
  return mustMove(reader, uplink, linkLocal) ? undefined : uplink.hostAddress
}

function createUplink(draft: Draft, host: string, router: string, taken: readonly Cidr[]): void {
  const { id, interface: name, hostMac } = namesFor(host, router)
  const network = chooseNetwork(draft, { id, host, routers: [router] }, taken)
  const uplink = {
    id,
    router,
    host,
    interface: name,
    hostMac,
    hostAddress: `${formatIp(network + 1)}/30`,
  }
  draft.put('port', {
    id,
    kind: 'router',
    router,
    adminUp: true,
    mac: macOf(id, 1),
    addresses: [`${routerAddressOf(uplink)}/30`],
    neighbors: [{ address: hostIp(uplink), mac: hostMac }],
  })
  draft.put('uplink', uplink)
}

/** Returns the name of the host end of a router's uplink. */
export function interfaceFor(host: string, router: string): string {
  return namesFor(host, router).interface
}

/** Derives the names deterministically, so that a retry finds the links of an earlier attempt. */
function namesFor(host: string, router: string): UplinkNames {
  const id = createHash('sha256').update(`${host}/${router}`).digest('hex').slice(0, 32)
  return {
    id,
    router,
    interface: vethName('uplink', id),
    datapathInterface: datapathInterface({ id }),
    hostMac: macOf(id, 0),
  }
}

function completeUplink(draft: Draft, uplink: Uplink, foreign: HostState['foreign']): void {
  const { id, host } = uplink
  if (draft.get('binding', id) === undefined)
    bindPort(draft, { id, host, interface: datapathInterface(uplink) })
  const link = describe(draft, uplink, foreign)
  // Routes are deleted before the address that they depend on.
  for (const route of staleRoutes(draft, uplink, link)) draft.delete('route', route)
  const port = draft.get('port', id)
  if (port?.kind === 'router' && (port.addresses6 === undefined) !== (link.link6 === undefined)) {
    // The route depends on the address.
    if (link.link6 === undefined) completeRoute6(draft, uplink, undefined)
    draft.put('port', withLink6(port, uplink, link.link6))
  }
  completeRoute6(draft, uplink, gateway6Of(draft, uplink, link.link6))
  completeRules(draft, link)
  const updated = withEgress(draft, uplink, link.routed.addresses)
  if (!isDeepStrictEqual(uplink, updated)) draft.put('uplink', updated)
  for (const route of missingRoutes(draft, uplink, link)) draft.put('route', route)
  const hasManagedRoute = draft.get('route', uplinkRoute(id)) !== undefined
  const isNeeded = needsDefaultRoute(draft, uplink)
  if (!isNeeded && hasManagedRoute) draft.delete('route', uplinkRoute(id))
  if (isNeeded && !hasManagedRoute) draft.put('route', defaultRoute(uplink))
}

/** Each port mapping without its routed addresses, and the egress modes that decided this. */
const onLink = new WeakMap<
  LinkPortMapping,
  { readonly modes: string; readonly mapping: LinkPortMapping }
>()

function describe(
  reader: Reader,
  uplink: Uplink,
  foreign: HostState['foreign'],
): NatLink & Required<Pick<NatLink, 'routed'>> {
  const ends = { id: uplink.id, inside: routerAddressOf(uplink), outside: hostIp(uplink) }
  const addresses = planRouted(reader, uplink, foreign)
  const subnets = routedRanges(reader, uplink, addresses)
  // The host forwards to routed addresses directly, so they need no DNAT on the link.
  const translated = (endpoint: string, address: string | undefined) =>
    address !== undefined && isRouted(reader, addresses, endpoint, address) ? undefined : address
  const modes = createHash('sha256').update(JSON.stringify(addresses)).digest('base64')
  const portMappings = portMappingsOf(reader, uplink).map((current) => {
    const known = onLink.get(current)
    if (known?.modes === modes) return known.mapping
    const [address, address6] = [current.address, current.address6].map((to) =>
      translated(current.endpoint, to),
    )
    const mapping = { ...current, address, address6 }
    onLink.set(current, { modes, mapping })
    return mapping
  })
  return { ...ends, portMappings, routed: { addresses, subnets }, link6: link6Of(reader, uplink) }
}

/** Returns the routes that send each subnet's traffic for its gateway address to the host. */
function gatewayRoutes(uplink: Uplink, { routed, link6 }: NatLink): readonly Route[] {
  return (routed?.subnets ?? []).flatMap(({ subnet, gateway }): readonly Route[] => {
    const host = isIpv6(subnet) ? link6?.outside : hostIp(uplink)
    if (gateway === undefined || host === undefined) return []
    return [
      {
        id: `${uplinkRoute(uplink.id)}-${subnet.replace('/', '-')}`,
        action: 'port',
        router: uplink.router,
        src: subnet,
        dst: hostCidr(gateway),
        port: uplink.id,
        gateway: host,
        weight: 0,
      },
    ]
  })
}

function missingRoutes(reader: Reader, uplink: Uplink, link: NatLink): readonly Route[] {
  return gatewayRoutes(uplink, link).filter(
    (route) => !isDeepStrictEqual(reader.get('route', route.id), route),
  )
}

/** Returns the ids of the gateway routes that are no longer needed. */
function staleRoutes(reader: Reader, uplink: Uplink, link: NatLink): readonly string[] {
  const wanted = new Set(gatewayRoutes(uplink, link).map(({ id }) => id))
  const start = `${uplinkRoute(uplink.id)}-`
  return referrers(reader, 'route', 'port', uplink.id).flatMap(({ id }) =>
    id.startsWith(start) && !wanted.has(id) ? [id] : [],
  )
}

function defaultRoute(uplink: Uplink): Route {
  return {
    id: uplinkRoute(uplink.id),
    router: uplink.router,
    src: anywhere,
    dst: anywhere,
    action: 'port',
    port: uplink.id,
    gateway: hostIp(uplink),
    weight: defaultWeight,
  }
}

/** Returns whether a network needs egress, and the router has no default route but those of its uplinks. */
function needsDefaultRoute(reader: Reader, { router }: Uplink): boolean {
  if (servedNetworks(reader, router).length === 0) return false
  return !egressesViaProvider(reader, router) && !hasOperatorDefault(reader, router)
}

/** Returns the name of the datapath end of the veth pair. */
export function datapathInterface(uplink: { readonly id: string }): string {
  return vethName('datapath', uplink.id)
}
