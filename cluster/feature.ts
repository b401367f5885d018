/** The cluster as a feature of the agent: its commands, its monitor, and the reaction to a removal or a restore. */

import { type ClusterSource, clusterRoutes } from '../api/cluster.ts'
import { ApiError } from '../api/error.ts'
import { hostRoutes } from '../api/hosts.ts'
import type { Core, Feature } from '../core/core.ts'
import { replaceKnownIds } from '../names/names.ts'
import type { Scope } from '../runtime/scope.ts'
import type { Cluster } from './cluster.ts'
import { refuse } from './error.ts'
import { hostCommands } from './hosts/commands.ts'
import { followHostState } from './hosts/host-state.ts'
import type { Member } from './member.ts'
import type { ClusterMonitor, ClusterSummary } from './monitor.ts'
import { whenStoreResponds } from './patience.ts'
import { followSwarmPort } from './tunnel-port.ts'

/** The parts of the agent that the feature uses. */
export type ClusterCore = Pick<
  Core,
  'store' | 'hostId' | 'links' | 'timers' | 'forwarding' | 'names' | 'docker' | 'queries'
>

/** Starts the feature. `cluster` has opened the store. */
export async function startCluster(
  scope: Scope,
  core: ClusterCore,
  cluster: Cluster,
): Promise<Feature<{ readonly cluster: ClusterSummary | undefined }>> {
  const { store, hostId, links, timers } = core
  const { member } = cluster
  followHostState(scope, { store, hostId, links, member, waitMs: timers.writeBack })
  followSwarmPort(scope, core)
  const { monitor, rollout } = member === undefined ? {} : await startMember(scope, core, member)
  const encrypt = async () =>
    (rollout && whenStoreResponds(store, () => rollout.begin())) ??
    refuse(
      'this host is not in a cluster that MidoNet manages; midonet cluster init creates an encrypted one. ' +
        'With your own etcd, use the setting MIDONET_ENCRYPT',
    )
  return {
    routes(app) {
      clusterRoutes(sourceOf(core, cluster, monitor), encrypt)(app)
      hostRoutes(hostCommands(store, hostId, member))(app)
    },
    status: () => ({ cluster: monitor?.summary }),
  }
}

/** A single host does not load these parts. */
async function startMember(scope: Scope, core: ClusterCore, member: Member) {
  const { ClusterMonitor } = await import('./monitor.js')
  const { Rollout } = await import('./encryption/rollout.js')
  return {
    monitor: new ClusterMonitor(scope, member, core),
    rollout: new Rollout(scope, member, core.store),
  }
}

function sourceOf(
  { docker, names }: ClusterCore,
  cluster: Cluster,
  monitor: ClusterMonitor | undefined,
): ClusterSource {
  return {
    async status({ check }) {
      const [status] = await Promise.all([cluster.status(), check && monitor?.probeTunnels()])
      if (monitor === undefined || status.cluster === undefined) return status
      return { ...status, cluster: await monitor.complete(status.cluster) }
    },
    async operate(request, report) {
      try {
        return await cluster.operate(request, report)
      } catch (error) {
        if (!(error instanceof ApiError) || monitor !== undefined) throw error
        // The store of a single host lacks Docker's names, so its conflicts with a cluster contain ids.
        await docker.refresh()
        throw new ApiError(error.code, replaceKnownIds(error.message, names), { cause: error })
      }
    },
  }
}
