/** The traffic in the reports of all hosts. */

import type { Flow, RecentConnections } from '../../api/inspect-view.ts'
import { isIpv6 } from '../../topology/cidr.ts'
import { groupBy } from '../../topology/group-by.ts'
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

/** A connection that a preview simulates. */
export interface Talk extends Pick<Flow, 'src' | 'dst' | 'protocol' | 'port'> {
  /** Whether it has passed, at least because of observe mode. */
  readonly hasPassed: boolean
  /** The names that the client has resolved to `dst`. */
  readonly dnsNames: readonly string[]
}

/** The address that stands for the merged peers of a port, by family (RFC 5737, RFC 3849). */
export const anyPeer = ['203.0.113.1', '2001:db8:ffff::1'] as const

/** Returns the identity of a connection. */
export function keyOf({ src, dst, protocol, port }: Talk): string {
  return [src, dst, protocol, port].join(' ')
}

function talkOf({ src, dst, protocol, port, verdict, dnsNames = [], serverName }: Flow): Talk {
  const peer = anyPeer[Number(isIpv6(src || dst))] ?? ''
  return {
    src: src || peer,
    dst: dst || peer,
    protocol,
    port,
    hasPassed: verdict !== 'refused',
    dnsNames: serverName ? [serverName] : dnsNames,
  }
}

/** Returns the connections for a preview, and phrases for those that are unknown or cannot be simulated. */
export function previewedConnections(
  { containers, balancers }: ClusterInventory,
  { connections, incompleteHosts, gaps = [] }: ReturnType<typeof trafficOf>,
): { readonly talks: readonly Talk[]; readonly unchecked: readonly string[] } {
  const isRecent = ({ last }: { readonly last?: string }) =>
    last !== undefined && Date.now() - Date.parse(last) < previewedMs
  const recent = connections.filter(
    (connection) =>
      isRecent(connection) &&
      // A denied lookup has no packets.
      connection.protocol !== 'dns' &&
      // The address of a removed container may belong to another one now.
      (connection.client.type !== 'other' || connection.from === connection.src),
  )
  const viaVips = recent.flatMap((connection) =>
    balancers
      .flatMap((balancer) => publishedVips(balancer, connection))
      .map((vip) => ({ ...connection, dst: vip.address, port: vip.port || connection.port })),
  )
  // The latest line of a connection comes first.
  const talks = [...groupBy([...recent, ...viaVips].map(talkOf), keyOf).values()]
  // The simulation ends at the uplink, so it misses the second leg of a connection to a published port.
  const ownersOf = ownerFinder(containers)
  const hasSecondLeg = recent.some(
    ({ server, dst }) => server.type === 'container' && ownersOf(dst).length === 0,
  )
  const gapped = gaps.filter((gap) => isRecent(gap) && !gap.isOfDenials)
  const hosts = new Set([...incompleteHosts, ...gapped.flatMap(({ host }) => host ?? [])])
  const phrases = [
    hosts.size > 0 && `Connections that are missing from the record of ${[...hosts].join(', ')}`,
    hasSecondLeg && 'The way from a published port to its server, if the client is a container',
    recent.some(isMerged) && 'Rules for single addresses among the many peers of a public port',
  ]
  return {
    talks: talks.flatMap((same) => same.find(({ hasPassed }) => hasPassed) ?? same.slice(0, 1)),
    unchecked: phrases.filter((phrase) => phrase !== false),
  }
}
