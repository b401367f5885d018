/** The ways in which a list can name the container at the other end of a connection. */
import type { Peer } from '../topology/policy/entry.ts'

/** The service or container at the other end of a connection. */
export interface Neighbor {
  readonly name: string
  readonly network: string
  /** Set if the name alone would miss it, or would also match another project on another network of the list. */
  readonly needsNetwork: boolean
  /** The names of its containers, if another project has the same name on the same network. */
  readonly replicas?: readonly string[] | undefined
}

/** Returns the peers for each name of a neighbor, the shortest first. A name like `host` needs its network. */
export function spellingsOf({
  name,
  network,
  needsNetwork,
  replicas,
}: Neighbor): readonly Peer[][] {
  const scopes = [...(needsNetwork ? [] : [undefined]), network.toLowerCase()]
  return (replicas ?? [name]).map((listed) =>
    scopes.map((scope) => ({ kind: 'container', name: listed.toLowerCase(), network: scope })),
  )
}
