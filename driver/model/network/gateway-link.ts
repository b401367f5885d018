/**
 * The link between a network's bridge and its router, whose router end has the gateway addresses.
 *
 *   bridge ── port `<network>:bridge` ── port `<network>:router` ── router
 *
 * A link that a user has configured outlives its network (teardown.ts). It is then idle, and the next network
 * with these addresses takes it over. Its ids therefore derive from the first network that used it.
 */

import { formatCidr6, networkOf6, parseCidr6 } from '../../../packet/address6.ts'
import { cidrsOverlap } from '../../../topology/cidr.ts'
import {
  bridgeEndOf,
  internalRouteId,
  isNetworkRouterEnd,
  routerEndOf,
} from '../../../topology/generated.ts'
import type { Network, RouterPort } from '../../../topology/model.ts'
import { referenceMark } from '../../../topology/references.ts'
import { referrers } from '../../../topology/referrers.ts'
import { releaseDevice } from '../../../topology/release.ts'
import type { Draft, Reader } from '../../../topology/store/store.ts'
import { isOnLink } from '../../../topology/validate/route.ts'
import { macOfGateway } from '../endpoint/mac.ts'

type Addressing = Pick<Network, 'id' | 'subnets' | 'subnets6'>

/** Returns the idle links that a new network must take over or replace: its own, and those on its devices. */
export function findIdleLinks(
  reader: Reader,
  network: Addressing,
  { bridge, router = '' }: Pick<Network, 'bridge' | 'router'>,
): readonly RouterPort[] {
  const subnets = [...network.subnets, ...network.subnets6].map(({ subnet }) => subnet)
  const conflicts = ({ id, addresses, addresses6 = [] }: RouterPort) =>
    id === routerEndOf(network.id) ||
    [...addresses, ...addresses6].some((cidr) => subnets.some((own) => cidrsOverlap(cidr, own)))
  const candidates = new Set([
    routerEndOf(network.id),
    ...referrers(reader, 'port', 'bridge', bridge).flatMap(({ peer }) => peer ?? []),
    ...referrers(reader, 'port', 'router', router).map(({ id }) => id),
  ])
  return [...candidates]
    .sort()
    .filter((id) => isNetworkRouterEnd(id) && referrers(reader, 'network', 'port', id).length === 0)
    .flatMap((id) => reader.get('port', id) ?? [])
    .filter((port) => port.kind === 'router')
    .filter(conflicts)
}

/** Returns the bridge of a link, unless it was deleted with its network. */
export function bridgeOfLink(reader: Reader, { peer = '' }: RouterPort): string | undefined {
  const port = reader.get('port', peer)
  return port?.kind === 'bridge' ? port.bridge : undefined
}

/** Deletes the idle links on a new network's devices that it does not take over. */
export function clearIdleLinks(draft: Draft, network: Network, idle: readonly RouterPort[]): void {
  const { bridge, router, routerPort } = network
  for (const port of idle) {
    if (port.id === routerPort && port.router === router) continue
    const isInTheWay = port.router === router || bridgeOfLink(draft, port) === bridge
    if (isInTheWay || port.id === routerPort) deleteLink(draft, port.id)
  }
}

/** Links a network's bridge to its router. An idle link keeps its settings. */
export function putLink(draft: Draft, network: Network): void {
  const { bridge, router, routerPort } = network
  if (router === undefined || routerPort === undefined) return
  const gateways = network.subnets.flatMap(({ gateway }) => gateway ?? [])
  const gateways6 = network.subnets6.flatMap(({ gateway }) => gateway ?? [])
  const bridgePort = bridgeEndOf(routerPort)
  const [oldBridgeEnd, oldRouterEnd] = [bridgePort, routerPort].map((id) => draft.get('port', id))
  const { addresses6: _, ...settings }: Partial<RouterPort> =
    oldRouterEnd?.kind === 'router' ? oldRouterEnd : {}
  draft.put('port', {
    adminUp: true,
    ...(oldBridgeEnd?.kind === 'bridge' && oldBridgeEnd),
    id: bridgePort,
    kind: 'bridge',
    bridge,
    peer: routerPort,
  })
  const routerEnd: RouterPort = {
    adminUp: true,
    ...settings,
    id: routerPort,
    kind: 'router',
    router,
    peer: bridgePort,
    mac: macOfGateway(gateways[0] ?? gateways6[0] ?? ''),
    addresses: gateways,
    // Router advertisements stay off. Docker configures addresses and routes itself, and a container fails to
    // start if its kernel has just learned the same default route.
    ...(gateways6.length > 0 && { addresses6: gateways6 }),
  }
  if (gateways6.length === 0) {
    delete routerEnd.advertisement
    delete routerEnd.neighbors6
  }
  draft.put('port', routerEnd)
  deleteStrandedRoutes(draft, routerEnd)
  if (network.internal) blockEgress(draft, network, router)
}

/** Deletes the routes of an idle link whose next hop is outside the subnets of its new network. */
function deleteStrandedRoutes(draft: Draft, port: RouterPort): void {
  for (const { kind, id } of [...draft.holders(referenceMark('port', port.id))]) {
    const gateway = kind === 'route' ? draft.get(kind, id)?.gateway : undefined
    if (gateway !== undefined && !isOnLink(port, gateway)) draft.delete('route', id)
  }
}

/** Deletes both ends of a link. */
export function deleteLink(draft: Draft, routerPort: string): void {
  for (const id of [bridgeEndOf(routerPort), routerPort]) releaseDevice(draft, { kind: 'port', id })
}

/** Blocks egress from an internal network, which may share a router that has an uplink. */
function blockEgress(draft: Draft, network: Network, router: string): void {
  for (const [index, { subnet }] of [...network.subnets, ...network.subnets6].entries())
    draft.put('route', {
      id: blockingRoute(network, index),
      router,
      src: networkText(subnet),
      dst: subnet.includes(':') ? '::/0' : '0.0.0.0/0',
      action: 'reject',
      // This route overrides any default route, because the lowest weight wins among equal prefixes.
      weight: 0,
    })
}

/** Deletes the routes that block the egress of an internal network. */
export function unblockEgress(draft: Draft, network: Network): void {
  for (const index of [...network.subnets, ...network.subnets6].keys())
    draft.delete('route', blockingRoute(network, index))
}

function blockingRoute({ id, routerPort = routerEndOf(id) }: Network, index: number): string {
  return internalRouteId(routerPort, index)
}

/** Clears the host bits, which Docker may leave in an IPv6 subnet. */
function networkText(subnet: string): string {
  const cidr = parseCidr6(subnet)
  return cidr === undefined ? subnet : formatCidr6({ ...cidr, address: networkOf6(cidr) })
}
