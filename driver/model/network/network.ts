/**
 * Docker networks in the topology.
 *
 *   bridge ── port `<network>:bridge` ── port `<network>:router` ── router
 *
 * The bridge and the router have the network's id unless an option names them. Devices that the driver
 * created are deleted with their last network (teardown.ts), and devices that already existed stay. With a
 * provider, the router is linked to the provider router (gateway/uplink/tenant.ts). The driver creates no
 * router for a Neutron network.
 */

import { isDeepStrictEqual } from 'node:util'
import { parseCidr } from '../../../packet/address.ts'
import { contains6, parseCidr6 } from '../../../packet/address6.ts'
import { isOfSwarm, routerEndOf } from '../../../topology/generated.ts'
import { hostOnlySubnets } from '../../../topology/host-access.ts'
import type { Bridge, Endpoint, Network, Router, RouterPort } from '../../../topology/model.ts'
import { namedVipsOn } from '../../../topology/named-vip.ts'
import { referenceMark } from '../../../topology/references.ts'
import { byName, referrers } from '../../../topology/referrers.ts'
import type { Draft, Reader } from '../../../topology/store/store.ts'
import { clusterMtu } from '../../../topology/tunnel.ts'
import { DriverError } from '../../error.ts'
import { deleteServicePool } from '../balance/service-pool.ts'
import { bypassesGroups, deleteEndpoint } from '../endpoint/endpoint.ts'
import { checkRates, readRates } from '../endpoint/rate.ts'
import { mtuRange } from '../options/docker-option.ts'
import type { NetworkOptions } from '../options/options.ts'
import { putVipNames } from '../policy/peers.ts'
import { renewLists } from '../policy/policy.ts'
import { bridgeOfLink, clearIdleLinks, findIdleLinks, putLink } from './gateway-link.ts'
import { syncIsolation } from './icc.ts'
import { checkNeutronNetwork, isNeutronBridge } from './neutron-network.ts'
import { findProvider, putProvider } from './provider.ts'
import { checkOverlap, subnetOf, type TakenSpace } from './subnet.ts'
import { removeDevices } from './teardown.ts'

/** The parameters of a new network. */
export interface NetworkPlan {
  readonly id: string
  readonly options: NetworkOptions
  readonly subnets: Network['subnets']
  readonly subnets6: Network['subnets6']
  /** The address ranges that are in use on this host. */
  readonly host: readonly TakenSpace[]
  /** The host whose engine creates the network. It is undefined for Swarm networks. */
  readonly hostId?: string | undefined
  /** Whether all hosts of a Swarm share the network. */
  readonly swarm?: boolean
  /** Whether a CNI runtime creates the network, rather than Docker. */
  readonly isCni?: boolean
  /** Generates the id of a named bridge or router that does not exist yet. */
  readonly newId: () => string
}

/** Stores a network and its devices. It is idempotent. @throws DriverError `OVERLAP`, `CONFLICT` */
export function createNetwork(draft: Draft, plan: NetworkPlan): Network {
  const existing = draft.get('network', plan.id)
  if (existing !== undefined) {
    if (isSame(existing, plan)) return restoreNetwork(draft, plan.id) ?? existing
    const what = `midonet: network ${plan.id.slice(0, 12)} already exists with different settings`
    throw new DriverError('CONFLICT', `${what}; remove it first`)
  }
  const bridge = findBridge(draft, plan)
  const shared = findSharedGateway(draft, plan, bridge.device.id)
  const isNeutron = isNeutronBridge(draft, bridge.device.id)
  const onBridge = findIdleLinks(draft, plan, { bridge: bridge.device.id })
  const linked = onBridge.find((port) => bridgeOfLink(draft, port) === bridge.device.id)
  const router = isNeutron ? undefined : (shared?.router ?? findRouter(draft, plan, linked))
  const idle = findIdleLinks(draft, plan, { bridge: bridge.device.id, router: router?.device.id })
  const inherited = idle.find((port) => port.router === router?.device.id)
  const network: Network = {
    id: plan.id,
    ...(plan.hostId !== undefined && { host: plan.hostId }),
    ...(plan.swarm === true && { swarm: true }),
    bridge: bridge.device.id,
    ownsBridge: bridge.owned,
    ...(router !== undefined && {
      router: router.device.id,
      ownsRouter: router.owned,
      routerPort: shared?.routerPort ?? inherited?.id ?? routerEndOf(plan.id),
      ...findProvider(draft, plan, router.device),
    }),
    subnets: [...plan.subnets],
    subnets6: [...plan.subnets6],
    internal: plan.options.internal,
    gatewayMode: plan.options.gatewayMode,
    mtu: Math.min(mtuOf(draft, plan), (isNeutron && bridge.device.mtu) || mtuRange.max),
    options: { ...plan.options.given },
  }
  if (isNeutron) checkNeutronNetwork(draft, network)
  checkRates(readRates(network.options), bypassesGroups(network))
  checkOverlap(network, networksOnRouter(draft, network.router), plan.host)
  clearIdleLinks(draft, network, idle)
  // Routers report this MTU to senders on networks with a larger MTU.
  if (draft.get('bridge', bridge.device.id) === undefined)
    draft.put('bridge', { ...bridge.device, mtu: network.mtu })
  if (router !== undefined) {
    if (draft.get('router', router.device.id) === undefined) draft.put('router', router.device)
    putProvider(draft, network, plan.options.provider)
    if (shared === undefined) putLink(draft, network)
  }
  draft.put('network', network)
  syncIsolation(draft, network.bridge)
  return network
}

