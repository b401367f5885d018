/**
 * Replacement of a single host's topology with a backup. Docker's state does not return to the time of the
 * backup, so the result combines both:
 *
 *   configuration                      as in the backup
 *   networks and endpoints in the store  stay, and are added to the restored topology if they are newer
 *   endpoints only in the backup       restored if their container still has its interface
 *   networks only in the backup        restored unless a newer network has their addresses
 *   stored lists only in the store     stay if they are in use
 *
 * The reconciler later removes the restored networks that Docker does not have.
 */

import { randomUUID } from 'node:crypto'
import { DriverError } from '../driver/error.ts'
import { deleteEndpoint } from '../driver/model/endpoint/endpoint.ts'
import { copyRatePolicy } from '../driver/model/endpoint/rate.ts'
import { createNetwork, deleteNetwork } from '../driver/model/network/network.ts'
import { readNetworkOptions } from '../driver/model/options/options.ts'
import { isHeld, putHoldChains } from '../driver/model/policy/hold.ts'
import { putPolicy, releasePolicy, renewLists } from '../driver/model/policy/policy.ts'
import { joinExistingGroups, missingGroups } from '../driver/model/policy/security-group.ts'
import { usesOf } from '../driver/model/policy/stored-lists.ts'
import { cidrsOverlap } from '../topology/cidr.ts'
import type { Endpoint, Kind, Network, ObjectOf } from '../topology/model.ts'
import { otherEndpointsOf } from '../topology/policy/in-force.ts'
import { hasLists } from '../topology/policy/list.ts'
import { hostCidrsOf } from '../topology/policy/names.ts'
import { withCurrentLists } from '../topology/policy/stored.ts'
import { referrers } from '../topology/referrers.ts'
import type { Draft, Entry, Reader } from '../topology/store/store.ts'
import { exportedKinds, putEntry } from '../topology/store/transfer.ts'
import { removeUplink, uplinkChains } from '../topology/uplink.ts'
import { contains } from '../values/lookup.ts'

/** The inputs of a restore. */
export interface RestorePlan {
  readonly backup: readonly Entry[]
  /** The topology before the restore. */
  readonly current: Reader
  readonly hostId: string | undefined
  /** The names of the host's interfaces. */
  readonly interfaces: ReadonlySet<string>
}

/** Replaces the topology. @throws DriverError if a current network or container does not fit the backup */
export function restoreTopology(
  draft: Draft,
  { backup, current, hostId, interfaces }: RestorePlan,
): void {
  for (const kind of [...exportedKinds, 'groupedAddress'] as const)
    for (const { id } of current.list(kind)) draft.delete(kind, id)
  for (const entry of backup) putEntry(draft, entry)
  copy(
    draft,
    'host',
    current.list('host').filter(({ id }) => id === hostId),
  )
  keepUplinks(draft, current)
  removePolicies(draft)

  const added = current.list('network').filter(({ id }) => draft.get('network', id) === undefined)
  const dropped = draft.list('endpoint').filter((endpoint) => {
    const now = current.get('endpoint', endpoint.id)
    if (now === undefined) return !contains(interfaces, endpoint.interface)
    return membershipOf(draft, endpoint) !== membershipOf(current, now)
  })
  for (const { id } of dropped) deleteEndpoint(draft, id)
  for (const network of draft.list('network'))
    if (
      current.get('network', network.id) === undefined &&
      added.some((other) => overlap(other, network))
    )
      deleteNetwork(draft, network.id)
  for (const network of added) addNetwork(draft, network)
  for (const list of current.list('policyList')) {
    const isUsed = list.defaultOf !== undefined || usesOf(current, list.id).length > 0
    if (isUsed && draft.get('policyList', list.id) === undefined) draft.put('policyList', list)
  }
  for (const endpoint of current.list('endpoint')) {
    requireGroups(draft, current, endpoint)
    keepEndpoint(draft, current, withCurrentLists(draft, endpoint))
  }
  keepAllocations(draft, current, dropped)
  copy(draft, 'dockerName', current.list('dockerName'))
  for (const endpoint of draft.list('endpoint')) renewPolicy(draft, endpoint)
}

/** Removes the compiled policies of the backup, whose groups have the members of its time. */
function removePolicies(draft: Draft): void {
  for (const { id, policy } of draft.list('endpoint')) {
    const port = draft.get('port', id)
    if (!hasLists(policy) || port === undefined) continue
    const { inboundChain: _, outboundChain: __, ...bare } = port
    draft.put('port', bare)
    releasePolicy(draft, port)
  }
}

/** Compiles an endpoint's policy, and applies it to its port. */
export function renewPolicy(draft: Draft, endpoint: Endpoint): void {
  const port = draft.get('port', endpoint.id)
  if (!hasLists(endpoint.policy) || port === undefined) return
  const addresses = () => hostCidrsOf(draft, endpoint.host)
  draft.put('port', { ...port, ...putPolicy(draft, endpoint, addresses) })
  renewLists(draft, otherEndpointsOf(draft, endpoint))
}

/** Writes the values that exist. */
export function copy<K extends Kind>(
  draft: Draft,
  kind: K,
  values: readonly (ObjectOf<K> | undefined)[],
): void {
  for (const value of values) if (value !== undefined) draft.put(kind, value)
}

