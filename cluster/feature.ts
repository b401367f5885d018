/** The cluster as a feature of the agent: its commands, and the reaction to a removal or a restore. */
import type { Core, Feature } from '../agent/core.ts'
import { clusterRoutes } from '../api/cluster.ts'
import { hostRoutes } from '../api/hosts.ts'
import type { Scope } from '../runtime/scope.ts'
import type { Cluster } from './cluster.ts'
import { hostCommands } from './hosts/commands.ts'
import { followHostState } from './hosts/host-state.ts'

/** Starts the feature. `cluster` has opened the store. */
export function startCluster(
  scope: Scope,
  { store, hostId, links, timers }: Pick<Core, 'store' | 'hostId' | 'links' | 'timers'>,
  cluster: Cluster,
): Feature {
  const { member } = cluster
  followHostState(scope, { store, hostId, links, member, waitMs: timers.writeBack })
  return {
    routes(app) {
      clusterRoutes(cluster)(app)
      hostRoutes(hostCommands(store, hostId, member))(app)
    },
  }
}
