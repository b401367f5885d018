/**
 * The entry point of the Docker integration, started by `agent/run.ts`. It opens both plugin sockets and
 * starts the network driver, the IPAM driver and the reconciler.
 */
import { hostname } from 'node:os'
import { basename } from 'node:path'
import type { EarlySocket } from '../api/early-socket.ts'
import { listenOnSocket } from '../api/socket.ts'
import type { Links, OpenContainer } from '../datapath/link.ts'
import { escapeControls } from '../text/escape.ts'
import { type Names, replaceIds } from '../text/names.ts'
import type { DeletionGuard } from '../topology/deletion-guard.ts'
import type { Revision, Store } from '../topology/store/store.ts'
import { handleCni } from './cni/cni.ts'
import { type DriverContext, KeyedMutex, Recent } from './context.ts'
import type { Sandboxes } from './dns/server.ts'
import { type HostsFiles, NameSync } from './dns/sync.ts'
import { Containers } from './engine/containers.ts'
import type { DockerNetwork, DockerView } from './engine/docker.ts'
import { KnownEngine } from './engine/known-engine.ts'
import { collectNames } from './engine/names.ts'
import { HostPorts, type PortResolver } from './host-ports.ts'
import { patientCalls } from './patience.ts'
import { PendingDeletions } from './pending-deletion.ts'
import { ipamCalls, plainIpamCalls } from './plugin/ipam-driver.ts'
import { lenientNetworkCalls, networkCalls } from './plugin/network-driver.ts'
import { followPorts } from './plugin/ports.ts'
import { createPluginApp, type PluginCalls, type PluginLimits } from './plugin/server.ts'
import { endFinder } from './reconcile/cni.ts'
import type { ReadSandbox } from './reconcile/finding.ts'
import { HostPeers } from './reconcile/host-peers.ts'
import { Reconciler, type ReconcilerTimers } from './reconcile/reconciler.ts'
import { ServiceWatch } from './swarm/service-watch.ts'
import { allocateNetwork, lenientSwarmCalls, swarmCalls } from './swarm/swarm.ts'

/** The scope of the networks that a socket creates: a single host or a Swarm. */
export type Scope = 'local' | 'global'

/** The socket of the managed plugin. */
export interface ManagedSettings {
  readonly socketPath: string
  readonly scope: Scope
  /** The socket, if it is already open. */
  readonly waiting?: EarlySocket | undefined
}

/** The configuration and dependencies of the driver. */
export interface DriverSettings {
  /** The socket through which Docker discovers the driver. Its base name without `.sock` is the driver name. */
  readonly socketPath: string
  /** Set only when the agent runs as a managed plugin. */
  readonly managed?: ManagedSettings | undefined
  /** Early calls wait up to 5 s for the store. If it fails to open, Docker receives the error. */
  readonly store: Promise<Store>
  readonly links: Links
  readonly hostId: string | Promise<string>
  /** Resolves when the datapath and the gateway have applied a revision. Join and port publishing wait for it. */
  readonly settled: (revision: Revision) => Promise<void>
  readonly timed?: PluginCalls['timed']
  readonly starting?: PluginCalls['starting']
  /** Opens a container's network namespace. If undefined, CNI is disabled. */
  readonly openContainer?: OpenContainer | undefined
  /** Resolves the address and port through which this host reaches a published TCP port. */
  readonly resolvePublishedPort?: PortResolver | undefined
  /** The agent's guard against mass deletion. */
  readonly held?: DeletionGuard | undefined
  /** The file that stores the id of the Docker Engine that created this host's networks. */
  readonly engineFile?: string | undefined
  /** Access to the hosts files of local containers, which receive the names of remote containers. */
  readonly hostsFiles?: HostsFiles | undefined
  /** Access to the namespaces in which the DNS servers for those names run. */
  readonly sandboxes?: Sandboxes | undefined
  readonly readSandbox?: ReadSandbox | undefined
  /** Receives the names of Docker's networks and containers after each listing. */
  readonly onNames?: (names: Names) => void
  /** Replaces the log for warnings, in tests. */
  readonly warn?: (what: string) => void
  /** The Docker API client from `openDocker`. If undefined, nothing is reconciled with Docker. */
  readonly docker?: DockerView | undefined
  readonly limits?: PluginLimits
  /** Overrides of the default intervals in milliseconds, for tests. */
  readonly timers?: ReconcilerTimers & { readonly grace?: number }
}

/** A running driver. */
export interface Driver {
  /** Returns the names of all hosts' networks and containers. `networks` replaces Docker's last listing. */
  names(networks?: readonly DockerNetwork[]): Names
  /** Records a repair for `midonet status`. */
  report(repair: string): void
  /** Handles a CNI call. It is undefined if the driver cannot enter network namespaces. */
  readonly cni: ((body: unknown) => Promise<unknown>) | undefined
  readonly reconciler: Reconciler
  readonly containers: Containers
  readonly nameSync: NameSync
  readonly hostPeers: HostPeers
  readonly services: ServiceWatch | undefined
  /** Stops serving. Links and stored objects are unchanged, and the store stays open. */
  close(): Promise<void>
}

/**
 * Opens both sockets immediately and resolves when they are listening. The store may open later.
 * @throws SocketError code `IN_USE` if another agent is listening on a socket
 */