/** Returns the requested MTU, or else the MTU that fits the tunnels between hosts, or else the default. */
function mtuOf(draft: Draft, { options }: NetworkPlan): number {
  const isRequested = Object.keys(options.given).some((key) => key.endsWith('mtu'))
  const fits = isRequested ? undefined : clusterMtu(draft)
  return fits === undefined ? options.mtu : Math.min(Math.max(fits, mtuRange.min), mtuRange.max)
}

function networksOnRouter(reader: Reader, router: string | undefined): readonly Network[] {
  return referrers(reader, 'network', 'router', router).filter(
    (network) => network.router === router,
  )
}

interface SharedGateway {
  readonly router: Found<Router>
  readonly routerPort: string
}

/**
 * Finds a network with the same bridge and subnets, whose gateway the new network shares. It belongs to
 * another host, or to the other runtime (Docker or CNI) on this host.
 */
function findSharedGateway(
  draft: Draft,
  plan: NetworkPlan,
  bridge: string,
): SharedGateway | undefined {
  for (const other of referrers(draft, 'network', 'bridge', bridge)) {
    if (other.id === plan.id) continue
    const isSameHost = other.host === plan.hostId
    if (isSameHost && (other.cni !== undefined) === (plan.isCni === true)) continue
    if (JSON.stringify(other.subnets) !== JSON.stringify(plan.subnets)) continue
    const device = other.router === undefined ? undefined : draft.get('router', other.router)
    if (device === undefined || other.routerPort === undefined) continue
    const named = plan.options.router
    if (named !== undefined && named !== device.name) continue
    return { router: { device, owned: other.ownsRouter ?? false }, routerPort: other.routerPort }
  }
  return undefined
}

/** Returns whether a network was created from an equivalent request. */
function isSame(network: Network, plan: NetworkPlan): boolean {
  const { options } = plan
  // A network that was created before an option had any effect keeps working without it.
  const effective = Object.entries(options.given).filter(
    ([key]) => key in network.options || !key.startsWith('com.docker.'),
  )
  // A requested MTU is compared as part of the options.
  const requested = [
    plan.subnets,
    plan.subnets6,
    options.internal,
    sorted(Object.fromEntries(effective)),
  ]
  const stored = [network.subnets, network.subnets6, network.internal, sorted(network.options)]
  return JSON.stringify(requested) === JSON.stringify(stored)
}

function sorted(record: Readonly<Record<string, string>>): readonly (readonly string[])[] {
  return Object.entries(record).sort(([a], [b]) => (a < b ? -1 : 1))
}

interface Found<T> {
  readonly device: T
  /** Whether the driver created the device, for this network or for an earlier network. */
  readonly owned: boolean
}

function findBridge(draft: Draft, plan: NetworkPlan): Found<Bridge> {
  const name = plan.options.bridge
  if (name === undefined) return { device: { id: plan.id, adminUp: true }, owned: true }
  const device = draft.get('bridge', name) ?? byName(draft, 'bridge', name)
  if (device === undefined) {
    if (name.length > 63)
      throw new DriverError(
        'NOT_FOUND',
        `midonet: no bridge has the id ${name}; specify the bridge by name`,
      )
    return { device: { id: plan.newId(), name, adminUp: true }, owned: true }
  }
  const users = referrers(draft, 'network', 'bridge', device.id)
  return { device, owned: users.some((network) => network.ownsBridge) }
}

/** `linked` is an idle link on the network's bridge, which leads to the router of an earlier network. */
function findRouter(
  draft: Draft,
  plan: NetworkPlan,
  linked: RouterPort | undefined,
): Found<Router> | undefined {
  const name = plan.options.router
  const all = [...plan.subnets, ...plan.subnets6]
  const hasGateway = all.some(({ gateway }) => gateway !== undefined)
  if (name === undefined) {
    // An internal network needs a router only for VIPs, or for access from the host.
    const hasHostAccess = hostOnlySubnets({ ...plan, options: plan.options.given }).length > 0
    if (!hasGateway || (plan.options.internal && plan.swarm !== true && !hasHostAccess))
      return undefined
    const earlier = draft.get('router', linked?.router)
    const isPrivate = earlier !== undefined && earlier.name === undefined
    return { device: isPrivate ? earlier : { id: plan.id, adminUp: true }, owned: true }
  }
  if (!hasGateway)
    throw new DriverError(
      'INVALID_OPTION',
      `midonet: router ${name} needs a gateway on this network; specify --subnet, or omit the router`,
    )
  const device = byName(draft, 'router', name)
  if (device === undefined)
    return { device: { id: plan.newId(), name, adminUp: true }, owned: true }
  const users = networksOnRouter(draft, device.id)
  return { device, owned: users.some((network) => network.ownsRouter === true) }
}

