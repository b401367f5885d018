/**
 * The address groups of the container names in network policies. A group exists while a list names it. It is updated
 * in the transaction that stores a container's names or deletes its endpoint, so a reused address inherits nothing.
 * The group of a service's name also has its VIP, which is what the name resolves to.
 */

import { completeGroup, updateMembers } from '../../../topology/address-group.ts'
import { addressesOfEndpoint } from '../../../topology/endpoint.ts'
import { groupBy } from '../../../topology/group-by.ts'
import type { DockerName, Endpoint, Network } from '../../../topology/model.ts'
import { type NamedVip, namedVipsOn } from '../../../topology/named-vip.ts'
import {
  type ContainerPeer,
  containerPeerOf,
  directions,
  qualifiedNameOf,
} from '../../../topology/policy/entry.ts'
import { peerGroupId, renamedGroupId } from '../../../topology/policy/ids.ts'
import { entriesOf, isLongList } from '../../../topology/policy/list.ts'
import { groupOfPeer, peerGroupsOf } from '../../../topology/policy/name-scope.ts'
import { deviceMark, policyMark } from '../../../topology/references.ts'
import { marked, referrers } from '../../../topology/referrers.ts'
import type { Draft, Reader } from '../../../topology/store/store.ts'

/** Returns the networks whose containers the lists on a network can name: those on its bridge and on its router. */
export function networksAround(reader: Reader, { bridge, router }: Network): readonly Network[] {
  const routed = marked(reader, 'network', deviceMark('router', router ?? ''))
  return [
    ...marked(reader, 'network', deviceMark('bridge', bridge)),
    ...routed.filter((other) => other.bridge !== bridge),
  ]
}

/** Returns whether a policy may name or observe the containers of a network, so that their names must be stored. */
export function isNearPolicy(reader: Reader, network: Network): boolean {
  return networksAround(reader, network).some(({ id }) => {
    for (const _ of reader.holders(policyMark(id))) return true
    return false
  })
}

/** Creates the group of a container name with its current members, unless it exists. */
export function ensurePeerGroup(draft: Draft, network: Network, peer: ContainerPeer): void {
  const id = groupOfPeer(network, peer)
  if (draft.get('addressGroup', id) !== undefined) return
  const vips = networksAround(draft, network)
    .flatMap((other) => namedVipsOn(draft, other))
    .filter((vip) => groupsOfVip(draft, vip).includes(id))
    .map(({ address }) => address)
  const addresses = membersOfPeer(draft, network, peer).flatMap(addressesOfEndpoint)
  draft.put('addressGroup', { id, addresses: [...new Set([...addresses, ...vips])] })
}

/** Returns the endpoints that a resolved name (name-scope.ts) in a list on a network matches. */
export function membersOfPeer(
  reader: Reader,
  network: Network,
  peer: ContainerPeer,
): readonly Endpoint[] {
  const group = groupOfPeer(network, peer)
  // This spares most endpoints the hashes of their groups.
  const mayBeNamed = ({ id }: Endpoint) => {
    const { names = [], otherNames = [] } = reader.get('dockerName', id) ?? {}
    const isStart = (name: string) => peer.name.startsWith(name.toLowerCase())
    return names.some(isStart) || otherNames.some(isStart)
  }
  return networksAround(reader, network)
    .flatMap(({ id }) => referrers(reader, 'endpoint', 'network', id))
    .filter((endpoint) => mayBeNamed(endpoint) && groupsOf(reader, endpoint).includes(group))
}

/** Stores the names of an endpoint or a network, and updates the groups that depend on them. */
export function putNames(draft: Draft, value: DockerName): void {
  const own = draft.get('endpoint', value.id)
  const endpoints = own === undefined ? referrers(draft, 'endpoint', 'network', value.id) : [own]
  const before = endpoints.map((endpoint) => groupsOf(draft, endpoint))
  draft.put('dockerName', value)
  const network = draft.get('network', value.id)
  for (const vip of network ? namedVipsOn(draft, network) : []) putVipNames(draft, undefined, vip)
  for (const [at, endpoint] of endpoints.entries()) {
    const now = groupsOf(draft, endpoint)
    const addresses = addressesOfEndpoint(endpoint)
    const former = before[at]?.filter((id) => !now.includes(id)) ?? []
    change(draft, former, { come: [], gone: addresses })
    change(draft, now, { come: addresses, gone: [] })
  }
}

/** Removes addresses of an endpoint, by default all of them, from the groups of its names. */
export function leavePeerGroups(
  draft: Draft,
  endpoint: Endpoint,
  gone = addressesOfEndpoint(endpoint),
): void {
  // A backup has the members of the groups, but not the names.
  const stored = draft.get('dockerName', endpoint.id)
  const groups =
    stored === undefined || stored.isRenamed
      ? groupsAround(draft, endpoint).flatMap((id) => [id, renamedGroupId(id)])
      : groupsOf(draft, endpoint)
  change(draft, groups, { come: [], gone })
}

/** A correction of one endpoint's membership in a group. */
interface Correction {
  readonly group: string
  readonly come: readonly string[]
  readonly gone: readonly string[]
}

/**
 * Returns the differences between the groups and the names of a host's endpoints. The commit of a name does not
 * conflict with that of another host which creates its group at the same time, so each can miss the other.
 */