export async function startDriver(settings: DriverSettings): Promise<Driver> {
  let openStore: Store | undefined
  const names = (networks = reconciler.known): Names =>
    collectNames({ store: openStore, networks, containers: containers.names })
  const report = (what: string) => reconciler.report(replaceIds(what, names()))
  const { warn: print = (what) => console.error(`midonet: warning: ${what}`) } = settings
  const warn = (what: string) => print(escapeControls(replaceIds(what, names())))
  const ready = prepare(settings, { report, warn }).then(
    (context): DriverContext => ({
      ...context,
      prepareNames: (network) => nameSync.prepareNames(context, network),
      findNames: (network) => nameSync.joining.find(context, network),
      expectsLabel: () => containers.expectsLabel(context),
      isDockerStarting: () => docker !== undefined && reconciler.known === undefined,
    }),
  )
  // Each call reports the failure to Docker. This handler only prevents an unhandled rejection.
  ready.then(
    ({ store }) => {
      openStore = store
    },
    () => undefined,
  )
  const { links, openContainer, docker, hostsFiles: files, sandboxes, timed, timers } = settings
  const passMs = timers?.reconcile
  const driver = basename(settings.socketPath, '.sock')
  const engine = new KnownEngine(settings.engineFile)
  const onListing = () =>
    settings.onNames?.(collectNames({ networks: reconciler.known, containers: containers.names }))
  const nameSync = new NameSync({ ready, docker, driver, files, sandboxes, passMs })
  const reconciler = new Reconciler({
    ready,
    docker,
    hasEnd: openContainer && endFinder(openContainer),
    readSandbox: settings.readSandbox,
    driver,
    held: settings.held,
    engine,
    timers,
    onListing,
  })
  const containers = new Containers({
    ready,
    docker,
    passMs,
    onList(all) {
      nameSync.setContainers(all)
      onListing()
    },
  })
  const services = docker && new ServiceWatch(ready, docker, engine)
  const hostPeers = new HostPeers(ready)
  const cniSettings = openContainer && { ready, openContainer, names, dns: nameSync.attachments }
  const cni = cniSettings && ((body: unknown) => handleCni(cniSettings, body))
  const opened: { close(): Promise<void> }[] = []
  const close = async () => {
    await Promise.all(opened.map((server) => server.close()))
  }
  try {
    const { managed, starting } = settings
    if (managed !== undefined) {
      const managedApp = createPluginApp(
        { ...callsFor(managed.scope, links, ready), names, timed, starting },
        ready,
        settings.limits,
      )
      const { waiting } = managed
      waiting?.serve(managedApp, report)
      opened.push(waiting ?? (await listenOnSocket(managed.socketPath, managedApp, report)))
    }
    const pluginApp = createPluginApp(
      { ...callsFor('local', links, ready), names, timed, starting },
      ready,
      settings.limits,
    )
    opened.push(await listenOnSocket(settings.socketPath, pluginApp, report))
    const following = ready.then(followPorts, () => () => undefined)
    const watchers = [reconciler, containers, nameSync, hostPeers, services]
    for (const one of watchers) one?.start()
    return {
      names,
      reconciler,
      containers,
      nameSync,
      hostPeers,
      services,
      report,
      cni,
      async close() {
        for (const one of watchers) one?.stop()
        void following.then((stop) => stop())
        await close()
      },
    }
  } catch (error) {
    await close()
    throw error
  }
}

/** Returns the handlers for a socket, which depend on the scope that it reports to Docker. */
function callsFor(scope: Scope, links: Links, ready: Promise<DriverContext>): PluginCalls {
  const capabilities = { Scope: scope, ConnectivityScope: scope }
  const plain: PluginCalls['plain'] = {
    'Plugin.Activate': () => ({ Implements: ['NetworkDriver', 'IpamDriver'] }),
    'NetworkDriver.GetCapabilities': () => capabilities,
    ...plainIpamCalls,
  }
  const calls = patientCalls({ ...networkCalls, ...ipamCalls })
  const lenient = patientCalls(lenientNetworkCalls)
  if (scope === 'local') return { plain, calls, lenient }
  const allocate = (body: () => unknown) => allocateNetwork(links, ready, body())
  return {
    plain: { ...plain, 'NetworkDriver.AllocateNetwork': allocate },
    calls: { ...calls, ...patientCalls(swarmCalls) },
    lenient: { ...lenient, ...lenientSwarmCalls },
  }
}

async function prepare(
  settings: DriverSettings,
  logs: Pick<DriverContext, 'report' | 'warn'>,
): Promise<DriverContext> {
  const [store, host] = await Promise.all([settings.store, settings.hostId])
  await store.transact((draft) => {
    // Endpoints and bindings refer to the host object.
    if ((draft.get('host', host) ?? draft.get('removedHost', host)) === undefined)
      draft.put('host', { id: host, name: hostname() })
  })
  return {
    store,
    host,
    links: settings.links,
    settled: settings.settled,
    recent: new Recent(() => performance.now(), settings.timers?.grace),
    pending: new PendingDeletions(),
    locks: new KeyedMutex(),
    ports: new HostPorts(settings.resolvePublishedPort),
    ...logs,
  }
}
