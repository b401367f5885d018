/** The entries that would allow what a list has denied. The commands use the same conversion. */
import type { TopologyView } from '../api/console-view.ts'
import type { Connection, Peer } from '../api/inspect-view.ts'
import { type Direction, formatEntry } from '../topology/policy/entry.ts'
import { entriesOf, listFor, type NamedConnection } from '../traffic/entries.ts'
import type { Neighbor } from '../traffic/neighbor-spelling.ts'

type Container = TopologyView['containers'][number]

const protocols = ['tcp', 'udp', 'sctp', 'icmp'] as const

/** One list of a container. */
export interface Subject {
  readonly topology: TopologyView
  readonly containerOf: (peer: Peer) => Container | undefined
  readonly direction: Direction
  readonly list: readonly string[]
}

/** Returns the entries that a list lacks for its container's connections. */
export function missingEntries(
  subject: Subject,
  connections: readonly Connection[],
): readonly string[] {
  const { direction, list } = subject
  const denied = connections.filter(({ deniedBy }) => deniedBy?.includes(direction))
  const entries = denied.flatMap((connection) => {
    if (direction === 'ingress' && connection.ingressEntry) return connection.ingressEntry
    const named = nameConnection(subject, connection)
    return named === undefined ? [] : entriesOf(named).map(formatEntry)
  })
  const lookups = denied.flatMap(({ protocol, dnsNames = [] }) =>
    protocol === 'dns' ? dnsNames : [],
  )
  return listFor(direction, { entries, lookups }).entries.filter((entry) => !list.includes(entry))
}

function nameConnection(subject: Subject, connection: Connection): NamedConnection | undefined {
  const { direction } = subject
  const { client, server, src, dst, port, dnsNames, verdict, causeCode } = connection
  const [name = ''] = dnsNames ?? []
  // No connection follows a denied lookup, so HTTPS is assumed. The name of an SRV record has no server.
  if (connection.protocol === 'dns')
    return verdict === 'observed' || name.startsWith('_')
      ? undefined
      : { direction, protocol: 'tcp', ports: { first: 443, last: 443 }, address: '', dnsNames }
  const protocol = protocols.find((known) => connection.protocol.startsWith(known))
  if (protocol === undefined || (protocol !== 'icmp' && port === 0)) return undefined
  const [own, peer, address] =
    direction === 'egress' ? [client, server, dst] : [server, client, src]
  const lacksName = causeCode === 'server-name' && connection.connections !== undefined
  return {
    direction,
    protocol,
    ports: protocol === 'icmp' ? undefined : { first: port, last: port },
    address,
    keyword: peer.type === 'host' || peer.type === 'gateway' ? 'host' : undefined,
    neighbor: nameNeighbor(subject, own, peer, address),
    dnsNames: direction === 'egress' ? dnsNames : [],
    serverName: connection.serverName ?? (lacksName ? '' : undefined),
  }
}

function nameNeighbor(
  { topology, containerOf }: Subject,
  own: Peer,
  peer: Peer,
  address: string,
): Neighbor | undefined {
  if (peer.type !== 'container') return undefined
  const container = containerOf(peer)
  if (container === undefined) return { name: peer.name, network: '', needsNetwork: false }
  // A name does not match the address of a published port.
  const endpoint = container.endpoints.find(({ addresses }) => addresses.includes(address))
  if (endpoint === undefined) return undefined
  const bridgesOf = (member?: Container) => member?.endpoints.map(({ bridge }) => bridge) ?? []
  const name = container.service ?? container.name
  const matching = topology.containers.filter(({ service }) => service === name)
  const foreign = matching.filter(({ project }) => project !== container.project).flatMap(bridgesOf)
  const replicas = [container, ...matching.filter(({ project }) => project === container.project)]
  const bridges = bridgesOf(containerOf(own))
  const neighbor = {
    name,
    network: endpoint.network,
    needsNetwork: !bridges.includes(endpoint.bridge),
  }
  if (foreign.includes(endpoint.bridge))
    return { ...neighbor, replicas: replicas.map((replica) => replica.name) }
  return foreign.some((bridge) => bridges.includes(bridge))
    ? { ...neighbor, needsNetwork: true }
    : neighbor
}
