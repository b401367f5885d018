/** The traffic in the reports of all hosts. */
import type { ConnectionSummary } from '../../api/console-view.ts'
import type { Flow, RecentConnections } from '../../api/inspect-view.ts'
import { hostNamer } from '../../topology/host-name.ts'
import type { HostReport } from '../../topology/schema/report.ts'
import type { Reader } from '../../topology/store/store.ts'
import { isMerged } from '../../traffic/history/merged.ts'
import { combineFlows, publishedVips } from '../inspect/connections.ts'
import { type ClusterInventory, ownerFinder } from '../inspect/inventory.ts'

/** A preview checks the connections that had a packet within this time. */
const previewedMs = 24 * 3_600_000

/** Combines the reported flows, and names the running hosts whose flows are missing or truncated. */
export function trafficOf(
  reader: Reader,
  inventory: ClusterInventory,
  reports: ReadonlyMap<string, HostReport>,
): Omit<RecentConnections, 'moreConnections'> {
  const nameOf = hostNamer(reader)
  const flows = [...reports.values()].map(({ id, refused, traffic }) => ({
    host: nameOf(id),
    flows: [...refused, ...traffic.allowed],
  }))
  const hosts = new Set([...reader.list('hostAlive').map(({ id }) => id), ...reports.keys()])
  return {
    connections: combineFlows(inventory, flows),
    incompleteHosts: [...hosts]
      .filter((id) => reports.get(id)?.traffic.isComplete !== true)
      .map(nameOf)
      .sort(),
    gaps: [...reports.values()].flatMap(({ id, traffic }) =>
      (traffic.gaps ?? []).map((gap) => ({ ...gap, host: nameOf(id) })),
    ),
  }
}

/** Returns whether a preview checks a flow. */
function isPreviewed({ src, dst, protocol, last }: Flow): boolean {
  const isRecent = Date.now() - Date.parse(last) < previewedMs
  return isRecent && src !== '' && dst !== '' && (protocol === 'tcp' || protocol === 'udp')
}

/** Drops the fields of a flow that a preview does not read. */
function summaryOf({ src, dst, protocol, port }: ConnectionSummary): ConnectionSummary {
  return { src, dst, protocol, port }
}

/** Returns the connections for a preview, and whether some are unknown or cannot be simulated. */
export function previewedConnections(
  { containers, balancers }: ClusterInventory,
  { connections, incompleteHosts }: ReturnType<typeof trafficOf>,
): { readonly talks: readonly ConnectionSummary[]; readonly isPartial: boolean } {
  // The address of a removed container may belong to another one now.
  const recent = connections.filter(
    (connection) =>
      isPreviewed(connection) &&
      (connection.client.type !== 'other' || connection.from === connection.src),
  )
  const viaVips = recent.flatMap((connection) =>
    balancers
      .flatMap((balancer) => publishedVips(balancer, connection))
      .map((vip) => ({ ...connection, dst: vip.address, port: vip.port || connection.port })),
  )
  const all = [...recent, ...viaVips].map(summaryOf)
  // The simulation ends at the uplink, so it misses the second leg of a connection to a published port.
  const ownersOf = ownerFinder(containers)
  const hasSecondLeg = recent.some(
    ({ server, dst }) => server.type === 'container' && ownersOf(dst).length === 0,
  )
  // The simulation has no resolved addresses, so it denies the connections that a DNS entry allows.
  const hasDnsEntry = recent.some(
    ({ server, dnsNames, allowedBy }) => server.type !== 'outside' && dnsNames && allowedBy,
  )
  return {
    talks: [...new Map(all.map((item) => [Object.values(item).join(), item])).values()],
    isPartial:
      hasSecondLeg || hasDnsEntry || connections.some(isMerged) || incompleteHosts.length > 0,
  }
}
