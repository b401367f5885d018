/** The full description of a container, network, security group or load balancer. */

import type {
  Connection,
  ContainerDetails,
  ContainerSummary,
  EndpointDetails,
  Inspected,
  RecentConnections,
} from '../../api/inspect-view.ts'
import type { Names } from '../../names/names.ts'
import { blockHas, parseAddress, parseBlock } from '../../topology/cidr.ts'
import type { Reader } from '../../topology/store/store.ts'
import { involves, publishedVips } from './connections.ts'
import type { ClusterInventory } from './inventory.ts'
import type { Candidate } from './lookup.ts'
import { bandwidthOf, PolicyDescriber } from './policy.ts'

/** The number of connections in a description. */
const connectionsMax = 50

/** The state from which objects are described. */
export interface DetailsDependencies {
  readonly reader: Reader
  readonly names: Names
  readonly inventory: ClusterInventory
  readonly traffic: Omit<RecentConnections, 'moreConnections'>
}

/** Describes an object. */
export function describeObject(
  sources: DetailsDependencies,
  found: Candidate,
  notes: readonly string[],
): Inspected {
  const { reader, names, inventory } = sources
  switch (found.type) {
    case 'container':
      return { ...describeContainer(sources, found.value), notes }
    case 'network': {
      const { id, routers } = found.value
      const containers = inventory.containers
        .map((container) => ({
          ...container,
          endpoints: container.endpoints.filter(({ bridge }) => bridge === id),
        }))
        .filter(({ endpoints }) => endpoints.length > 0)
      const addresses = new Set(
        containers.flatMap(({ endpoints }) => endpoints.flatMap((endpoint) => endpoint.addresses)),
      )
      const isOfMember = involves(containers)
      const isOnNetwork = (connection: Connection) =>
        isOfMember(connection) && (addresses.has(connection.src) || addresses.has(connection.dst))
      return {
        type: 'network',
        ...found.value,
        containers,
        bandwidth: bandwidthOf(reader, id),
        policy: new PolicyDescriber(reader, names).ofNetwork(id, routers),
        ...recent(sources, isOnNetwork),
        notes,
      }
    }
    case 'group':
      return {
        type: 'group',
        ...found.value,
        ...recent(sources, involves(found.value.members)),
        notes,
      }
    case 'balancer': {
      const pools = found.value.pools.map(({ id }) => id)
      const isToVip = (connection: Connection) =>
        (connection.server.type === 'balancer' && pools.includes(connection.server.pool)) ||
        publishedVips(found.value, connection).length > 0
      return { type: 'balancer', ...found.value, ...recent(sources, isToVip), notes }
    }
  }
}

function describeContainer(
  sources: DetailsDependencies,
  container: ContainerSummary,
): ContainerDetails {
  const { reader, names, inventory } = sources
  const policies = new PolicyDescriber(reader, names)
  const endpoints = container.endpoints.flatMap((summary): EndpointDetails[] => {
    const { id, bridge } = summary
    const port = reader.get('port', id)
    const endpoint = reader.get('endpoint', id)
    if (port?.kind !== 'bridge') return []
    const routers = inventory.networks.find((network) => network.id === bridge)?.routers ?? []
    return [
      {
        ...summary,
        mac: endpoint?.mac ?? port.stations?.[0]?.mac,
        interface: reader.get('binding', id)?.interface,
        isUp: port.adminUp,
        allowedAddresses: endpoint?.allowedAddresses ?? [],
        bandwidth: bandwidthOf(reader, bridge, port),
        policy: { ...policies.ofPort(port), network: policies.ofNetwork(bridge, routers) },
      },
    ]
  })
  const memberships = inventory.balancers.flatMap(({ name: balancer, pools }) =>
    pools.flatMap(({ id, name, vips, members }) =>
      members
        .filter(
          (member) =>
            member.container?.name === container.name && member.container.host === container.host,
        )
        .map(({ state }) => ({ id, balancer, name, vips: vips.map(({ text }) => text), state })),
    ),
  )
  const isOfName = involves([container])
  const isOnItsNetworks = isOnNetworksOf(inventory, container)
  const isOwn = (connection: Connection) => isOfName(connection) && isOnItsNetworks(connection)
  const isToPool = ({ server }: Connection) =>
    server.type === 'balancer' && memberships.some(({ id }) => id === server.pool)
  return {
    type: 'container',
    ...container,
    endpoints,
    pools: memberships,
    ...recent(sources, (connection) => isOwn(connection) || isToPool(connection)),
  }
}

/** Excludes the connections that an earlier container of the same name has had on other networks. */
function isOnNetworksOf(
  { networks }: ClusterInventory,
  { endpoints }: ContainerSummary,
): (connection: Connection) => boolean {
  const own = networks.filter(({ id }) => endpoints.some(({ bridge }) => bridge === id))
  if (own.length === 0 || own.some(({ subnets }) => subnets.length === 0)) return () => true
  const blocks = own.flatMap(({ subnets }) => subnets.flatMap((subnet) => parseBlock(subnet) ?? []))
  return ({ src, dst }) =>
    [src, dst]
      .flatMap((text) => parseAddress(text) ?? [])
      .some((address) => blocks.some((block) => blockHas(block, address)))
}

function recent(
  { traffic }: DetailsDependencies,
  isRelevant: (connection: Connection) => boolean,
): RecentConnections {
  const all = traffic.connections.filter(isRelevant)
  return {
    connections: all.slice(0, connectionsMax),
    moreConnections: Math.max(0, all.length - connectionsMax),
    incompleteHosts: traffic.incompleteHosts,
  }
}
