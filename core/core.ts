/** The components that every agent runs, and the features that build on them. */

import type { DrainBefore, FeatureRoutes } from '../api/transactions.ts'
import type { MonitoredLinks } from '../datapath/link.ts'
import type { Containers } from '../driver/container/containers.ts'
import type { EngineDns } from '../driver/dns/engine-dns.ts'
import type { DockerMirror } from '../driver/engine/mirror.ts'
import type { TimedCall } from '../driver/plugin/server.ts'
import type { ProxiedClient } from '../driver/port-proxy/proxy.ts'
import type { Reconciler } from '../driver/reconcile/reconciler.ts'
import type { Sandboxes } from '../driver/sandboxes.ts'
import type { Gateway } from '../gateway/gateway.ts'
import type { Names } from '../names/names.ts'
import type { Source } from '../runtime/trigger.ts'
import type { DeletionGuard } from '../topology/deletion-guard.ts'
import type { HostQueries } from '../topology/host-queries.ts'
import type { Liveness } from '../topology/liveness.ts'
import type { Store } from '../topology/store/store.ts'
import type { Settings } from './settings.ts'
import type { Timers } from './timers.ts'
import type { WorkerSupervisor } from './worker/supervisor.ts'

/** The core of a started agent. A feature declares the part that it needs with `Pick`. */
export interface Core {
  readonly settings: Settings
  readonly timers: Timers
  readonly hostId: string
  readonly store: Store
  readonly liveness: Liveness
  readonly queries: HostQueries
  readonly links: MonitoredLinks
  readonly sandboxes: Sandboxes
  readonly deletionGuard: DeletionGuard
  readonly docker: DockerMirror
  readonly containers: Omit<Containers, 'identifier' | 'selector'>
  /** The resolver of the names that users type. */
  readonly selector: Containers['selector']
  readonly engineDns: Pick<EngineDns, 'given' | 'daemon' | 'leaksQueries'>
  /** The names of all hosts' networks and containers. The table shows later changes. */
  readonly names: Names
  readonly driverCalls: Source<TimedCall>
  readonly proxiedClients: Source<ProxiedClient>
  readonly reconciler: Pick<Reconciler, 'passes'>
  readonly gateway: Gateway
  /** The worker starts after all features, so that they can first restore the state on which its flows depend. */
  readonly forwarding: WorkerSupervisor
}

/**
 * The contribution of a started feature to the agent. A feature is a function `start(scope, core, ...dependencies)`
 * that registers its loops, problems and resources with the scope, and returns this.
 */
export interface Feature<Section extends object = object> {
  readonly routes?: FeatureRoutes
  /** Returns the feature's keys of the status document. */
  readonly status?: () => Section
  /** Resolves when the feature has applied the store's changes so far. Docker's calls wait for it. */
  readonly settled?: () => Promise<void>
  /** Delays a change through the API until the feature has moved its traffic away. */
  readonly drainBefore?: DrainBefore
}
