/** The entries that match the containers of several projects, because the list's own project lacks that service. */

import { completeGroup } from '../../../topology/address-group.ts'
import type { DockerName, Endpoint } from '../../../topology/model.ts'
import {
  type ContainerPeer,
  type Direction,
  directions,
  formatEntry,
  type PolicyEntry,
} from '../../../topology/policy/entry.ts'
import { entriesOf, isCanonicalEntry } from '../../../topology/policy/list.ts'
import { groupOfPeer, resolvePeer } from '../../../topology/policy/name-scope.ts'
import type { Reader } from '../../../topology/store/store.ts'
import { membersOfPeer } from './peers.ts'

/** An entry that admits the containers of several projects. */
export interface AmbiguousEntry {
  readonly direction: Direction
  readonly entry: string
  readonly projects: readonly string[]
  /** The same entry for one project or container, preferably of the list's own project. */
  readonly instead: string
}

/** Returns the ambiguous entries of an endpoint. */
export function findAmbiguousEntries(
  reader: Reader,
  endpoint: Endpoint,
  projectOf: (endpoint: Endpoint) => string | undefined,
): readonly AmbiguousEntry[] {
  const network = reader.get('network', endpoint.network)
  if (network === undefined) return []
  return directions.flatMap((direction) =>
    entriesOf(endpoint.policy, direction).flatMap((entry): AmbiguousEntry | [] => {
      const [peer] = entry.peer.kind === 'container' ? resolvePeer(endpoint, entry.peer) : []
      if (peer === undefined || peer.project !== undefined) return []
      // Most names have one container, which the group shows without a search of the network.
      const group = reader.get('addressGroup', groupOfPeer(network, peer))
      if (group === undefined || completeGroup(reader, group).addresses.length < 2) return []
      const members = membersOfPeer(reader, network, peer)
      const projects = [...new Set(members.flatMap((member) => projectOf(member) ?? []))].sort()
      if (projects.length < 2) return []
      const own = members.filter((member) => projectOf(member) === projectOf(endpoint))
      const [instead] = (own.length > 0 ? own : members)
        .flatMap(({ id }) => narrowed(entry, peer, reader.get('dockerName', id)) ?? [])
        .sort()
      if (instead === undefined) return []
      return { direction, entry: formatEntry(entry), projects, instead }
    }),
  )
}

/** Returns an entry for the project of one container, or else for its name. That may be the same on several hosts. */
function narrowed(
  entry: PolicyEntry,
  peer: ContainerPeer,
  stored: DockerName | undefined,
): string | undefined {
  const project = stored?.project?.toLowerCase()
  const name = stored?.names[0]?.toLowerCase() ?? peer.name
  const qualified = project && formatEntry({ ...entry, peer: { ...peer, project } })
  if (qualified && isCanonicalEntry(qualified, 'ingress')) return qualified
  return name === peer.name ? undefined : formatEntry({ ...entry, peer: { ...peer, name } })
}
