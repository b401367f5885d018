/**
 * The start of an agent, in two phases. The first opens the sockets, because Docker waits only seconds for a plugin.
 * Their handlers wait for the second, which opens the store, builds the core and starts the features.
 *
 * The scope undoes this. Its drain steps are those of the features, then the closing of the sockets, and then the end
 * of the forwarding worker. The store is opened before all its users, and therefore closes after them.
 */

import { mkdirSync } from 'node:fs'
import { createApi, createFrontApi } from '../api/api.ts'
import { driverRoutes } from '../api/driver.ts'
import type { EarlySocket } from '../api/early-socket.ts'
import { keepSocket } from '../api/kept-socket.ts'
import type { Routes } from '../api/routes.ts'
import { listenOnSocket } from '../api/socket.ts'
import { listenOnTls } from '../api/tls.ts'
import { restoreRunningHost } from '../backup/backup.ts'
import { Cluster } from '../cluster/cluster.ts'
import { chooseEncryption } from '../cluster/encryption/default.ts'
import type { Core } from '../core/core.ts'
import { announceBalancing } from '../core/host/balancing.ts'
import { capacityOf, usableMemory } from '../core/host/capacity.ts'
import { followHost } from '../core/host/host.ts'
import { installHostCommand } from '../core/host/host-command.ts'
import { loadHostId } from '../core/host/host-id.ts'
import { rejectOlderAgents } from '../core/host/older-agents.ts'
import type { Stopper } from '../core/restart.ts'
import type { Settings } from '../core/settings.ts'
import type { Timers } from '../core/timers.ts'
import { WorkerSupervisor } from '../core/worker/supervisor.ts'
import { startingStatus } from '../diagnostics/status/collect.ts'
import type { StatusSections } from '../diagnostics/status/status.ts'
import { holdEndpoints } from '../driver/container/decide.ts'
import { type Driver, startDriver } from '../driver/driver.ts'
import type { StartedDriver, TimedCall } from '../driver/plugin/server.ts'
import { openPluginSockets } from '../driver/sockets.ts'
import { VipPorts } from '../driver/vip-ports.ts'
import { startGateway } from '../gateway/gateway.ts'
import { migrateStateDirectory } from '../migrations/state-directory.ts'
import { Emitter } from '../runtime/emitter.ts'
import { Scope } from '../runtime/scope.ts'
import type { Source } from '../runtime/trigger.ts'
import { DeletionGuard } from '../topology/deletion-guard.ts'
import { HostQueries } from '../topology/host-queries.ts'
import { Liveness } from '../topology/liveness.ts'
import type { Revision } from '../topology/store/store.ts'
import { errorMessage, reportedElsewhere } from '../values/error.ts'
import { FeatureList } from './feature-list.ts'
import { startFeatures } from './features.ts'
import { releaseMemory } from './memory.ts'
import { apiSocketOf, stateFileOf } from './paths.ts'
import type { Platform } from './platform.ts'

/** The dependencies of an agent. */
export interface AgentDependencies {
  /** The settings as the operator gave them, and with those of the host's cluster. */
  readonly given: Settings
  readonly settings: Settings
  readonly timers: Timers
  readonly platform: Platform
  readonly earlySocket?: EarlySocket | undefined
  /** Emits when the API must read its certificate and tokens again. */
  readonly reloads: Source<void>
  /** Called when the sockets have shown that no other agent is running. */
  readonly onListening: () => void
  readonly restart: (handover: Parameters<Stopper['restart']>[0]) => void
}

interface Started {
  readonly driver: StartedDriver
  readonly api: ReturnType<typeof createApi>
}

/** Starts an agent. If this fails, closing the scope releases everything that was opened. */
export async function startAgent(scope: Scope, dependencies: AgentDependencies): Promise<void> {
  const { settings } = dependencies
  mkdirSync(settings.runDir, { recursive: true, mode: 0o755 })
  const sockets = new Scope(scope)
  // The handlers of the sockets wait for the promise of the whole start.
  const started: Promise<Started> = Promise.resolve()
    .then(() => openSockets(sockets, dependencies, started))
    .then(() => {
      dependencies.onListening()
      return startSecondPhase(scope, dependencies, sockets)
    })
  await started
}

async function openSockets(
  scope: Scope,
  dependencies: AgentDependencies,
  started: Promise<Started>,
): Promise<void> {
  const { settings, platform, earlySocket, reloads } = dependencies
  const driver = started.then((parts) => parts.driver)
  // Each call returns the failure of a start to Docker, but there may be no call.
  driver.catch(reportedElsewhere)
  const api = createFrontApi(
    started.then((parts) => parts.api),
    () => startingStatus(settings),
  )
  await openPluginSockets(scope, { settings, earlySocket, links: platform.links, started: driver })
  keepSocket(scope, 'api-socket', await listenOnSocket(apiSocketOf(settings), api))
  const {
    apiListen: listen,
    apiCertificate: certificate,
    apiKey: key,
    apiTokens: tokens,
  } = settings
  if (listen === undefined) return
  const tls = scope.own(await listenOnTls({ listen, certificate, key, tokens }, api))
  const reload = () => {
    try {
      tls.reload()
    } catch (error) {
      console.error(
        `midonet: cannot reload the API's certificate and tokens: ${errorMessage(error)}`,
      )
    }
  }
  scope.onClose(reloads.watch(reload))
}

