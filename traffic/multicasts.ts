/**
 * The multicasts and broadcasts in the stream of traffic. A bridge floods them to all its containers, so only the
 * sockets of a container show whether it needs them.
 */
import { LRUCache } from 'lru-cache'
import type { Sandboxes } from '../driver/sandboxes.ts'
import { readContainerSockets } from '../driver/socket-table.ts'
import type { SentMulticast, TrafficReport } from '../forwarder/observe/report.ts'
import type { RecentContainers } from '../policy/recent.ts'
import type { Scope } from '../runtime/scope.ts'
import type { Source } from '../runtime/trigger.ts'
import type { Endpoint } from '../topology/model.ts'
import { referrers } from '../topology/referrers.ts'
import type { Multicast, TrafficEvents } from './connection.ts'

const limits = {
  /** The number of containers whose sockets are remembered, and the time for which they are. */
  containers: 1_024,
  socketsMs: 1_000,
} as const

/** The dependencies of `followMulticasts`. */
export interface MulticastDependencies {
  readonly hostId: string
  readonly reports: Source<TrafficReport>
  readonly recent: RecentContainers
  readonly sandboxes: Pick<Sandboxes, 'enter'>
}

/** Reports the multicasts of the containers that have a policy. */
export function followMulticasts(
  scope: Scope,
  { hostId, reports, recent, sandboxes }: MulticastDependencies,
  emit: (events: TrafficEvents) => void,
): void {
  const portsOf = new LRUCache<string, ReadonlySet<number>>({
    max: limits.containers,
    ttl: limits.socketsMs,
    memoMethod: (sandbox) =>
      new Set(readContainerSockets(sandboxes, sandbox, 'udp')?.map(({ port }) => port)),
  })
  const bridgeOf = (endpoint: Endpoint | undefined) =>
    recent.network(endpoint?.network ?? '')?.bridge
  const describe = ({ from, sent }: SentMulticast): Multicast => {
    const bridge = bridgeOf(recent.endpoint(from))
    const neighbors = referrers(recent.reader, 'endpoint', 'host', hostId).filter(
      (endpoint) => endpoint.policy !== undefined && bridgeOf(endpoint) === bridge,
    )
    const listens = ({ policy, sandbox }: Endpoint) =>
      policy?.observes === true && sandbox !== undefined && portsOf.memo(sandbox).has(sent.dstPort)
    return {
      sender: { port: from, address: sent.src },
      group: sent.dst,
      port: sent.dstPort,
      neighbors: neighbors.map(({ id }) => id),
      listeners: neighbors.filter(listens).map(({ id }) => id),
    }
  }
  scope.watch({
    name: 'traffic-multicasts',
    source: reports,
    handle: ({ multicasts = [] }) => {
      // A packet to port 0 must not become an entry for all ports.
      const described = multicasts.filter(({ sent }) => sent.dstPort !== 0).map(describe)
      if (described.length > 0) emit({ connections: [], gaps: [], multicasts: described })
    },
    // A report that was not handled cannot be read again.
    resync: () =>
      emit({ connections: [], gaps: [{ port: '', of: 'sent', reason: 'agent-failed' }] }),
  })
}
