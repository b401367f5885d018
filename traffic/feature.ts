/** The sources of this host's traffic as a feature of the agent. */
import type { Core, Feature } from '../core/core.ts'
import type { DnsFeature } from '../policy/dns/feature.ts'
import type { Scope } from '../runtime/scope.ts'
import { egressPeersOf } from '../topology/policy/in-force.ts'
import { reportMissingNames } from './missing-names.ts'
import { LookupMonitor } from './monitor.ts'
import { followMulticasts } from './multicasts.ts'
import { followProxiedClients } from './proxied-clients.ts'
import { TrafficReader } from './reader.ts'
import { TrafficStream } from './stream.ts'

/** The started feature. */
export interface TrafficFeature extends Feature {
  readonly deniedLookups: LookupMonitor
  readonly stream: TrafficStream
  readonly traffic: TrafficReader
}

/** Starts the feature. */
export function startTraffic(
  scope: Scope,
  core: Pick<Core, 'hostId' | 'store' | 'forwarding' | 'names' | 'proxiedClients' | 'sandboxes'>,
  {
    lookups,
    recent,
    searchOf,
    noteDenied,
  }: Pick<DnsFeature, 'lookups' | 'recent' | 'searchOf' | 'noteDenied'>,
): TrafficFeature {
  const { hostId, store, forwarding, names, proxiedClients, sandboxes } = core
  const peersOf = (id: string) => {
    const endpoint = recent.endpoint(id)
    return endpoint === undefined ? [] : egressPeersOf(store, endpoint)
  }
  const deniedLookups = new LookupMonitor(scope, lookups.queries, { searchOf, peersOf })
  const stream = new TrafficStream(scope, forwarding.traffic, recent)
  scope.watch({
    name: 'dns-denied-addresses',
    source: stream,
    handle: ({ connections }) => {
      for (const { client, verdict, dnsNames } of connections)
        if (verdict === 'denied' && dnsNames.length === 0) noteDenied(client.port)
    },
    // The names are looked up periodically too.
    resync: () => {},
  })
  followProxiedClients(scope, proxiedClients, store, (connections) =>
    stream.emit({ connections, gaps: [] }),
  )
  followMulticasts(scope, { hostId, reports: forwarding.traffic, recent, sandboxes }, (events) =>
    stream.emit(events),
  )
  reportMissingNames(scope, { stream, reader: store, names })
  return { deniedLookups, stream, traffic: new TrafficReader(forwarding, scope.clock) }
}
