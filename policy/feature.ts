/** Denied lookups, observe mode, stored lists and `midonet policy` as a feature of the agent. */
import { join } from 'node:path'
import type { Core, Feature } from '../agent/core.ts'
import { policyRoutes } from '../api/policy.ts'
import type { Routes } from '../api/routes.ts'
import { storedListRoutes } from '../api/stored-lists.ts'
import { composeNetworkOf } from '../driver/container/record.ts'
import { hostAddressesOf } from '../driver/model/policy/host-peers.ts'
import { withRecord } from '../driver/reconcile/inventory.ts'
import type { Scope } from '../runtime/scope.ts'
import { egressPeersOf } from '../topology/policy/in-force.ts'
import type { DnsFeature } from './dns/feature.ts'
import { policyHandlers } from './handlers.ts'
import { LookupMonitor } from './monitor.ts'
import { Observer } from './observe/observer.ts'
import { storedListHandlers } from './stored-lists.ts'
import { TrafficReader } from './traffic-reader.ts'

/** The started feature. */
export interface PolicyFeature extends Feature {
  readonly deniedLookups: LookupMonitor
  readonly traffic: TrafficReader
}

type PolicyDependencies = Pick<
  Core,
  | 'settings'
  | 'hostId'
  | 'store'
  | 'links'
  | 'names'
  | 'docker'
  | 'containers'
  | 'selector'
  | 'forwarding'
  | 'engineDns'
>

/** Starts the feature. */
export function startPolicy(
  scope: Scope,
  core: PolicyDependencies,
  { lookups, recent, searchOf }: Pick<DnsFeature, 'lookups' | 'recent' | 'searchOf'>,
): PolicyFeature {
  const { settings, hostId, store, links, names, docker, containers, selector, forwarding } = core
  const peersOf = (id: string) => {
    const endpoint = recent.endpoint(id)
    return endpoint === undefined ? [] : egressPeersOf(store, endpoint)
  }
  const deniedLookups = new LookupMonitor(scope, lookups.queries, { searchOf, peersOf })
  const traffic = new TrafficReader(forwarding)
  const hostAddresses = hostAddressesOf(links)
  const observer = new Observer(scope, {
    store,
    hostId,
    lookups,
    recent,
    selector,
    hostAddresses,
    async findProject(id) {
      await docker.refresh()
      const network = docker.networks.find((listed) => listed.id === id)
      return network && composeNetworkOf(network)
    },
    leaksQueries: () => core.engineDns.leaksQueries(),
    connections: forwarding.connections,
    serverNames: forwarding.serverNames,
    folder: join(settings.stateDir, 'observations'),
    readTraffic: async () => (await traffic.read()).completeMs,
  })
  const handlers = policyHandlers({
    reader: store,
    hostId,
    names,
    selector,
    lookups,
    hostAddresses,
    observer,
    containers: () =>
      (docker.containers ?? []).map((listed) => withRecord(containers.records, listed)),
    isOwnNetwork: (id) => docker.isOwnNetwork(id),
    async refreshNames() {
      await docker.refresh()
      await containers.inspections.update(docker.containers ?? [])
    },
  })
  const lists = storedListHandlers({
    store,
    hostId,
    names,
    defaultEgress: settings.defaultEgress,
    settled: (revision) => forwarding.settled(revision),
  })
  const routes: Routes = (app) => {
    policyRoutes(handlers)(app)
    storedListRoutes(lists)(app)
  }
  return { routes, deniedLookups, traffic }
}