/** Keeps the NAT rules of the current uplinks, which determine the egress mode of running containers. */
function keepUplinks(draft: Draft, current: Reader): void {
  for (const restored of draft.list('uplink')) {
    const uplink = current.get('uplink', restored.id)
    if (uplink?.hostAddress !== restored.hostAddress) {
      // The gateway creates the uplink again, with a link address that is free now.
      if (current.list('uplink').length > 0) removeUplink(draft, restored.id)
      continue
    }
    copyLinkChains(draft, current, uplink.id)
    draft.put('uplink', uplink)
  }
}

/** Replaces the chains of an uplink or tenant link with the current ones. */
export function copyLinkChains(draft: Draft, current: Reader, id: string): void {
  for (const chain of Object.values(uplinkChains(id))) {
    const rulesOf = (reader: Reader) =>
      referrers(reader, 'rule', 'chain', chain).filter((rule) => rule.chain === chain)
    for (const rule of rulesOf(draft)) draft.delete('rule', rule.id)
    copy(draft, 'chain', [current.get('chain', chain)])
    copy(draft, 'rule', rulesOf(current))
  }
}

/** Returns a text that is equal if two versions of an endpoint need the same generated chains. */
export function membershipOf(
  reader: Reader,
  { id, securityGroups, groupsLabel, address6 }: Endpoint,
): string {
  return JSON.stringify([securityGroups, groupsLabel, address6, isHeld(reader, id)])
}

function overlap(a: Network, b: Network): boolean {
  const subnetsOf = ({ subnets, subnets6 }: Network) =>
    [...subnets, ...subnets6].map(({ subnet }) => subnet)
  return subnetsOf(a).some((subnet) => subnetsOf(b).some((other) => cidrsOverlap(subnet, other)))
}

/** Creates a newer network on the restored devices, as Docker's request would. */
export function addNetwork(draft: Draft, network: Network): void {
  const { id, subnets, subnets6, internal, gatewayMode, mtu, cni, freed } = network
  const options = {
    ...readNetworkOptions(network.options),
    internal,
    gatewayMode,
    mtu,
    given: network.options,
  }
  // Named devices that the backup lacks keep their ids, in the order in which they are requested.
  const ids = (
    [
      ['bridge', network.bridge, options.bridge],
      ['router', network.router, options.router],
      ['router', network.provider, options.provider],
    ] as const
  ).flatMap(([kind, device, name]) => {
    if (name === undefined || device === undefined) return []
    if (draft.list(kind).some((object) => object.name === name || object.id === name)) return []
    return draft.get(kind, device) === undefined ? device : randomUUID()
  })
  const created = createNetwork(draft, {
    id,
    options,
    subnets,
    subnets6,
    host: [],
    hostId: network.host,
    swarm: network.swarm === true,
    isCni: cni !== undefined,
    newId: () => ids.shift() ?? randomUUID(),
  })
  draft.put('network', { ...created, mtu, ...(cni && { cni }), ...(freed && { freed }) })
}

/** Rejects a backup that lacks a group of a newer endpoint. @throws DriverError code `CONFLICT` */
function requireGroups(draft: Draft, current: Reader, { id, securityGroups = [] }: Endpoint): void {
  const [missing] = draft.get('port', id) === undefined ? missingGroups(draft, securityGroups) : []
  if (missing === undefined) return
  throw new DriverError(
    'CONFLICT',
    `container ${current.get('dockerName', id)?.names[0] ?? id} is in the security group ${missing}, ` +
      'which the backup lacks; stop the members of that group first',
  )
}

/** Keeps a current endpoint. Its port has the settings of the backup, or else only those of its driver options. */
export function keepEndpoint(draft: Draft, current: Reader, endpoint: Endpoint): void {
  const { id, securityGroups = [], groupsLabel } = endpoint
  const port = current.get('port', id)
  const restored = draft.get('port', id)
  const network = draft.get('network', endpoint.network)
  if (port?.kind !== 'bridge' || network === undefined) return
  const stations = port.stations && { stations: port.stations }
  draft.put('endpoint', endpoint)
  if (restored?.kind === 'bridge') draft.put('port', { ...restored, ...stations })
  else {
    const isMember = securityGroups.length > 0 || groupsLabel !== undefined
    draft.put('port', {
      id,
      kind: 'bridge',
      bridge: network.bridge,
      adminUp: true,
      ...stations,
      ...(isMember && joinExistingGroups(draft, endpoint)),
      ...(isHeld(current, id) && putHoldChains(draft, id, network)),
      ...copyRatePolicy(draft, current, id),
    })
  }
  draft.delete('binding', id)
  copy(draft, 'binding', [current.get('binding', id)])
}

/** Keeps the current IPAM pools and addresses, and releases the addresses of the endpoints that are gone. */
function keepAllocations(draft: Draft, current: Reader, dropped: readonly Endpoint[]): void {
  const addressesOf = (endpoints: readonly Endpoint[]) =>
    new Set(
      endpoints.flatMap(({ address, address6 }) =>
        [address, address6].map((cidr) => cidr?.split('/')[0]),
      ),
    )
  const released = addressesOf(dropped)
  const used = addressesOf(draft.list('endpoint'))
  for (const { id, space, subnet } of draft.list('pool'))
    if (
      current.list('pool').some((pool) => pool.space === space && cidrsOverlap(pool.subnet, subnet))
    )
      draft.delete('pool', id)
  copy(draft, 'pool', current.list('pool'))
  for (const { id, pool, address } of draft.list('address'))
    if (draft.get('pool', pool) === undefined || (released.has(address) && !used.has(address)))
      draft.delete('address', id)
  copy(draft, 'address', current.list('address'))
}
