/** The policies of the services, each with the traffic that its entries have allowed and that it has denied. */
import type { TopologyView } from '../api/console-view.ts'
import type { Connection, ContainerRef, EndpointSummary, Peer } from '../api/inspect-view.ts'
import { groupBy } from '../topology/group-by.ts'
import { containerFinder, endpointFinder } from './map/traffic-graph.ts'
import { missingEntries } from './missing-entries.ts'

/** The use of one list. */
export interface ListUse {
  readonly direction: 'ingress' | 'egress'
  /** Each entry with the peers that it has let pass. */
  readonly entries: readonly {
    readonly entry: string
    readonly peers: readonly string[]
    readonly packets: number
  }[]
  /** The entries that would allow what the list has denied. */
  readonly missing: readonly {
    readonly entry: string
    /** The services at the other end whose lists deny the same connections. */
    readonly alsoDeniedBy: readonly string[]
  }[]
}

/** The replicas of a service that have the same lists on one network. */
export interface ServicePolicy {
  readonly name: string
  readonly network: string
  readonly containers: readonly ContainerRef[]
  readonly observes: boolean
  readonly lists: readonly ListUse[]
}

const packetsOf = (all: readonly Connection[]) => all.reduce((sum, { packets }) => sum + packets, 0)

/** Lists the policies by name. */
export function servicePolicies(
  topology: TopologyView,
  connections: readonly Connection[],
): readonly ServicePolicy[] {
  const endpointOf = endpointFinder(topology)
  const containerOf = containerFinder(topology)
  const nameOf = (peer: Peer, address: string, dnsName?: string) => {
    if (peer.type === 'container') return containerOf(peer)?.service ?? peer.name
    if (peer.type === 'host') return 'host'
    return (
      dnsName ?? (address === '' ? peer.name : address.includes(':') ? `[${address}]` : address)
    )
  }
  const traffic = {
    ingress: groupBy(connections, ({ server, dst }) => endpointOf(server, dst)?.id ?? ''),
    egress: groupBy(connections, ({ client, src }) => endpointOf(client, src)?.id ?? ''),
  }
  const useOf = (
    direction: ListUse['direction'],
    list: readonly string[],
    endpoints: readonly EndpointSummary[],
  ) => {
    const own = endpoints.flatMap(({ id }) => traffic[direction].get(id) ?? [])
    const peerOf = (one: Connection) =>
      direction === 'ingress'
        ? nameOf(one.client, one.src)
        : nameOf(one.server, one.dst, one.dnsNames?.[0])
    const entries = list.map((entry) => {
      const allowed = own.filter(({ allowingEntries }) =>
        allowingEntries?.some((used) => used.direction === direction && used.entry === entry),
      )
      return { entry, peers: [...new Set(allowed.map(peerOf))].sort(), packets: packetsOf(allowed) }
    })
    const subject = { topology, containerOf, direction, list }
    const byBoth = own
      .filter(({ deniedBy }) => deniedBy?.length === 2)
      .map((connection) => ({
        peer: peerOf(connection),
        needed: missingEntries(subject, [connection]),
      }))
    const missing = missingEntries(subject, own).map((entry) => {
      const peers = byBoth.flatMap(({ peer, needed }) => (needed.includes(entry) ? peer : []))
      return { entry, alsoDeniedBy: [...new Set(peers)] }
    })
    return { direction, entries, missing }
  }
  return groupReplicas(topology, useOf)
}

function groupReplicas(
  topology: TopologyView,
  useOf: (
    direction: ListUse['direction'],
    list: readonly string[],
    endpoints: readonly EndpointSummary[],
  ) => ListUse,
): readonly ServicePolicy[] {
  const attached = topology.containers.flatMap(({ endpoints, ...container }) =>
    endpoints.flatMap((endpoint) => (endpoint.lists ? { ...container, endpoint } : [])),
  )
  const groups = groupBy(attached, ({ name, service, project, endpoint }) =>
    JSON.stringify([project, service ?? name, endpoint.bridge, endpoint.lists]),
  )
  return [...groups.values()]
    .flatMap((members) =>
      members.slice(0, 1).map(({ name, service, endpoint: { network, lists } }) => ({
        name: service ?? name,
        network,
        containers: members.map(({ name, host }) => ({ name, host })),
        observes: lists?.observes === true,
        lists: (['ingress', 'egress'] as const).flatMap((direction) => {
          const list = lists?.[direction]
          return list
            ? useOf(
                direction,
                list,
                members.map(({ endpoint }) => endpoint),
              )
            : []
        }),
      })),
    )
    .sort((a, b) => a.network.localeCompare(b.network) || a.name.localeCompare(b.name))
}
