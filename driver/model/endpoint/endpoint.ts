/**
 * Docker endpoints in the topology. An endpoint is a bridge port with the same id and a static MAC entry.
 * While a container uses it, the port is bound to the host end of a veth pair.
 */

import { parseCidr } from '../../../packet/address.ts'
import { groupsBypassed, groupsWithPolicy } from '../../../problems/docker.ts'
import type { Endpoint, Network, PortMapping } from '../../../topology/model.ts'
import { otherEndpointsOf } from '../../../topology/policy/in-force.ts'
import { hasLists, isEnforced } from '../../../topology/policy/list.ts'
import { hostAddressesOverlap, withoutScope } from '../../../topology/published.ts'
import { publisherMark, staticEntryMark } from '../../../topology/references.ts'
import { marked, poolsOverlapping, siblingsOf } from '../../../topology/referrers.ts'
import { releaseDevice } from '../../../topology/release.ts'
import type { Draft, Reader } from '../../../topology/store/store.ts'
import { bindPort } from '../../../topology/tunnel.ts'
import { addressId } from '../../../topology/validate/pool.ts'
import { DriverError } from '../../error.ts'
import { leavePools } from '../balance/label-pool.ts'
import { checkNeutronAddress } from '../network/neutron-network.ts'
import { subnetOf } from '../network/subnet.ts'
import { checkPolicy, type PolicySources, resolvePolicy } from '../policy/effective.ts'
import { releaseHoldChains } from '../policy/hold.ts'
import type { HostAddresses } from '../policy/host-peers.ts'
import { withMeaning } from '../policy/meaning.ts'
import { leavePeerGroups } from '../policy/peers.ts'
import { putPolicy, releasePolicy, renewLists } from '../policy/policy.ts'
import { joinGroups, leaveGroups, renewGroups } from '../policy/security-group.ts'
import { linkOf } from './link-names.ts'
import { isDerivedMac, macOfEndpoint } from './mac.ts'
import {
  checkRates,
  deleteRatePolicy,
  putRatePolicy,
  type Rates,
  readRates,
  withDefaults,
} from './rate.ts'

/** The parameters of a new endpoint. */
export interface EndpointPlan extends PolicySources {
  readonly id: string
  readonly network: string
  readonly host: string
  /** The IPv4 address in CIDR notation. */
  readonly address: string | undefined
  readonly address6: string | undefined
  /** If undefined, the MAC address is derived from the IP address. */
  readonly mac: string | undefined
  /** The MAC addresses of containers that may start later. A derived address avoids them. */
  readonly fixedMacs?: ReadonlySet<string>
  readonly allowedAddresses?: readonly string[] | undefined
  /** The bandwidth limits that override those of the network. */
  readonly rates?: Rates | undefined
  readonly usesDnsProxy?: boolean | undefined
  /** The peers `host` and `internet` start with these addresses, and then follow the host (reconcile/policies.ts). */
  readonly hostAddresses?: HostAddresses | undefined
}

/** Returns an existing endpoint. @throws DriverError code `NOT_FOUND` */
export function requireEndpoint(reader: Reader, network: string, id: string): Endpoint {
  const endpoint = reader.get('endpoint', id)
  if (endpoint !== undefined && endpoint.network === network) return endpoint
  const what = `midonet: endpoint ${id.slice(0, 12)} of network ${network.slice(0, 12)} is unknown`
  throw new DriverError('NOT_FOUND', `${what}; restart the container`)
}

/** Returns an existing network. @throws DriverError code `NOT_FOUND` */
export function requireNetwork(reader: Reader, id: string): Network {
  const network = reader.get('network', id)
  if (network !== undefined) return network
  const what = `midonet: network ${id.slice(0, 12)} is unknown`
  throw new DriverError('NOT_FOUND', `${what}; remove it (docker network rm) and create it again`)
}

/** Returns the MAC address that a new endpoint gets, unless it is derived and in use. */
export function macOfPlan(plan: EndpointPlan): string {
  return plan.mac ?? macOfEndpoint(plan.address, plan.address6 ?? plan.id)
}

