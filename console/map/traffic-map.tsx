/** The drawing of connections, with its legend. */
import type { TopologyView } from '../../api/console-view.ts'
import { verdictText } from '../../api/inspect-text.ts'
import type { Connection } from '../../api/inspect-view.ts'
import type { Query } from '../address.ts'
import { Badge, counted } from '../parts.tsx'
import { styleOf } from '../traffic.tsx'
import { Graph } from './graph.tsx'
import { trafficGraph } from './traffic-graph.ts'

/** Renders the connections as a graph. */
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
  const graph = trafficGraph(topology, connections, query)
  const verdicts = ['passed', 'refused', 'observed'].filter(
    (verdict) => verdict !== 'observed' || connections.some((one) => one.verdict === verdict),
  )
  return (
    <div class="card">
      <p class="legend">
        {verdicts.map((verdict) => (
          <Badge key={verdict} tone={styleOf(verdict).tone}>
            {styleOf(verdict).sign}
            {verdictText({ verdict })}
          </Badge>
        ))}
        {graph.edges.some(({ from, to }) => from === to) && <span>↻ within one box</span>}
        {graph.unit !== 'container' && (
          <span>Containers are combined by {query.network ? 'service' : graph.unit}.</span>
        )}
        {graph.omitted > 0 && (
          <span>Not drawn: {counted(graph.omitted, 'flow')}. Use a filter to see more.</span>
        )}
      </p>
      <Graph name="Traffic map" graph={graph} fillsWindow={fillsWindow} />
    </div>
  )
}
