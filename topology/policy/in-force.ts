/**
 * The lists of a container that has several networks. Docker chooses the network that carries external traffic and
 * published ports, so the external entries of each list are in force on the container's other lists as well.
 */
import { isWithin, parseBlock } from '../cidr.ts'
import type { Endpoint, Network } from '../model.ts'
import { siblingsOf } from '../referrers.ts'
import type { Reader } from '../store/store.ts'
import { type ContainerPeer, type Direction, type PolicyEntry, parseEntry } from './entry.ts'
import { groupsRestrictEgress } from './groups.ts'
import { entriesOf, isEnforced, isLongList, type Policy } from './list.ts'

/** An entry that is written in the list of another network. */
export interface SharedEntry {
  readonly text: string
  /** The id of that network. */
  readonly network: string
}

/** Returns the other endpoints of a container, in a stable order. The path of a CNI namespace can be reused. */
export function otherEndpointsOf(reader: Reader, endpoint: Endpoint): readonly Endpoint[] {
  return siblingsOf(reader, endpoint)
    .filter(({ cni }) => cni?.container === endpoint.cni?.container)
    .toSorted((a, b) => (a.network < b.network ? -1 : 1))
}

/** Returns the entries that a list receives from the container's other lists. */
export function sharedEntriesOf(
  reader: Reader,
  endpoint: Endpoint,
  direction: Direction,
): readonly SharedEntry[] {
  const own = endpoint.policy?.[direction]
  if (own === undefined || own.includes('any')) return []
  if (reader.get('network', endpoint.network)?.internal !== false) return []
  const shared = new Map<string, SharedEntry>()
  for (const other of otherEndpointsOf(reader, endpoint)) {
    const network = reader.get('network', other.network)
    if (network === undefined) continue
    const listed = new Set(own)
    for (const text of other.policy?.[direction] ?? [])
      if (!listed.has(text) && isExternal(parseEntry(text, direction), network))
        shared.set(text, { text, network: network.id })
  }
  return [...shared.values()]
}

/** Returns an endpoint's policy, with the shared entries after those of each list. */
export function policyInForce(reader: Reader, endpoint: Endpoint | undefined): Policy | undefined {
  const policy = endpoint?.policy
  if (endpoint === undefined || policy === undefined) return undefined
  const listOf = (direction: Direction) =>
    policy[direction] && {
      [direction]: [
        ...policy[direction],
        ...sharedEntriesOf(reader, endpoint, direction).map(({ text }) => text),
      ],
    }
  return { ...policy, ...listOf('ingress'), ...listOf('egress') }
}

/** Returns whether the DNS names in a container's egress lists share their rules. They then match no alias. */
export function hasLongList(reader: Reader, endpoint: Endpoint): boolean {
  return [endpoint, ...otherEndpointsOf(reader, endpoint)].some(({ policy }) =>
    isLongList(policy?.egress),
  )
}

/** Returns the containers that a container's egress lists name, first those on its own networks. */
export function egressPeersOf(reader: Reader, endpoint: Endpoint): readonly ContainerPeer[] {
  return [endpoint, ...otherEndpointsOf(reader, endpoint)]
    .flatMap(({ policy }) => entriesOf(policy, 'egress'))
    .flatMap(({ peer }) => (peer.kind === 'container' ? peer : []))
    .sort((a, b) => Number(a.network !== undefined) - Number(b.network !== undefined))
}

/** Returns whether an entry of a list on a network is about the outside. */
export function isExternal({ peer, protocol }: PolicyEntry, network: Network): boolean {
  if (peer.kind === 'dns' || peer.kind === 'internet') return true
  // On an internal network, addresses and `any` can only mean other containers.
  if (peer.kind === 'container' || network.internal) return false
  // A plain `any` switches off the list of one network, and must not switch off the others.
  if (peer.kind !== 'cidr') return peer.kind !== 'any' || protocol !== undefined
  const length = parseBlock(peer.cidr)?.prefixLength ?? 0
  return ![...network.subnets, ...network.subnets6].some(
    ({ subnet }) =>
      isWithin(peer.cidr.replace(/\/.*/, ''), subnet) &&
      length >= (parseBlock(subnet)?.prefixLength ?? 0),
  )
}

/**
 * Returns a CNI attachment whose egress list a container can avoid, because `open` has none and reaches the outside.
 * A runtime adds each attachment by itself, so unlike with Docker, nothing decides about the whole container.
 */
export function findBypassed(reader: Reader, open: Endpoint): Endpoint | undefined {
  if (open.cni === undefined || open.policy?.egress !== undefined) return undefined
  const restricted = otherEndpointsOf(reader, open).find(
    ({ policy }) => isEnforced(policy) && policy?.egress?.includes('any') === false,
  )
  if (restricted === undefined || reader.get('network', open.network)?.internal !== false)
    return undefined
  return groupsRestrictEgress(reader, open.securityGroups) ? undefined : restricted
}