export function findWrongMembers(reader: Reader, host: string): readonly Correction[] {
  const networks = reader.list('network').filter((network) => (network.host ?? host) === host)
  return networks.flatMap((network) => {
    if (!isNearPolicy(reader, network)) return []
    const own = referrers(reader, 'endpoint', 'network', network.id).filter(
      (endpoint) => endpoint.host === host && reader.get('dockerName', endpoint.id) !== undefined,
    )
    const [first] = own
    if (first === undefined) return []
    const addresses = new Set(own.flatMap(addressesOfEndpoint))
    const wanted = groupBy(
      own.flatMap((peer) => groupsOf(reader, peer).map((id) => [id, peer] as const)),
      ([id]) => id,
    )
    return groupsAround(reader, first).flatMap((id) => {
      const group = reader.get('addressGroup', id)
      if (group === undefined) return []
      const members = new Set(completeGroup(reader, group).addresses)
      const named = new Set(
        wanted.get(id)?.flatMap(([, endpoint]) => addressesOfEndpoint(endpoint)),
      )
      const come = [...named].filter((address) => !members.has(address))
      const gone = [...members].filter((address) => addresses.has(address) && !named.has(address))
      return come.length + gone.length === 0 ? [] : { group: id, come, gone }
    })
  })
}

/** Makes the groups agree with the names of a host's endpoints. */
export function correctMembers(draft: Draft, host: string): void {
  for (const { group, ...changes } of findWrongMembers(draft, host)) change(draft, [group], changes)
}

/** Returns the ids of all groups that the lists around an endpoint name. */
function groupsAround(reader: Reader, endpoint: Endpoint): readonly string[] {
  const own = reader.get('network', endpoint.network)
  const ids = new Set<string>()
  for (const network of own === undefined ? [] : networksAround(reader, own)) {
    const listing = marked(reader, 'endpoint', policyMark(network.id))
    // Replicas have equal policies.
    const keyOf = ({ policy, nameScope }: Endpoint) => JSON.stringify([policy, nameScope])
    for (const { policy, nameScope } of new Map(listing.map((one) => [keyOf(one), one])).values())
      for (const entry of directions.flatMap((direction) => entriesOf(policy, direction))) {
        if (entry.peer.kind === 'dns' && isLongList(policy?.egress)) continue
        const peer = containerPeerOf(entry.peer)
        for (const id of peer ? peerGroupsOf({ nameScope }, network, peer) : []) ids.add(id)
      }
  }
  return [...ids]
}

/** Moves a service's VIP from the groups of its former names to those of its current names. */
export function putVipNames(
  draft: Draft,
  before: NamedVip | undefined,
  now: NamedVip | undefined,
): void {
  const groups = now === undefined ? [] : groupsOfVip(draft, now)
  if (before !== undefined) {
    // Docker may have given the address to a container before the service's removal is seen.
    const isKept = (id: string) =>
      (before.address === now?.address && groups.includes(id)) ||
      networksOf(draft, before)
        .flatMap(({ id }) => referrers(draft, 'endpoint', 'network', id))
        .some(
          (endpoint) =>
            addressesOfEndpoint(endpoint).includes(before.address) &&
            groupsOf(draft, endpoint).includes(id),
        )
    const former = groupsOfVip(draft, before).filter((id) => !isKept(id))
    change(draft, former, { come: [], gone: [before.address] })
  }
  if (now !== undefined) change(draft, groups, { come: [now.address], gone: [] })
}

function change(
  draft: Draft,
  ids: readonly string[],
  changes: Parameters<typeof updateMembers>[2],
) {
  for (const id of ids) {
    const group = draft.get('addressGroup', id)
    if (group !== undefined) updateMembers(draft, group, changes)
  }
}

/** Returns the ids of the groups to which an endpoint belongs if they exist. */
export function groupsOf(reader: Reader, endpoint: Endpoint): readonly string[] {
  const stored = reader.get('dockerName', endpoint.id)
  return stored === undefined ? [] : groupsOfNames(reader, endpoint.network, stored)
}

function networksOf(reader: Reader, { bridge }: NamedVip): readonly Network[] {
  return marked(reader, 'network', deviceMark('bridge', bridge))
}

/** The hosts may have different names for the network. */
function groupsOfVip(reader: Reader, vip: NamedVip): readonly string[] {
  return [...new Set(networksOf(reader, vip).flatMap(({ id }) => groupsOfNames(reader, id, vip)))]
}

type Named = Pick<DockerName, 'project' | 'otherNames'> & { readonly names: readonly string[] }

function groupsOfNames(reader: Reader, id: string, named: Named): readonly string[] {
  const { names, otherNames = [], project } = named
  const network = reader.get('network', id)
  if (network === undefined) return []
  const networkName = network.cni?.name ?? reader.get('dockerName', network.id)?.names[0]
  const plain = [...names, ...otherNames]
  const all = [
    ...plain,
    ...(project ? plain.map((name) => qualifiedNameOf({ name, project })) : []),
  ]
  if (networkName === undefined) return all.map((name) => peerGroupId(network, name, undefined))
  // Docker resolves each name with that of the network appended too.
  const dotted = plain.map((name) => `${name}.${networkName}`)
  return [
    ...[...all, ...dotted].map((name) => peerGroupId(network, name, undefined)),
    ...all.map((name) => peerGroupId(network, name, networkName)),
  ]
}