/** Returns a network with a router, which an internal one gets for its first VIP. Undefined if it can have none. */
export function withRouter(draft: Draft, network: Network): Network | undefined {
  if (network.router !== undefined) return network
  const { id: router, bridge, subnets } = network
  if (isNeutronBridge(draft, bridge) || !subnets.some(({ gateway }) => gateway)) return undefined
  const link = { router, ownsRouter: true, routerPort: routerEndOf(router) }
  draft.put('router', { id: router, adminUp: true })
  putLink(draft, { ...network, ...link })
  for (const other of referrers(draft, 'network', 'bridge', bridge)) {
    if (other.router !== undefined || !isDeepStrictEqual(other.subnets, subnets)) continue
    draft.put('network', { ...other, ...link })
    // The groups of names that have a network belong to the router.
    renewLists(draft, referrers(draft, 'endpoint', 'network', other.id))
  }
  syncIsolation(draft, bridge)
  return { ...network, ...link }
}

/** Deletes a network with its endpoints and the devices that it owns. Returns the links that are now unused. */
export function deleteNetwork(draft: Draft, id: string): readonly string[] {
  const network = draft.get('network', id)
  if (network === undefined) return []
  const links = referrers(draft, 'endpoint', 'network', id).flatMap((endpoint) =>
    deleteEndpoint(draft, endpoint.id),
  )
  const isLast = referrers(draft, 'network', 'bridge', network.bridge).length === 1
  // A Swarm's pool can outlive its network, which determines the groups of its names.
  for (const vip of namedVipsOn(draft, network))
    if (isOfSwarm(vip.pool)) putVipNames(draft, vip, undefined)
    else if (isLast) deleteServicePool(draft, vip.pool)
  draft.delete('network', id)
  removeDevices(draft, network)
  draft.delete('dockerName', id)
  return links
}

/** Deletes an endpoint. If it is the last endpoint of a network that Swarm has freed, deletes the network too. */
export function releaseEndpoint(draft: Draft, id: string): readonly string[] {
  const network = draft.get('endpoint', id)?.network
  const links = deleteEndpoint(draft, id)
  if (network === undefined || draft.get('network', network)?.freed !== true) return links
  return [...links, ...freeNetwork(draft, network)]
}

/**
 * Marks a network as freed by Swarm. Swarm frees it some seconds before its last tasks end, so it stays until
 * they have left. Returns the links that are no longer used.
 */
export function freeNetwork(draft: Draft, id: string): readonly string[] {
  const network = draft.get('network', id)
  if (network === undefined) return []
  if (!draft.isClaimed(referenceMark('network', id))) return deleteNetwork(draft, id)
  if (network.freed !== true) draft.put('network', { ...network, freed: true })
  return []
}

/** Clears the freed mark of a network that still exists in the Swarm, or exists again. */
export function restoreNetwork(draft: Draft, id: string): Network | undefined {
  const network = draft.get('network', id)
  if (network?.freed !== true) return network
  const { freed: _, ...restored } = network
  draft.put('network', restored)
  return restored
}

/** Returns routes to the other subnets on the network's router, through the given gateways. */
export function siblingRoutes(
  reader: Reader,
  network: Network,
  gateways: Gateways,
): readonly { readonly subnet: string; readonly nextHop: string }[] {
  if (network.router === undefined) return []
  const { ipv4, ipv6 } = gateways
  const by = (subnets: Network['subnets'], nextHop: string | undefined) =>
    nextHop === undefined ? [] : subnets.map(({ subnet }) => ({ subnet, nextHop }))
  const routes = networksOnRouter(reader, network.router)
    .filter((other) => other.routerPort !== network.routerPort)
    .flatMap((other) => [...by(other.subnets, ipv4), ...by(other.subnets6, ipv6)])
  // A multi-host network is stored once for each host, and Docker fails on a duplicate route.
  return [...new Map(routes.map((route) => [route.subnet, route])).values()]
}

/** An endpoint's gateway in each address family, without a prefix length. */
export interface Gateways {
  readonly ipv4: string | undefined
  readonly ipv6: string | undefined
}

/** Returns the gateways of the subnets that contain an endpoint's addresses. */
export function gatewaysFor(network: Network, endpoint: Endpoint): Gateways {
  // A non-internal network without a router either uses a Neutron router or has no gateway.
  if (network.routerPort === undefined && network.internal)
    return { ipv4: undefined, ipv6: undefined }
  const ipv4 = parseCidr(endpoint.address ?? '')
  const ipv6 = parseCidr6(endpoint.address6 ?? '')
  const subnet6 = network.subnets6.find(({ subnet }) => {
    const cidr = parseCidr6(subnet)
    return cidr !== undefined && ipv6 !== undefined && contains6(cidr, ipv6.address)
  })
  return {
    ipv4: ipv4 && subnetOf(network, ipv4.address)?.gateway?.split('/')[0],
    ipv6: subnet6?.gateway?.split('/')[0],
  }
}
