/** Observe mode and `midonet policy suggest` as a feature of the agent. */
import { join } from 'node:path'
import type { Core, Feature } from '../../agent/core.ts'
import { observationRoutes } from '../../api/policy.ts'
import { composeNetworkOf } from '../../driver/container/record.ts'
import { hostAddressesOf } from '../../driver/model/policy/host-peers.ts'
import type { DnsFeature } from '../../policy/dns/feature.ts'
import type { Scope } from '../../runtime/scope.ts'
import type { TrafficFeature } from '../feature.ts'
import { observationHandlers } from './handlers.ts'
import { Observer } from './observer.ts'

/** Starts the feature. */
export function startObservations(
  scope: Scope,
  core: Pick<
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
  >,
  { lookups, recent }: Pick<DnsFeature, 'lookups' | 'recent'>,
  { traffic }: TrafficFeature,
): Feature {
  const { settings, hostId, store, links, names, docker, containers, selector, forwarding } = core
  const observer = new Observer(scope, {
    store,
    hostId,
    lookups,
    recent,
    selector,
    hostAddresses: hostAddressesOf(links),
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
  const handlers = observationHandlers({
    reader: store,
    hostId,
    names,
    selector,
    observer,
    async refreshNames() {
      await docker.refresh()
      await containers.inspections.update(docker.containers ?? [])
    },
  })
  return { routes: observationRoutes(handlers) }
}
