/** The traffic in the reports of all hosts. */
import type { RecentConnections } from '../../api/inspect-view.ts'
import type { HostReport } from '../../topology/schema/report.ts'
import type { Reader } from '../../topology/store/store.ts'
import { combineFlows } from '../inspect/connections.ts'
import { hostNamer, type Inventory } from '../inspect/inventory.ts'

/** Combines the reported flows, and names the running hosts whose flows are missing or truncated. */
export function trafficOf(
  reader: Reader,
  inventory: Inventory,
  reports: ReadonlyMap<string, HostReport>,
): Omit<RecentConnections, 'moreConnections'> {
  const nameOf = hostNamer(reader)
  const flows = [...reports.values()].map(({ id, refused, traffic }) => ({
    host: nameOf(id),
    flows: [...refused, ...(traffic?.allowed ?? [])],
  }))
  const hosts = new Set([...reader.list('hostAlive').map(({ id }) => id), ...reports.keys()])
  return {
    connections: combineFlows(inventory, flows),
    incompleteHosts: [...hosts]
      .filter((id) => reports.get(id)?.traffic?.isComplete !== true)
      .map(nameOf)
      .sort(),
  }
}