/** A user can give the derived address to another container, as updaters do when they recreate one. */
function chooseMac(draft: Draft, { bridge }: Network, plan: EndpointPlan): string {
  if (plan.mac !== undefined) return plan.mac
  const fallback = (attempt: number) => macOfEndpoint(undefined, `${plan.id}/${attempt}`)
  let mac = macOfPlan(plan)
  const stored = draft.get('endpoint', plan.id)?.mac
  if (stored !== undefined) return stored
  const isTaken = () => plan.fixedMacs?.has(mac) || draft.isClaimed(staticEntryMark(bridge, mac))
  for (let attempt = 0; isTaken(); attempt++) mac = fallback(attempt)
  return mac
}

/** Stores an endpoint and its port. It is idempotent. @throws DriverError code `CONFLICT` */
export function createEndpoint(draft: Draft, plan: EndpointPlan): Endpoint {
  const network = requireNetwork(draft, plan.network)
  const mac = chooseMac(draft, network, plan)
  const endpoint = withMeaning(draft, {
    id: plan.id,
    network: network.id,
    host: plan.host,
    mac,
    ...(plan.address !== undefined && { address: plan.address }),
    ...(plan.address6 !== undefined && { address6: plan.address6 }),
    publications: [],
    ...(plan.securityGroups.length > 0 && { securityGroups: [...plan.securityGroups] }),
    ...(plan.allowedAddresses !== undefined && { allowedAddresses: [...plan.allowedAddresses] }),
    ...resolvePolicy(draft, plan, network),
    ...(plan.usesDnsProxy === true && { usesDnsProxy: true }),
  })
  const existing = draft.get('endpoint', plan.id)
  if (existing !== undefined) {
    if (isSame(existing, endpoint)) return existing
    const what = `midonet: endpoint ${plan.id.slice(0, 12)} already exists with different settings`
    throw new DriverError('CONFLICT', `${what}; restart the container`)
  }
  checkAddress(network, plan.address)
  checkOptions(network, endpoint)
  const rates = withDefaults(plan.rates ?? {}, readRates(network.options))
  checkRates(rates, bypassesGroups(network))
  for (const cidr of [plan.address, plan.address6]) checkNeutronAddress(draft, network.bridge, cidr)
  draft.put('port', {
    id: plan.id,
    kind: 'bridge',
    bridge: network.bridge,
    adminUp: true,
    ...(plan.securityGroups.length > 0 && joinGroups(draft, endpoint, plan.securityGroups)),
    ...putPolicy(draft, endpoint, plan.hostAddresses ?? (() => [])),
    ...putRatePolicy(draft, plan.id, rates),
    stations: [
      {
        mac,
        addresses: plan.address === undefined ? [] : [hostPart(plan.address)],
        ...(plan.address6 !== undefined && { addresses6: [hostPart(plan.address6)] }),
      },
    ],
  })
  draft.put('endpoint', endpoint)
  return endpoint
}

function isSame(a: Endpoint, b: Endpoint): boolean {
  const fields = (e: Endpoint) => [
    e.network,
    e.host,
    e.mac,
    e.address,
    e.address6,
    e.allowedAddresses,
    e.writtenPolicy === undefined ? e.policy : [e.writtenPolicy, e.policy?.observes],
    // Groups that come from a label are not part of the driver call.
    e.groupsLabel === undefined ? e.securityGroups : undefined,
  ]
  return JSON.stringify(fields(a)) === JSON.stringify(fields(b))
}

/**
 * Returns whether Docker's gateway bridge carries a network's egress and published ports, bypassing security
 * groups.
 */
export function bypassesGroups({ gatewayMode, internal }: Network): boolean {
  return gatewayMode === 'docker' && !internal
}

