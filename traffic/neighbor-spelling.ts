/** The ways in which a list can name the container at the other end of a connection. */
import type { Peer } from '../topology/policy/entry.ts'

/** The service or container at the other end of a connection. */
export interface Neighbor {
  readonly name: string
  /** Set if the entry must name the project of the service. */
  readonly project?: string | undefined
  /** The name of the container, for a connection that no entry with a project can describe. */
  readonly container?: string | undefined
  readonly network: string
  /** Set if the name alone would miss it, or would also match another project on another network of the list. */
  readonly needsNetwork: boolean
}

/** Returns the peers that name a neighbor, the best first. A name like `host` needs its network. */
export function spellingsOf(neighbor: Neighbor): readonly Peer[][] {
  const { name, project, container, network, needsNetwork } = neighbor
  const scopes = [...(needsNetwork ? [] : [undefined]), network.toLowerCase()]
  const names = [
    { name: name.toLowerCase(), ...(project && { project: project.toLowerCase() }) },
    ...(container === undefined ? [] : [{ name: container.toLowerCase() }]),
  ]
  return [
    names.flatMap((named) =>
      scopes.map((scope): Peer => ({ kind: 'container', ...named, network: scope })),
    ),
  ]
}
