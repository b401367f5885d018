/** The policies of the services, each with the traffic that its entries have allowed and that it has denied. */
import type { TopologyView } from '../api/console-view.ts'
import type { Connection, ContainerRef, EndpointSummary, Peer } from '../api/inspect-view.ts'
import { groupBy } from '../topology/group-by.ts'
import { containerFinder, endpointFinder } from './map/traffic-graph.ts'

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
  readonly missing: readonly { readonly entry: string; readonly packets: number }[]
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
      const allowed = own.filter(({ allowedBy }) =>
        allowedBy?.includes(`${direction} entry "${entry}"`),
      )
      return { entry, peers: [...new Set(allowed.map(peerOf))].sort(), packets: packetsOf(allowed) }
    })
    const denied = own.filter(({ cause }) => new RegExp(`^not in .*${direction} list$`).test(cause))
    const missing = [...groupBy(denied, (one) => entryFor(peerOf(one), one))]
      .filter(([entry]) => entry !== '' && !list.includes(entry))
      .map(([entry, all]) => ({ entry, packets: packetsOf(all) }))
      .sort((a, b) => a.entry.localeCompare(b.entry))
    return { direction, entries, missing }
  }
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

/** A lookup shows no port, so HTTPS is assumed. The result is empty for a name that a container has made up. */
function entryFor(peer: string, { protocol, port }: Connection): string {
  if (!/^(\[[\da-f:]+\]|\w[\w.-]*)$/.test(peer) || ['any', 'internet', 'none'].includes(peer))
    return ''
  if (protocol === 'dns') return peer.includes('.') ? `${peer}:443` : ''
  if (protocol.startsWith('icmp')) return `${peer}/icmp`
  return port === 0 ? '' : `${peer}:${port}${protocol === 'tcp' ? '' : `/${protocol}`}`
}