/** Rejects options that a network cannot enforce. @throws DriverError code `INVALID_OPTION` */
export function checkOptions(network: Network, { securityGroups, policy }: Endpoint): void {
  if (securityGroups !== undefined && bypassesGroups(network))
    throw new DriverError('INVALID_OPTION', `midonet: ${groupsBypassed}`)
  if (securityGroups !== undefined && hasLists(policy))
    throw new DriverError('INVALID_OPTION', `midonet: ${groupsWithPolicy}`)
  if (policy !== undefined) checkPolicy(policy, network)
}

function hostPart(cidr: string): string {
  return cidr.split('/')[0] ?? ''
}

function checkAddress(network: Network, address: string | undefined): void {
  const parsed = parseCidr(address ?? '')
  // Without subnets (IPAM driver null) any address may be used.
  if (parsed === undefined || network.subnets.length === 0) return
  if (subnetOf(network, parsed.address) !== undefined) return
  const subnets = network.subnets.map(({ subnet }) => subnet).join(', ')
  throw new DriverError(
    'CONFLICT',
    `midonet: address ${address} is outside the network's ${subnets}`,
  )
}

/** Returns the endpoint that has an address on a network. The lookup uses its port, which has the same id. */
export function holderOf(draft: Draft, network: Network, address: string): Endpoint | undefined {
  for (const { kind, id } of draft.holders(staticEntryMark(network.bridge, hostPart(address)))) {
    const endpoint = kind === 'port' ? draft.get('endpoint', id) : undefined
    if (endpoint?.network !== network.id) continue
    if (endpoint.address === address || endpoint.address6 === address) return endpoint
  }
  return undefined
}

/**
 * Returns whether the IPAM driver has allocated an endpoint's first address to the endpoint's host. A pool of another
 * network with the same subnet can make it return true by mistake.
 */
export function isAllocatedHere(
  reader: Reader,
  { network, host, address, address6 }: Endpoint,
): boolean {
  const cidr = address ?? address6
  // Swarm's leader releases addresses later.
  if (cidr === undefined || reader.get('network', network)?.swarm === true) return false
  return poolsOverlapping(reader, cidr).some(
    ({ id }) => reader.get('address', addressId(id, hostPart(cidr)))?.host === host,
  )
}

/**
 * Records a new MAC address of a container's interface. Ports that are declared elsewhere are left unchanged,
 * and containers with security groups or a policy may use only their original address.
 */
export function changeMac(draft: Draft, id: string, from: string, to: string): void {
  const endpoint = draft.get('endpoint', id)
  const port = draft.get('port', id)
  if (endpoint?.mac !== from || port?.kind !== 'bridge') return
  if (endpoint.securityGroups !== undefined || endpoint.groupsLabel !== undefined) return
  if (isEnforced(endpoint.policy)) return
  // Such an address is reserved for the container that will get the IP address in it.
  if (isDerivedMac(to) && to !== macOfEndpoint(endpoint.address, endpoint.address6 ?? id)) return
  const stations = port.stations?.map((station) =>
    station.mac === from ? { ...station, mac: to } : station,
  )
  draft.put('port', { ...port, stations })
  draft.put('endpoint', { ...endpoint, mac: to })
}

/** Removes the IPv6 address of an endpoint. */
export function dropAddress6(draft: Draft, endpoint: Endpoint): void {
  const { address6, ...rest } = endpoint
  if (address6 !== undefined) leavePeerGroups(draft, endpoint, [hostPart(address6)])
  const port = draft.get('port', endpoint.id)
  if (port?.kind === 'bridge' && port.stations !== undefined)
    draft.put('port', {
      ...port,
      stations: port.stations.map(({ addresses6: __, ...station }) => station),
    })
  draft.put('endpoint', rest)
  renewGroups(draft, endpoint, rest)
}

