/** The DNS proxy as a feature of the agent. */

import { join } from 'node:path'
import type { Core, Feature } from '../../core/core.ts'
import type { Settings } from '../../core/settings.ts'
import { isWorkerDown } from '../../core/worker/down.ts'
import type { Scope } from '../../runtime/scope.ts'
import { resolvConf } from '../../topology/policy/dns-proxy.ts'
import type { Revision } from '../../topology/store/store.ts'
import { errorMessage } from '../../values/error.ts'
import { RecentContainers } from '../recent.ts'
import { type AddressWorker, ResolvedAddresses } from './addresses.ts'
import type { Lookups } from './lookups.ts'
import type { JudgeQueries } from './member-servers.ts'
import { DnsProxy } from './proxy.ts'
import { openRelaySocket, type RelayDependencies } from './relay-sockets.ts'
import { ConnectedPeers } from './reverse.ts'
import { UpstreamServers } from './servers.ts'
import { SiblingLookups } from './siblings.ts'
import { domainsOf, followResolvConf } from './upstream.ts'

/** The started proxy. */
export interface DnsFeature extends Feature {
  readonly lookups: Lookups
  readonly servers: Pick<UpstreamServers, 'shared' | 'hasForwarder'>
  /** The watchers of later features find it up to date. */
  readonly recent: RecentContainers
  /** Returns the search domains that the C library of an endpoint's container may append to names. */
  readonly searchOf: (endpoint: string) => readonly string[]
  readonly settled: () => Promise<void>
  /** Reports that an egress list has denied an address without a name. */
  readonly noteDenied: (endpoint: string) => void
}

/** Returns the file that passes the resolved addresses to the next agent. */
export function addressFileOf({ runDir }: Pick<Settings, 'runDir'>): string {
  return join(runDir, 'dns-addresses')
}

type DnsCore = Pick<
  Core,
  | 'settings'
  | 'timers'
  | 'hostId'
  | 'store'
  | 'links'
  | 'names'
  | 'forwarding'
  | 'containers'
  | 'engineDns'
>

/** Starts the proxy, and restores the addresses that the worker needs from its start. */
export function startDnsProxy(scope: Scope, core: DnsCore): DnsFeature {
  const { settings, timers, hostId, store, links, names, forwarding, containers } = core
  const servers = startServers(scope, core, (endpoint) => proxy.served(endpoint))
  const worker: AddressWorker = {
    open: (members) => forwarding.openResolved(members),
    close: (members) => forwarding.call('closeResolved', members),
    release: (members, idleMs) => forwarding.call('releaseResolved', members, idleMs),
    resolve: (endpoint, name, isIpv6) => servers.of(endpoint).addressesOf(name, isIpv6),
  }
  const addresses = new ResolvedAddresses(scope, addressFileOf(settings), worker, timers.dnsHold)
  forwarding.provideDns(() => ({ resolved: addresses.members(), servers: servers.own() }))
  const recent = new RecentContainers(store, addresses)
  const onNewLink = () => forwarding.handleNewLink()
  const awaitWorker = async (revision: Revision) => {
    await forwarding.settled(revision)
    // A client repeats an unanswered query to the next agent, whereas SERVFAIL would end its lookup.
    if (forwarding.isStopping) await new Promise(() => {})
  }
  const judgeQueries: JudgeQueries = (revision, port, queries) =>
    awaitWorker(revision).then(() => forwarding.call('acceptsQueries', port, queries))
  const peers = new ConnectedPeers(scope, (pairs) =>
    awaitWorker(store.revision).then(() => forwarding.call('areConnected', pairs)),
  )
  const searchOf = (endpoint: string) => [
    ...domainsOf(containers.records.ofEndpoint(endpoint)?.config?.dnsSearch ?? []),
    ...servers.search(),
  ]
  const proxy: DnsProxy = new DnsProxy(scope, {
    store,
    hostId,
    links,
    names,
    addresses,
    servers,
    judgeQueries,
    isConnected: (port, address) => peers.has({ port, address }),
    siblings: new SiblingLookups({ records: containers.records, searchOf }),
    onNewLink,
  })
  scope.watch({
    name: 'dns-clients',
    source: store,
    handle: ({ changes }) => {
      // The lookups of a deleted endpoint are copied before the proxy forgets them.
      recent.apply(changes)
      proxy.follow(changes)
    },
    resync: () => proxy.resync(),
  })
  return {
    lookups: proxy,
    servers,
    recent,
    searchOf,
    settled: () => proxy.settled(),
    noteDenied: (endpoint) => proxy.noteDenied(endpoint),
  }
}

function startServers(
  scope: Scope,
  core: DnsCore,
  served: RelayDependencies['served'],
): UpstreamServers {
  const { settings, hostId, store, links, names, forwarding, containers, engineDns } = core
  const relay: RelayDependencies = {
    store,
    links,
    served,
    gatewaysOf: (endpoint) =>
      containers.records.ofEndpoint(endpoint)?.networks.flatMap(({ gateways = [] }) => gateways) ??
      [],
  }
  return new UpstreamServers(scope, {
    store,
    hostId,
    names,
    engineDns,
    setting: settings.dnsServers ?? [],
    hostSettings: followResolvConf(resolvConf),
    file: join(settings.runDir, 'dns-servers'),
    socketsOf: (endpoint) => (server, transport) =>
      openRelaySocket(relay, endpoint, server, transport),
    onChange: (own) =>
      void forwarding.call('setDnsServers', own).catch((error: unknown) => {
        // The next worker receives them at its start.
        if (!isWorkerDown(error))
          scope.warn(`cannot set the containers' DNS servers: ${errorMessage(error)}`)
      }),
  })
}
