/**
 * The address groups of the container names in network policies. A group exists while a list names it. It is updated
 * in the transaction that stores a container's names or deletes its endpoint, so a reused address inherits nothing.
 */
import { updateMembers } from '../../topology/address-group.ts'
import { addressOf } from '../../topology/cidr.ts'
import type { DockerName, Endpoint, Network } from '../../topology/model.ts'
import { directions, type Peer } from '../../topology/policy/entry.ts'
import { peerGroupId } from '../../topology/policy/ids.ts'
import { entriesOf } from '../../topology/policy/list.ts'
import { policyMark } from '../../topology/references.ts'
import { marked, referrers } from '../../topology/referrers.ts'
import type { Draft, Reader } from '../../topology/store/store.ts'

/** Returns the networks whose containers the lists on a network can name: those on its bridge and on its router. */
export function networksAround(reader: Reader, { bridge, router }: Network): readonly Network[] {
  const routed = referrers(reader, 'network', 'router', router ?? '')
  return [
    ...referrers(reader, 'network', 'bridge', bridge),
    ...routed.filter((one) => one.router === router && one.bridge !== bridge),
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
export function ensurePeerGroup(
  draft: Draft,
  network: Network,
  peer: Extract<Peer, { kind: 'container' }>,
): void {
  const id = peerGroupId(network, peer.name, peer.network)
  if (draft.get('addressGroup', id) !== undefined) return
  const isNamed = (endpoint: Endpoint) =>
    draft.get('dockerName', endpoint.id)?.names.some((name) => name.toLowerCase() === peer.name)
  const addresses = networksAround(draft, network)
    .flatMap((one) => referrers(draft, 'endpoint', 'network', one.id))
    .filter((endpoint) => isNamed(endpoint) && groupsOf(draft, endpoint).includes(id))
    .flatMap(addressesOf)
  draft.put('addressGroup', { id, addresses: [...new Set(addresses)] })
}

/** Stores the names of an endpoint or a network, and updates the groups that depend on them. */
export function putNames(draft: Draft, value: DockerName): void {
  const own = draft.get('endpoint', value.id)
  const endpoints = own === undefined ? referrers(draft, 'endpoint', 'network', value.id) : [own]
  const before = endpoints.map((endpoint) => groupsOf(draft, endpoint))
  draft.put('dockerName', value)
  for (const [at, endpoint] of endpoints.entries()) {
    const [now, addresses] = [groupsOf(draft, endpoint), addressesOf(endpoint)]
    const former = before[at]?.filter((id) => !now.includes(id)) ?? []
    change(draft, former, { come: [], gone: addresses })
    change(draft, now, { come: addresses, gone: [] })
  }
}

/** Removes addresses of an endpoint, by default all of them, from the groups of its names. */
export function leavePeerGroups(
  draft: Draft,
  endpoint: Endpoint,
  gone = addressesOf(endpoint),
): void {
  // A backup has the members of the groups, but not the names.
  const isNamed = draft.get('dockerName', endpoint.id) !== undefined
  const groups = isNamed ? groupsOf(draft, endpoint) : groupsAround(draft, endpoint)
  change(draft, groups, { come: [], gone })
}

/** Returns the ids of all groups that the lists around an endpoint name. */
function groupsAround(reader: Reader, endpoint: Endpoint): readonly string[] {
  const own = reader.get('network', endpoint.network)
  const ids = new Set<string>()
  for (const network of own === undefined ? [] : networksAround(reader, own)) {
    const policies = marked(reader, 'endpoint', policyMark(network.id)).map((one) => one.policy)
    // Replicas have equal policies.
    for (const policy of new Map(policies.map((one) => [JSON.stringify(one), one])).values())
      for (const { peer } of directions.flatMap((direction) => entriesOf(policy, direction)))
        if (peer.kind === 'container') ids.add(peerGroupId(network, peer.name, peer.network))
  }
  return [...ids]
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
function groupsOf(reader: Reader, endpoint: Endpoint): readonly string[] {
  const names = reader.get('dockerName', endpoint.id)?.names
  const network = names && reader.get('network', endpoint.network)
  if (names === undefined || network === undefined) return []
  const networkName = network.cni?.name ?? reader.get('dockerName', network.id)?.names[0]
  const scopes = networkName === undefined ? [undefined] : [undefined, networkName]
  return scopes.flatMap((scope) => names.map((name) => peerGroupId(network, name, scope)))
}

function addressesOf({ address, address6 }: Endpoint): readonly string[] {
  return [address, address6].flatMap((cidr) => (cidr === undefined ? [] : addressOf(cidr)))
}
