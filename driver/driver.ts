/** The driver of a started agent: the state of Docker's calls, and the background work that follows Docker. */

import { hostname } from 'node:os'
import { basename, join } from 'node:path'
import type { Links, MonitoredLinks, OpenContainer } from '../datapath/link.ts'
import { type Names, replaceIds } from '../names/names.ts'
import { KeyedMutex } from '../runtime/mutex.ts'
import type { Scope } from '../runtime/scope.ts'
import type { Source } from '../runtime/trigger.ts'
import type { DeletionGuard } from '../topology/deletion-guard.ts'
import type { DeadHosts } from '../topology/liveness.ts'
import type { Revision, Store } from '../topology/store/store.ts'
import { Membership } from './balance/membership.ts'
import { Readiness } from './balance/readiness.ts'
import { handleCni } from './cni/cni.ts'
import { type Containers, startContainers } from './container/containers.ts'
import type { Examined } from './container/examined.ts'
import type { SandboxLinks } from './container/sandbox-links.ts'
import { checkTask } from './container/task-check.ts'
import { type DriverState, RecentCalls } from './context.ts'
import { AttachmentNames } from './dns/attachments.ts'
import { EngineDns } from './dns/engine-dns.ts'
import { type HostsFiles, NameSync } from './dns/sync.ts'
import { Takeovers } from './dns/takeovers.ts'
import { answerUnrouted } from './dns/unrouted-proxy.ts'
import { type OpenRoutes, VipRoutes } from './dns/vip-routes.ts'
import type { DockerClient } from './engine/docker.ts'
import { KnownEngine } from './engine/known-engine.ts'
import { DockerMirror } from './engine/mirror.ts'
import { HostPorts } from './host-ports.ts'
import { followReleases, quarantineMs } from './model/endpoint/released.ts'
import { PendingDeletions } from './pending-deletion.ts'
import type { CallContext } from './plugin/call.ts'
import { followExposedPorts } from './plugin/port-info.ts'
import { followPorts } from './plugin/ports.ts'
import { portCapacityOf, readResources } from './port-proxy/capacity.ts'
import { readRelayProgram, relayFolderOf } from './port-proxy/handover.ts'
import { PortProxy, type PortResolver, type ProxiedClient } from './port-proxy/proxy.ts'
import { endFinder } from './reconcile/cni.ts'
import { followDeferredIpv6 } from './reconcile/deferred-ipv6.ts'
import type { ReadSandbox } from './reconcile/finding.ts'
import { followHostPeers, followSharedLists } from './reconcile/policies.ts'
import { Reconciler, type ReconcilerTimers } from './reconcile/reconciler.ts'
import { findRemovedSandboxes } from './reconcile/removed-sandboxes.ts'
import { followSubnets } from './reconcile/reserved-subnets.ts'
import { followStoredLists } from './reconcile/stored-lists.ts'
import type { Sandboxes } from './sandboxes.ts'
import { LocalTasks } from './swarm/local-tasks.ts'
import { ServiceWatch } from './swarm/service-watch.ts'
import type { VipPorts } from './vip-ports.ts'

/** The agent's access to containers. */
export interface ContainerAccess {
  /** Opens a container's network namespace, for CNI. */
  readonly openContainer: OpenContainer
  /** The hosts files of local containers, which receive the names of remote containers. */
  readonly hostsFiles: HostsFiles
  /** The namespaces in which the DNS servers for those names run. */
  readonly sandboxes: Sandboxes
  readonly readSandbox: ReadSandbox
  readonly openRoutes: OpenRoutes
  /** The interfaces that other drivers have given to containers. */
  readonly sandboxLinks: SandboxLinks
}

/** The dependencies of the driver. */
export interface DriverDependencies {
  readonly settings: {
    /** The socket through which Docker discovers the driver. Its base name without `.sock` is the driver name. */
    readonly pluginSocket: string
    readonly managedSocket?: string | undefined
    readonly stateDir: string
    readonly runDir: string
    readonly dockerSocket: string
    readonly defaultEgress?: readonly string[] | undefined
  }
  readonly store: Store
  readonly hostId: string
  readonly links: Links & Pick<MonitoredLinks, 'watch'>
  readonly liveness: DeadHosts
  readonly client: DockerClient
  readonly access: ContainerAccess
  readonly deletionGuard: DeletionGuard
  /** Resolves when the datapath and the gateway have applied a revision. Join and port publishing wait for it. */
  readonly settled: (revision: Revision) => Promise<void>
  /** Resolves the address and port through which this host reaches a published TCP port. */
  readonly resolvePublishedPort?: PortResolver | undefined
  readonly vipPorts: VipPorts
  /** The memory that the agent may use. It determines the capacity of the port proxy. */
  readonly memoryBytes: number
  /** Overrides of the default intervals in milliseconds, for tests. */
  readonly timers?: ReconcilerTimers & { readonly grace?: number }
}

/** A running driver. Its links and stored objects outlive it. */
export interface Driver {
  readonly context: CallContext
  readonly docker: DockerMirror
  readonly containers: Containers
  /** The names of all hosts' networks and containers. */
  readonly names: Names
  readonly reconciler: Reconciler
  readonly engineDns: EngineDns
  readonly proxiedClients: Source<ProxiedClient>
  /** Handles a CNI call. */
  cni(body: unknown): Promise<unknown>
}