/** Binds an endpoint's port to the host interface `name`, and records the container's sandbox. */
export function bindEndpoint(
  draft: Draft,
  endpoint: Endpoint,
  name: string,
  sandbox: string | undefined,
): void {
  const joined = { ...endpoint, interface: name, ...(sandbox !== undefined && { sandbox }) }
  const others = otherEndpointsOf(draft, joined)
  const bound = others.length > 0 ? withMeaning(draft, joined) : joined
  draft.put('endpoint', bound)
  if (others.length > 0) renewLists(draft, [bound, ...others])
  bindPort(draft, { id: endpoint.id, host: endpoint.host, interface: name })
}

/** Unbinds an endpoint's port and removes its port mappings. */
export function unbindEndpoint(draft: Draft, id: string): void {
  const endpoint = draft.get('endpoint', id)
  if (endpoint === undefined) return
  draft.delete('binding', id)
  const { interface: link, sandbox: _, ...rest } = endpoint
  if (link === undefined && endpoint.publications.length === 0) return
  const others = otherEndpointsOf(draft, endpoint)
  const unbound = { ...rest, publications: [] }
  draft.put('endpoint', unbound)
  if (others.length > 0) renewLists(draft, [unbound, ...others])
}

/** Deletes an endpoint. Returns the links that are now unused. */
export function deleteEndpoint(draft: Draft, id: string): readonly string[] {
  const endpoint = draft.get('endpoint', id)
  if (endpoint === undefined) return []
  const port = draft.get('port', id)
  leavePeerGroups(draft, endpoint)
  leavePools(draft, id)
  draft.delete('endpoint', id)
  draft.delete('dockerName', id)
  releaseDevice(draft, { kind: 'port', id })
  releasePolicy(draft, port ?? {})
  renewLists(draft, otherEndpointsOf(draft, endpoint))
  leaveGroups(draft, endpoint)
  releaseHoldChains(draft, id)
  deleteRatePolicy(draft, id)
  return [linkOf(draft, endpoint)]
}

/** Replaces an endpoint's port mappings. @throws DriverError code `PORT_IN_USE` */
export function publish(draft: Draft, id: string, mappings: readonly PortMapping[]): void {
  const endpoint = draft.get('endpoint', id)
  if (endpoint === undefined) return
  for (const mapping of mappings) {
    const holder = publisherOf(draft, endpoint, mapping)
    if (holder !== undefined) throw portTaken(mapping)
  }
  if (JSON.stringify(endpoint.publications) !== JSON.stringify(mappings))
    draft.put('endpoint', { ...endpoint, publications: [...mappings] })
}

/** Returns the endpoint of another container on the same host that publishes a conflicting host port. */
export function publisherOf(
  reader: Reader,
  endpoint: Endpoint,
  wanted: PortMapping,
): Endpoint | undefined {
  return marked(reader, 'endpoint', publisherMark(endpoint.host, wanted.hostPort)).find(
    (other) =>
      other.id !== endpoint.id &&
      other.publications.some((mapping) => collides(mapping, wanted)) &&
      !isSibling(endpoint, other),
  )
}

/** Returns the other endpoints of a container that publish ports. */
export function publishingSiblings(reader: Reader, endpoint: Endpoint): readonly Endpoint[] {
  return siblingsOf(reader, endpoint).filter(
    (other) => other.publications.length > 0 && isSibling(endpoint, other),
  )
}

/** Returns whether two Docker endpoints belong to the same container. */
export function isSibling(a: Endpoint, b: Endpoint): boolean {
  if (a.sandbox === undefined || a.cni !== undefined || b.cni !== undefined) return false
  return a.id !== b.id && a.host === b.host && a.sandbox === b.sandbox
}

/** Returns whether two port mappings conflict on the host. */
export function collides(a: PortMapping, b: PortMapping): boolean {
  if (a.protocol !== b.protocol || a.hostPort !== b.hostPort) return false
  return hostAddressesOverlap(a.hostAddress, b.hostAddress)
}

/** Returns the error for a port conflict, in Docker's wording. */
export function portTaken({ hostAddress, hostPort }: PortMapping): DriverError {
  const what = `Bind for ${withoutScope(hostAddress)}:${hostPort} failed: port is already allocated`
  return new DriverError('PORT_IN_USE', what)
}
