/** The entries that name a service which several projects have. Docker's DNS server resolves such a name to all. */

import { completeGroup } from '../../../topology/address-group.ts'
import type { Endpoint } from '../../../topology/model.ts'
import { type Direction, directions, formatEntry } from '../../../topology/policy/entry.ts'
import { peerGroupId } from '../../../topology/policy/ids.ts'
import { entriesOf } from '../../../topology/policy/list.ts'
import type { Reader } from '../../../topology/store/store.ts'
import { membersOfPeer } from './peers.ts'

/** An entry that admits the containers of several projects. */
export interface AmbiguousEntry {
  readonly direction: Direction
  readonly entry: string
  readonly projects: readonly string[]
  /** The same entry for one container, preferably of the list's own project. */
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
      const { peer } = entry
      if (peer.kind !== 'container') return []
      // Most names have one container, which the group shows without a search of the network.
      const group = reader.get('addressGroup', peerGroupId(network, peer.name, peer.network))
      if (group === undefined || completeGroup(reader, group).addresses.length < 2) return []
      const members = membersOfPeer(reader, network, peer)
      const projects = [...new Set(members.flatMap((member) => projectOf(member) ?? []))].sort()
      if (projects.length < 2) return []
      const own = members.filter((member) => projectOf(member) === projectOf(endpoint))
      const [name = ''] = (own.length > 0 ? own : members)
        .flatMap(({ id }) => reader.get('dockerName', id)?.names[0]?.toLowerCase() ?? [])
        .sort()
      // The containers of one name on several hosts have no better one.
      if (name === peer.name) return []
      const instead = formatEntry({ ...entry, peer: { ...peer, name } })
      return { direction, entry: formatEntry(entry), projects, instead }
    }),
  )
}