async function startSecondPhase(
  scope: Scope,
  dependencies: AgentDependencies,
  sockets: Scope,
): Promise<Started> {
  const { given, timers, platform, restart } = dependencies
  const { links, client, access } = platform
  const hostId = loadHostId(given.stateDir)
  if (given.managedSocket !== undefined) installHostCommand(given.stateDir)
  const deletionGuard = new DeletionGuard()
  scope.addProblems('the deletion guard', () => deletionGuard.problems)
  const cluster = new Cluster(scope, { settings: given, timers, links, client, hostId, restart })
  const { settings, store, isEncryptedOnly } = await registerHost(scope, cluster, {
    hostId,
    links,
    deletionGuard,
  })
  const liveness = new Liveness(scope, store, hostId, platform.probeKernel)
  const shared = { settings, timers, hostId, store, liveness, links, deletionGuard }
  const { gateway, vipPorts } = openGateway(scope, shared, platform, () => forwarding.isForwarding)
  const forwarding = superviseWorker(scope, dependencies, shared, isEncryptedOnly)
  announceBalancing(scope, store, hostId, () => forwarding.balances)
  const features = new FeatureList<StatusSections>(scope)
  const settled = async (revision: Revision) => {
    await Promise.all([gateway.settled(revision), features.settled()])
    // Later revisions may contain the NAT rules of the gateway's uplinks, and the port of the DNS proxy.
    await forwarding.settled(Math.max(revision, store.revision))
  }
  const driver = await startDriver(scope, {
    ...shared,
    client,
    access,
    settled,
    vipPorts,
    memoryBytes: usableMemory(),
    resolvePublishedPort: (address, port) => gateway.proxyTarget(address, port),
  })
  const { context, cni: _, ...driverParts } = driver
  const { names, containers } = driver
  const driverCalls = new Emitter<TimedCall>()
  const core: Core = {
    ...shared,
    ...driverParts,
    queries: new HostQueries(scope, store, hostId),
    selector: containers.selector,
    sandboxes: access.sandboxes,
    driverCalls,
    gateway,
    forwarding,
  }
  await startFeatures(features, core, cluster)
  scope.onDrain(() => sockets.close())
  forwarding.start()
  releaseMemory(scope, forwarding)
  const routes = [routesOf(core, driver, settled), ...features.routes]
  const timed = (call: TimedCall) => driverCalls.emit(call)
  return {
    driver: { context, names, starting: forwarding.started(), timed },
    api: createApi({ store, names, settled, drainBefore: features.drainBefore, vipPorts, routes }),
  }
}

/** The ports of VIPs precede the gateway, whose first pass would otherwise withdraw them. */
function openGateway(
  scope: Scope,
  core: Pick<Core, 'settings' | 'timers' | 'hostId' | 'store' | 'links' | 'deletionGuard'>,
  { firewall }: Platform,
  isForwarding: () => boolean,
) {
  const { settings, timers, ...host } = core
  const vipPorts = new VipPorts(scope, { ...host, stateDir: settings.stateDir })
  const checkMs = timers.gatewayCheck
  const gateway = startGateway(scope, { ...host, vipPorts, isForwarding, checkMs, ...firewall })
  return { gateway, vipPorts }
}

/** Opens the store, and enters this host into it. Returns the settings with which the agent runs. */
async function registerHost(
  scope: Scope,
  cluster: Cluster,
  { hostId, links, deletionGuard }: Pick<Core, 'hostId' | 'links' | 'deletionGuard'>,
) {
  const configured = await cluster.start(deletionGuard)
  const store = await cluster.openStore(configured, deletionGuard)
  const host = { store, hostId, isManaged: cluster.member !== undefined }
  await rejectOlderAgents(scope, host)
  await migrateStateDirectory(configured.stateDir, (ids) => holdEndpoints(store, ids))
  const { encrypt, isEncryptedOnly } = chooseEncryption(scope, { ...host, settings: configured })
  const settings = { ...configured, encrypt }
  const underlay = isEncryptedOnly ? undefined : settings.underlay
  await followHost(scope, { store, hostId, links, underlay, nat: cluster.member?.membership })
  return { settings, store, isEncryptedOnly }
}

function superviseWorker(
  scope: Scope,
  { settings, timers, platform }: AgentDependencies,
  { store, hostId, liveness }: Pick<Core, 'store' | 'hostId' | 'liveness'>,
  isEncryptedOnly: boolean,
): WorkerSupervisor {
  const { connectionLimit, datapath, stateDir } = settings
  const capacity = capacityOf()
  const share = (connectionLimit ?? 0) >> 2
  const {
    flowLimit = capacity.flowLimit,
    portConnectionLimit = Math.max(share, capacity.portConnectionLimit),
  } = settings
  return new WorkerSupervisor(scope, {
    store,
    liveness,
    startThread: platform.startThread,
    settings: {
      flowLimit,
      sizes: {
        flows: flowLimit,
        floodNodes: capacity.floodNodes,
        connections: connectionLimit ?? capacity.connectionLimit,
        hasSoftLimits: settings.portConnectionLimit === undefined,
        keepsConnections: connectionLimit === undefined,
      },
      portConnectionLimit,
      hostId,
      datapath,
      timers,
      stateDir,
      stateFile: stateFileOf(settings),
      isEncryptedOnly,
    },
  })
}

function routesOf(
  core: Core,
  driver: Driver,
  settled: (revision: Revision) => Promise<void>,
): Routes {
  return driverRoutes({
    store: core.store,
    settled,
    cni: driver.cni,
    restore: (text) => restoreRunningHost(core, text),
    confirm(source) {
      driver.reconciler.soon()
      return core.deletionGuard.confirm(source)
    },
  })
}
