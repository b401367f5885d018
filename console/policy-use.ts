/** The policies of the services, each with the traffic that its entries have allowed. */
import type { TopologyView } from '../api/console-view.ts'
import type { Connection, ContainerRef } from '../api/inspect-view.ts'
import { groupBy } from '../topology/group-by.ts'
import { type Direction, directions } from '../topology/policy/entry.ts'
import { endpointFinder } from './peers.ts'

/** The use of one list. */
export interface ListUse {
  readonly direction: Direction
  readonly entries: readonly { readonly entry: string; readonly packets: number }[]
}

/** The replicas of a service that have the same lists. A label gives them to all their networks. */
export interface ServicePolicy {
  readonly key: string
  readonly name: string
  readonly project: string | undefined
  readonly networks: readonly string[]
  readonly containers: readonly ContainerRef[]
  readonly observes: boolean
  readonly lists: readonly ListUse[]
}

/** Lists the policies by project and name. */
export function servicePolicies(
  topology: TopologyView,
  connections: readonly Connection[],
): readonly ServicePolicy[] {
  const endpointOf = endpointFinder(topology)
  const packets = new Map<string, number>()
  for (const { client, src, server, dst, allowingEntries = [], packets: count } of connections)
    for (const { direction, entry } of allowingEntries) {
      const endpoint = direction === 'egress' ? endpointOf(client, src) : endpointOf(server, dst)
      const key = `${endpoint?.id} ${direction} ${entry}`
      packets.set(key, (packets.get(key) ?? 0) + count)
    }
  const attached = topology.containers.flatMap((container) =>
    container.endpoints.flatMap(({ lists, network }) =>
      lists ? { container, lists, network } : [],
    ),
  )
  const groups = groupBy(attached, ({ container: { name, service, project }, lists }) =>
    JSON.stringify([project, service ?? name, lists]),
  )
  return [...groups]
    .sort(([a], [b]) => a.localeCompare(b))
    .flatMap(([key, members]) => {
      const containers = [...new Set(members.map(({ container }) => container))]
      // An external entry is also in force on the other networks of its container.
      const endpoints = containers.flatMap((container) => container.endpoints)
      const useOf = (direction: Direction, entry: string) => ({
        entry,
        packets: endpoints.reduce(
          (sum, { id }) => sum + (packets.get(`${id} ${direction} ${entry}`) ?? 0),
          0,
        ),
      })
      return members.slice(0, 1).map(({ container: { name, service, project }, lists }) => ({
        key,
        name: service ?? name,
        project,
        networks: [...new Set(members.map(({ network }) => network))],
        containers,
        observes: lists.observes === true,
        lists: directions.flatMap((direction) => {
          const entries = lists[direction]?.map((entry) => useOf(direction, entry))
          return entries ? { direction, entries } : []
        }),
      }))
    })
}
