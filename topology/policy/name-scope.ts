/**
 * The meaning of a container name in the lists of one endpoint. A service of the container's own project hides its
 * namesakes, and the alias of a link exists only in the container that has the link. The endpoint records both, because
 * the agent of any host compiles its lists again when a stored list changes.
 */
import type { Endpoint, Network } from '../model.ts'
import { type ContainerPeer, qualifiedNameOf } from './entry.ts'
import { peerGroupId } from './ids.ts'

/** The prefix of the name that Docker resolves to all tasks of a Swarm service. */
export const tasksPrefix = 'tasks.'

type Scoped = Pick<Endpoint, 'nameScope'>

/** Returns the peers for which a name stands. A name with a project or a network means the same in all lists. */
export function resolvePeer(
  { nameScope = {} }: Scoped,
  peer: ContainerPeer,
): readonly ContainerPeer[] {
  if (peer.project !== undefined || peer.network !== undefined) return [peer]
  const { project, services = [], links = [] } = nameScope
  const isOwn = services.some((name) => peer.name === name || peer.name === tasksPrefix + name)
  const linked = links.filter(({ alias }) => alias === peer.name)
  return [
    isOwn && project !== undefined ? { ...peer, project } : peer,
    ...linked.map(({ container }) => ({ ...peer, name: container })),
  ]
}

/** Returns the id of the address group of a resolved peer. */
export function groupOfPeer(network: Network, peer: ContainerPeer): string {
  return peerGroupId(network, qualifiedNameOf(peer), peer.network)
}

/** Returns the ids of the address groups that a name in an endpoint's list matches. */
export function peerGroupsOf(
  endpoint: Scoped,
  network: Network,
  peer: ContainerPeer,
): readonly string[] {
  return resolvePeer(endpoint, peer).map((resolved) => groupOfPeer(network, resolved))
}
