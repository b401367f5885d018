/** The connections that lists have denied, each with the complete lists that would allow it. */
import type { TopologyView } from '../api/console-view.ts'
import { serviceText } from '../api/inspect-text.ts'
import type { Connection } from '../api/inspect-view.ts'
import { groupBy } from '../topology/group-by.ts'
import type { Direction } from '../topology/policy/entry.ts'
import { missingEntries } from './missing-entries.ts'
import { containerFinder, endNamer, endpointFinder } from './peers.ts'

/** The new list of one service. */
export interface Amendment {
  readonly service: string
  readonly project: string | undefined
  readonly direction: Direction
  /** The entries as the user has written them, with the references to stored lists. */
  readonly kept: readonly string[]
  readonly added: readonly string[]
}

/** The denied connections from the replicas of one service to one port of another peer. */
export interface Denial {
  readonly key: string
  readonly project: string | undefined
  readonly from: string
  readonly to: string
  /** The latest of the connections. */
  readonly flow: Connection
  readonly amendments: readonly Amendment[]
}

/** Lists the denials that an entry would still end, those outside observe mode first. */
export function findDenials(
  topology: TopologyView,
  connections: readonly Connection[],
): readonly Denial[] {
  const containerOf = containerFinder(topology)
  const endpointOf = endpointFinder(topology)
  const namesOf = endNamer(topology)
  const amend = (
    direction: Direction,
    flow: Connection,
    same: readonly Connection[],
  ): Amendment | [] => {
    const [peer, address] =
      direction === 'egress' ? [flow.client, flow.src] : [flow.server, flow.dst]
    const container = containerOf(peer)
    const endpoint = [endpointOf(peer, address), ...(container?.endpoints ?? [])].find(
      (own) => own?.lists?.[direction],
    )
    const list = endpoint?.lists?.[direction]
    if (container === undefined || list === undefined) return []
    const added = missingEntries({ topology, containerOf, direction, list }, same)
    const { name, service = name, project } = container
    // An entry would have no effect beside the same one with `/tcp`.
    const kept = (endpoint?.writtenLists?.[direction] ?? list).filter(
      (entry) => !added.includes(`${entry}/tcp`),
    )
    return added.length === 0 ? [] : { service, project, direction, kept, added }
  }
  const describe = (flow: Connection) => {
    const { project } = containerOf(flow.client) ?? containerOf(flow.server) ?? {}
    return { project, ...namesOf(flow, project) }
  }
  const groups = groupBy(
    connections.filter(({ deniedBy }) => deniedBy !== undefined),
    (flow) => JSON.stringify([flow.verdict !== 'refused', describe(flow), serviceText(flow)]),
  )
  return [...groups]
    .sort(([a], [b]) => a.localeCompare(b))
    .flatMap(([key, same]) =>
      same.slice(0, 1).map((flow) => {
        const amendments = (['egress', 'ingress'] as const).flatMap((direction) =>
          amend(direction, flow, same),
        )
        return { key, ...describe(flow), flow, amendments }
      }),
    )
    .filter(({ amendments }) => amendments.length > 0)
}
