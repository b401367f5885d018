/** The page that draws the traffic between containers, or the topology. */
import { useMemo } from 'preact/hooks'
import type { Connection } from '../../api/inspect-view.ts'
import { linkTo } from '../address.ts'
import type { PageProps } from '../agent.ts'
import { ContainerLinks } from '../links.tsx'
import { Graph } from '../map/graph.tsx'
import { topologyGraph } from '../map/topology-graph.ts'
import { endpointFinder, isRemoved, keyOf, membershipsOf, units } from '../map/traffic-graph.ts'
import { TrafficMap } from '../map/traffic-map.tsx'
import { Filter, Select } from '../parts.tsx'
import { chooseConnections, Incomplete, noConnections, TrafficFields } from '../traffic.tsx'

/** Renders the page. */
export function NetworkMap({ view, query }: PageProps) {
  const isTopology = query.view === 'topology'
  const { network, container } = query
  return (
    <>
      <div class="fields toolbar">
        <h1>Map</h1>
        <Select
          label="Show"
          name="view"
          value={query.view}
          options={[
            ['', 'Traffic'],
            ['topology', 'Topology'],
          ]}
        />
        <Select
          label="Network"
          name="network"
          value={network}
          options={[
            ['', 'All'],
            ...view.topology.networks.map(({ id, name }) => [id, name] as const),
          ]}
        />
        {!isTopology && (
          <>
            <Filter value={query.filter} hint="Name, address or port" />
            <TrafficFields query={query} />
            <Select
              label="One box per"
              name="by"
              value={query.by}
              options={[['', 'auto'], ...units.map((unit) => [unit, unit] as const)]}
            />
            <Select
              label="Removed containers"
              name="removed"
              value={query.removed}
              options={[
                ['', 'Hide'],
                ['show', 'Show'],
              ]}
            />
          </>
        )}
      </div>
      {container && (
        <p class="hint">
          Only {container} is shown.{' '}
          <a href={linkTo('map', { ...query, container: '' })}>Show all containers</a>
        </p>
      )}
      {isTopology ? <Topology view={view} query={query} /> : <Traffic view={view} query={query} />}
    </>
  )
}

function Traffic({ view, query }: PageProps) {
  const { topology } = view
  const { network, container, filter, verdict } = query
  const endpointOf = useMemo(() => endpointFinder(topology), [topology])
  const isSelected = ({ client, src, server, dst }: Connection) =>
    (query.removed === 'show' || !(isRemoved(client, src) || isRemoved(server, dst))) &&
    (!container || client.name === container || server.name === container) &&
    (!network ||
      [endpointOf(client, src), endpointOf(server, dst)].some((one) => one?.bridge === network))
  const connections = chooseConnections(view, query).filter(isSelected)
  if (connections.length === 0)
    return (
      <>
        <p class="notice">{noConnections(query)} The map shows the topology instead.</p>
        <Topology view={view} query={query} />
        <Incomplete traffic={view.traffic} />
      </>
    )
  const peers = [...connections, ...membershipsOf(topology, connections)].flatMap(
    ({ client, server }) => [client, server],
  )
  const active = new Set(peers.flatMap((peer) => (peer.type === 'container' ? keyOf(peer) : [])))
  const idle = topology.containers.filter(
    (one) =>
      !active.has(keyOf(one)) && one.endpoints.some(({ bridge }) => !network || bridge === network),
  )
  const networkName = topology.networks.find(({ id }) => id === network)?.name
  return (
    <>
      <TrafficMap topology={topology} connections={connections} query={query} fillsWindow />
      {idle.length > 0 && !(container || filter || verdict) && (
        <p class="hint">
          Without traffic: <ContainerLinks containers={idle} filter={networkName} />
        </p>
      )}
      <Incomplete traffic={view.traffic} />
    </>
  )
}

function Topology({ view: { topology }, query: { network, container } }: PageProps) {
  const graph = useMemo(
    () => topologyGraph(topology, { network, container }),
    [topology, network, container],
  )
  if (graph.nodes.length > 0)
    return (
      <div class="card">
        <Graph name="Topology map" graph={graph} fillsWindow />
      </div>
    )
  return network || container ? (
    <p class="empty">
      The selection no longer exists. <a href={linkTo('map')}>Show all networks</a>
    </p>
  ) : (
    <p class="empty">
      No networks exist. Create one with <code>docker network create --driver midonet NAME</code>
    </p>
  )
}