/** Starts the background work. The sockets are separate (sockets.ts), because they open before the store. */
export async function startDriver(scope: Scope, dependencies: DriverDependencies): Promise<Driver> {
  const { settings, store, hostId: host, links, client, access, timers, liveness } = dependencies
  const { openContainer, sandboxes, readSandbox, hostsFiles: files } = access
  await ensureHost(store, host)
  const driver = basename(settings.pluginSocket, '.sock')
  const isManaged = settings.managedSocket !== undefined
  const passMs = timers?.reconcile
  const docker = new DockerMirror(scope, { client, store, host, driver, isManaged, passMs })
  const { names } = docker
  dependencies.vipPorts.docker = docker
  const { ports, proxiedClients } = startPorts(scope, dependencies, names)
  const state = createState(scope, dependencies, names, ports)
  const engine = new KnownEngine(scope, join(settings.stateDir, 'docker-engine'))
  const { stateDir, dockerSocket } = settings
  const sources = { state, docker, engine, stateDir, dockerSocket, root: files.root }
  const getDns = (): EngineDns => engineDns
  const containers = startContainers(scope, { ...access, ...sources, dns: getDns })
  const nameSync = new NameSync(scope, {
    state,
    docker,
    containers,
    files,
    sandboxes,
    liveness,
    linkEvents: links,
    passMs,
  })
  new Takeovers(scope, state, liveness)
  const dns = new AttachmentNames(scope, state, sandboxes, liveness)
  const engineDns = new EngineDns(scope, {
    store,
    host,
    docker,
    containers,
    dockerSocket,
    isManaged,
  })
  answerUnrouted(scope, { ...access, store, docker, containers, engineDns })
  const hasRemovedSandbox = findRemovedSandboxes(scope, state, docker, readSandbox)
  const reconciler = new Reconciler(scope, {
    state,
    docker,
    containers,
    linkEvents: links,
    driver,
    hasEnd: endFinder(openContainer),
    readSandbox,
    hasRemovedSandbox,
    deletionGuard: dependencies.deletionGuard,
    engine,
    timers,
  })
  startFollowers(scope, dependencies, { state, docker, containers, engine })
  const { identifier, examiner, records } = containers
  const context = {
    ...state,
    identifier,
    examiner,
    records,
    engineDns,
    nameSync,
    vipRoutes: new VipRoutes(scope, state, docker, access.openRoutes),
    hasRemovedSandbox,
    isDockerStarting: () => docker.mayBeStarting,
    checkTask: (task: Examined) => checkTask({ store, client }, task),
  }
  const cni = (body: unknown) => handleCni({ context, openContainer, names, dns }, body)
  return { context, docker, containers, names, reconciler, engineDns, proxiedClients, cni }
}

/** Starts the loops that no call of Docker uses. */
function startFollowers(
  scope: Scope,
  { links, access, timers }: DriverDependencies,
  parts: Pick<Driver, 'docker' | 'containers'> & { state: DriverState; engine: KnownEngine },
): void {
  const { state, docker, containers, engine } = parts
  const { store, host } = state
  new ServiceWatch(scope, { store, docker, engine })
  new LocalTasks(scope, { store, host, docker })
  new Membership(scope, { state, docker, containers, readSandbox: access.readSandbox })
  new Readiness(scope, { state, docker, records: containers.records })
  followHostPeers(scope, state, links)
  followSharedLists(scope, state)
  followStoredLists(scope, state, docker.names)
  followSubnets(scope, state, timers?.reconcile)
  followPorts(scope, state)
  followDeferredIpv6(scope, state, docker)
  followReleases(scope, state)
  followExposedPorts(scope, state)
}

/** How long the first start of a host waits for a store that is busy, for example with the starts of other hosts. */
const firstWriteMs = 60_000

/** Endpoints and bindings refer to the host object. */
async function ensureHost(store: Store, id: string): Promise<void> {
  const isMissing = (reader: Pick<Store, 'get'>) =>
    (reader.get('host', id) ?? reader.get('removedHost', id)) === undefined
  if (!isMissing(store)) return
  await store.transact(
    (draft) => {
      if (isMissing(draft)) draft.put('host', { id, name: hostname() })
    },
    { waitMs: firstWriteMs },
  )
}

function startPorts(scope: Scope, dependencies: DriverDependencies, names: Names) {
  const { store, hostId: host, settings, resolvePublishedPort = () => undefined } = dependencies
  const capacity = portCapacityOf(readResources(dependencies.memoryBytes))
  const proxy = new PortProxy(scope, {
    store,
    host,
    names,
    capacity,
    resolve: resolvePublishedPort,
    folder: relayFolderOf(settings.runDir),
    // Docker ends all processes of a managed plugin together.
    program: settings.managedSocket === undefined ? readRelayProgram() : undefined,
  })
  const ports = new HostPorts(capacity.reservations, (client) => proxy.accept(client))
  return { ports, proxiedClients: proxy.clients }
}

function createState(
  scope: Scope,
  { store, hostId: host, links, settled, timers, settings, vipPorts }: DriverDependencies,
  names: Names,
  ports: HostPorts,
): DriverState {
  return {
    store,
    host,
    defaultEgress: settings.defaultEgress,
    links,
    settled,
    recent: new RecentCalls(() => scope.clock.now(), timers?.grace),
    released: new RecentCalls(() => scope.clock.now(), quarantineMs),
    pending: new PendingDeletions(),
    locks: new KeyedMutex(),
    ports,
    vipPorts,
    exposedPorts: new Map(),
    report: (what) => scope.health.recordRepair(replaceIds(what, names)),
    warn: (what) => scope.warn(replaceIds(what, names)),
  }
}
