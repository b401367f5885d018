/** The page that lists the allowed and denied traffic of all hosts. */
import type { PageProps } from '../agent.ts'
import { Filter } from '../parts.tsx'
import {
  ConnectionTable,
  chooseConnections,
  Incomplete,
  noConnections,
  TrafficFields,
} from '../traffic.tsx'

/** Renders the page. */
export function Flows({ view, query }: PageProps) {
  return (
    <>
      <h1>Flows</h1>
      <div class="fields">
        <Filter value={query.filter} hint="Name, address, port, reason or host" />
        <TrafficFields query={query} />
      </div>
      <ConnectionTable
        now={view.now}
        rows={chooseConnections(view, query)}
        empty={noConnections(query)}
      />
      <Incomplete traffic={view.traffic} />
    </>
  )
}
