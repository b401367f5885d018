/** Stored lists and `midonet policy show` as a feature of the agent. */

import { amendmentRoutes } from '../api/amendment.ts'
import { ApiError } from '../api/error.ts'
import { policyRoutes, releaseRoutes } from '../api/policy.ts'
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
  const sources: Omit<ShowDependencies, 'exposures'> = {
    reader: store,
    hostId,
    names,
    selector,
    lookups,
    hostAddresses: hostAddressesOf(links),
    containers: () =>
      (docker.containers ?? []).map((listed) => withRecord(containers.records, listed)),
    isOwnNetwork: (id) => docker.isOwnNetwork(id),
    closuresOf: (id) => containers.closures.problemsOf(id),
    unlabelledOf: (endpoint) => {
      const record = containers.records.ofEndpoint(endpoint)
      return record && containers.amendments.unlabelledOf(record)
    },
  }
  const show = async (name: string | undefined) => {
    await docker.refresh()
    await containers.inspections.update(docker.containers ?? [])
    const records = (docker.containers ?? []).flatMap(({ id }) => containers.records.get(id) ?? [])
    const examined = await Promise.all(
      records.map((record) => containers.examiner.examine(record, true)),
    )
    const exposures = new Map(examined.map(({ container, exposure }) => [container.id, exposure]))
    return listPolicies({ ...sources, exposures }, name)
  }
  const release = async (project: string, service: string | undefined) => {
    const released = await containers.release(project, service)
    if (released.length > 0) return released
    const subject = service === undefined ? 'no service' : `no service ${service}`
    throw new ApiError('NOT_FOUND', `${subject} of project ${project} has had a list on this host`)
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
    releaseRoutes(release)(app)
    amendmentRoutes((request) => containers.amendments.amend(request))(app)
    storedListRoutes(lists)(app)
  }
  return { routes }
}
