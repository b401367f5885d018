/** The page that lists the allowed and denied traffic of all hosts. */
import type { PageProps } from '../agent.ts'
import { Filter, Toolbar } from '../parts.tsx'
import {
  ConnectionTable,
  chooseConnections,
  Gaps,
  Incomplete,
  noConnections,
  TrafficFields,
} from '../traffic.tsx'

/** Renders the page. */
export function Flows({ view, query }: PageProps) {
  return (
    <>
      <Toolbar title="Flows" query={query}>
        <Filter value={query.filter} hint="Name, address, port, reason or host" />
        <TrafficFields query={query} />
      </Toolbar>
      <Gaps view={view} query={query} />
      <ConnectionTable
        now={view.now}
        rows={chooseConnections(view, query)}
        empty={noConnections(query)}
      />
      <Incomplete traffic={view.traffic} />
    </>
  )
}
