/** The drawing of connections, with its legend. */
import type { TopologyView } from '../../api/console-view.ts'
import type { Connection } from '../../api/inspect-view.ts'
import type { Query } from '../address.ts'
import { counted } from '../parts.tsx'
import { Details } from './details.tsx'
import { Graph } from './graph.tsx'
import { drawableTraffic, type TrafficGraph } from './traffic-graph.ts'
import { linksOf, serviceUnits } from './units.ts'

/** Renders the connections as a graph. Unless they are filtered, it also has the services without traffic. */
export function TrafficMap({
  topology,
  connections,
  query,
  fillsWindow = false,
}: {
  topology: TopologyView
  connections: readonly Connection[]
  query: Query
  fillsWindow?: boolean
}) {
  const { network, container, filter, verdict, selected } = query
  const units = serviceUnits(topology, query)
  const services = (container || filter || verdict ? [] : [...units.values()]).filter(
    ({ containers }) =>
      !network || containers?.[0]?.endpoints.some(({ bridge }) => bridge === network),
  )
  return (
    <Graph
      name="Traffic map"
      drawable={drawableTraffic({
        links: linksOf(topology, units, connections, query),
        services,
        query,
      })}
      fillsWindow={fillsWindow}
      selected={selected}
      legend={(graph) => <Legend graph={graph} />}
      details={(graph) => (
        <Details key={selected} topology={topology} graph={graph} id={selected ?? ''} />
      )}
    />
  )
}

function Legend({ graph: { nodes, edges, omitted } }: { graph: TrafficGraph }) {
  const isCollapsed = nodes.some(({ kind }) => kind === 'application')
  return (
    <>
      <span class="key good">allowed</span>
      <span class="key bad">denied</span>
      {edges.some(({ tone }) => tone === 'warning') && (
        <span class="key warning">would be denied</span>
      )}
      {edges.some(({ tone }) => tone === 'plain') && <span class="key">fixed</span>}
      {omitted.flows + omitted.boxes > 0 ? (
        <span>
          Not drawn: {counted(omitted.flows, 'flow')} and {counted(omitted.boxes, 'peer')}. Use a
          filter.
        </span>
      ) : (
        <span class="tip">
          Select {isCollapsed ? 'an application to open it' : 'a service to see its connections'}.
        </span>
      )}
    </>
  )
}
