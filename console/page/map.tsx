/** The page that draws the traffic between containers, or the topology. */
import { useMemo } from 'preact/hooks'
import type { Connection, FlowContainer, Peer } from '../../api/inspect-view.ts'
import { linkTo } from '../address.ts'
import type { PageProps } from '../agent.ts'
import { Graph } from '../map/graph.tsx'
import { topologyGraph } from '../map/topology-graph.ts'
import { TrafficMap } from '../map/traffic-map.tsx'
import { Filter, Select, Toolbar } from '../parts.tsx'
import { endpointFinder, isRemoved } from '../peers.ts'
import {
  chooseConnections,
  Gaps,
  Incomplete,
  isDenial,
  noConnections,
  TrafficFields,
} from '../traffic.tsx'

/** Renders the page. */
export function NetworkMap({ view, query }: PageProps) {
  const isTopology = query.view === 'topology'
  const { network, container } = query
  return (
    <>
      <Toolbar title="Map" query={query}>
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
              value={query.by === 'service' ? '' : query.by}
              options={[
                ['', 'Service'],
                ['container', 'Container'],
                ['network', 'Network'],
              ]}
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
      </Toolbar>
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
  const { network, container } = query
  const endpointOf = useMemo(() => endpointFinder(topology), [topology])
  const isShown = (flow: Connection) => {
    const { client, src, fromContainer, server, dst, toContainer } = flow
    // A program often exits because of a denial, and its service will need the entry again.
    const isHidden = (peer: Peer, address: string, recorded: FlowContainer | undefined) =>
      isRemoved(peer, address) && !(isDenial(flow) && recorded?.service !== undefined)
    const hasHidden = isHidden(client, src, fromContainer) || isHidden(server, dst, toContainer)
    return query.removed === 'show' || !hasHidden
  }
  const isSelected = ({ client, src, server, dst }: Connection) =>
    (!container || client.name === container || server.name === container) &&
    (!network ||
      [endpointOf(client, src), endpointOf(server, dst)].some(
        (endpoint) => endpoint?.bridge === network,
      ))
  const connections = chooseConnections(view, query).filter(isShown).filter(isSelected)
  if (connections.length === 0)
    return (
      <>
        <p class="notice">{noConnections(query)} The map shows the topology instead.</p>
        <Topology view={view} query={query} />
        <Gaps view={view} query={query} />
        <Incomplete traffic={view.traffic} />
      </>
    )
  return (
    <>
      <TrafficMap topology={topology} connections={connections} query={query} fillsWindow />
      <Gaps view={view} query={query} />
      <Incomplete traffic={view.traffic} />
    </>
  )
}

function Topology({ view: { topology }, query: { network, container } }: PageProps) {
  const graph = useMemo(
    () => topologyGraph(topology, { network, container }),
    [topology, network, container],
  )
  const drawable = {
    key: JSON.stringify(graph),
    formsFor: () => ({ forms: [graph] as const }),
    build: () => graph,
  }
  if (graph.nodes.length > 0) return <Graph name="Topology map" drawable={drawable} fillsWindow />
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
