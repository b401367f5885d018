/** Observe mode and `midonet policy suggest` as a feature of the agent. */

import { join } from 'node:path'
import { observationRoutes } from '../../api/policy.ts'
import type { Core, Feature } from '../../core/core.ts'
import { composeNetworkOf } from '../../driver/container/record.ts'
import { hostAddressesOf } from '../../driver/model/policy/host-peers.ts'
import type { DnsFeature } from '../../policy/dns/feature.ts'
import type { Scope } from '../../runtime/scope.ts'
import { portsBehindVips } from '../../topology/vip-port.ts'
import type { TrafficFeature } from '../feature.ts'
import type { FlowsFeature } from '../history/feature.ts'
import { listPlanner } from '../plan/suggested.ts'
import { coverageReader } from './coverage.ts'
import { type ObservationDependencies, observationHandlers } from './handlers.ts'
import { Observer } from './observer.ts'
import { settingsOf } from './settings.ts'

/** The started feature. */
export interface ObservationsFeature extends Feature {
  readonly cover: ReturnType<typeof coverageReader>
}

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
    | 'engineDns'
    | 'queries'
  >,
  { lookups, recent, searchOf }: Pick<DnsFeature, 'lookups' | 'recent' | 'searchOf'>,
  { traffic, stream }: TrafficFeature,
  flows: Pick<FlowsFeature, 'list'>,
): ObservationsFeature {
  const { settings, hostId, store, links, names, docker, containers, selector } = core
  // Late traffic must not make a removed network count as that of another driver.
  const isMidonet = (name: string) =>
    docker.networks.every(
      (listed) => listed.name !== name || recent.network(listed.id) !== undefined,
    )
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
    settingsOf(endpoint) {
      const container = containers.records.ofEndpoint(endpoint)
      const found = container && settingsOf(container, isMidonet)
      const vipPorts = (container?.networks ?? []).flatMap((one) =>
        portsBehindVips(core.store, one.endpoint ?? ''),
      )
      return found && { ...found, ...(vipPorts.length > 0 && { vipPorts }) }
    },
    searchOf,
    leaksQueries: () => core.engineDns.leaksQueries(),
    stream,
    folder: join(settings.stateDir, 'observations'),
    readTraffic: async (withinMs) => (await traffic.read(withinMs)) === 'all',
  })
  const dependencies: ObservationDependencies = {
    reader: store,
    hostId,
    names,
    selector,
    observer,
    queries: core.queries,
    async readPlanner(all) {
      const { flows: lines } = await flows.list({ dropped: true, all })
      return (observations) => listPlanner(core, observations, lines)
    },
    async refreshNames() {
      await docker.refresh()
      await containers.inspections.update(docker.containers ?? [])
    },
  }
  const cover = coverageReader(dependencies)
  return { routes: observationRoutes(observationHandlers(dependencies, cover)), cover }
}
