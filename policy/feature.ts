/** Stored lists and `midonet policy show` as a feature of the agent. */

import { policyRoutes } from '../api/policy.ts'
import type { Routes } from '../api/routes.ts'
import { storedListRoutes } from '../api/stored-lists.ts'
import type { Core, Feature } from '../core/core.ts'
import { hostAddressesOf } from '../driver/model/policy/host-peers.ts'
import { withRecord } from '../driver/reconcile/inventory.ts'
import type { Scope } from '../runtime/scope.ts'
import type { DnsFeature } from './dns/feature.ts'
import { listPolicies, type ShowDependencies } from './show.ts'
import { storedListHandlers } from './stored-lists.ts'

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
>

/** Starts the feature. */
export function startPolicy(
  _scope: Scope,
  core: PolicyDependencies,
  { lookups }: Pick<DnsFeature, 'lookups'>,
): Feature {
  const { settings, hostId, store, links, names, docker, containers, selector, forwarding } = core
  const sources: ShowDependencies = {
    reader: store,
    hostId,
    names,
    selector,
    lookups,
    hostAddresses: hostAddressesOf(links),
    containers: () =>
      (docker.containers ?? []).map((listed) => withRecord(containers.records, listed)),
    isOwnNetwork: (id) => docker.isOwnNetwork(id),
  }
  const show = async (name: string | undefined) => {
    await docker.refresh()
    await containers.inspections.update(docker.containers ?? [])
    return listPolicies(sources, name)
  }
  const lists = storedListHandlers({
    store,
    hostId,
    names,
    defaultEgress: settings.defaultEgress,
    settled: (revision) => forwarding.settled(revision),
  })
  const routes: Routes = (app) => {
    policyRoutes(show)(app)
    storedListRoutes(lists)(app)
  }
  return { routes }
}
