/**
 * Removal of the devices of a deleted network. It never fails, because Docker has already forgotten the
 * network.
 *
 * A device that a user has configured stays if the next network can find it, which takes a name. Filters, routes
 * and load balancers therefore survive `compose down` and `up`. A private device is deleted
 * (topology/release.ts), but its load balancer waits for the next network (balancer.ts).
 */

import { bridgeEndOf } from '../../../topology/generated.ts'
import type { Kind, Network } from '../../../topology/model.ts'
import { referenceMark } from '../../../topology/references.ts'
import { referrers } from '../../../topology/referrers.ts'
import { type Device, releaseDevice } from '../../../topology/release.ts'
import type { Draft } from '../../../topology/store/store.ts'
import { isUplinkRoute, removeTenantLink, removeUplink } from '../../../topology/uplink.ts'
import { removeServices } from '../balance/service-pool.ts'
import { awaitNetwork } from './balancer.ts'
import { deleteLink, unblockEgress } from './gateway-link.ts'
import { syncIsolation } from './icc.ts'

/** The kinds that configure the device that they refer to. Mirrors and trace requests only observe it. */
const configuringKinds: ReadonlySet<Kind> = new Set([
  ...(['rule', 'route', 'binding', 'dhcpSubnet', 'vtepBinding'] as const),
  ...(['loadBalancer', 'bgpPeer', 'bgpNetwork'] as const),
])
/** The fields of devices that only users set. */
const configuringFields = ['inboundChain', 'outboundChain', 'qosPolicy', 'portGroups', 'asn']

/** Deletes the devices that only `network` has used. The network itself must already be deleted. */
export function removeDevices(draft: Draft, network: Network): void {
  const { bridge, router, routerPort, provider } = network
  const usersOf = (kind: Kind, id: string) => referrers(draft, 'network', kind, id)
  const isUsed = (id: string) => usersOf('router', id).length > 0
  syncIsolation(draft, bridge)
  if (router !== undefined && !usersOf('router', router).some((other) => other.router === router)) {
    removeTenantLink(draft, router)
    if (network.ownsRouter === true && !isUsed(router)) removeServices(draft, router)
  }
  if (routerPort !== undefined && usersOf('port', routerPort).length === 0)
    removeLink(draft, network, routerPort)
  if (network.ownsBridge && usersOf('bridge', bridge).length === 0) removeBridge(draft, bridge)
  if (router !== undefined && network.ownsRouter === true && !isUsed(router))
    removeRouter(draft, router, network)
  if (provider !== undefined && network.ownsProvider === true && !isUsed(provider))
    removeRouter(draft, provider, network)
}

/** Deletes the gateway link, or leaves it idle if the next network needs it to find a user's configuration. */
function removeLink(draft: Draft, network: Network, routerPort: string): void {
  unblockEgress(draft, network)
  const router: Device = { kind: 'router', id: network.router ?? '' }
  const bridgeEnd: Device = { kind: 'port', id: bridgeEndOf(routerPort) }
  const isBridgeNamed =
    !network.ownsBridge || isNamed(draft, { kind: 'bridge', id: network.bridge })
  const isRouterNamed = isNamed(draft, router)
  const isNeeded =
    isConfigured(draft, { kind: 'port', id: routerPort }) ||
    isConfigured(draft, bridgeEnd) ||
    // Only this link leads from a named bridge to its private router.
    (!isRouterNamed && isConfigured(draft, router))
  if (!isNeeded || !(isRouterNamed || isBridgeNamed)) deleteLink(draft, routerPort)
  else if (!isBridgeNamed) releaseDevice(draft, bridgeEnd)
}

function removeBridge(draft: Draft, id: string): void {
  const bridge: Device = { kind: 'bridge', id }
  if (portsOf(draft, bridge).length === 0 && !isKept(draft, bridge)) releaseDevice(draft, bridge)
}

/** Deletes a router and its uplinks, unless it has other ports and is therefore in use by something else. */
function removeRouter(draft: Draft, id: string, network: Network): void {
  const router: Device = { kind: 'router', id }
  const ports = portsOf(draft, router)
  if (ports.some((port) => draft.get('uplink', port) === undefined) || isKept(draft, router)) return
  for (const port of ports) removeUplink(draft, port)
  awaitNetwork(draft, id, network)
  releaseDevice(draft, router)
}

function portsOf(draft: Draft, { kind, id }: Device): readonly string[] {
  return [...draft.holders(referenceMark(kind, id))].flatMap((holder) =>
    holder.kind === 'port' ? holder.id : [],
  )
}

function isKept(draft: Draft, device: Device): boolean {
  return isNamed(draft, device) && isConfigured(draft, device)
}

function isNamed(draft: Draft, { kind, id }: Device): boolean {
  return kind !== 'port' && draft.get(kind, id)?.name !== undefined
}

function isConfigured(draft: Draft, device: Device): boolean {
  const value = draft.get(device.kind, device.id)
  if (value === undefined) return false
  if (!value.adminUp || configuringFields.some((field) => field in value)) return true
  return [...draft.holders(referenceMark(device.kind, device.id))].some(({ kind, id }) => {
    const route = kind === 'route' ? draft.get(kind, id) : undefined
    return configuringKinds.has(kind) && (route === undefined || !isUplinkRoute(route))
  })
}
