/** The agent, which starts and connects the driver, the API, the store, the gateway and the forwarding worker. */

import { mkdirSync, rmSync } from 'node:fs'
import { connect } from 'node:net'
import { join } from 'node:path'
import createDebug from 'debug'
import type { EarlySocket } from '../api/early-socket.ts'
import { Cluster, stopEtcd } from '../cluster/cluster.ts'
import { removeDevice } from '../cluster/encryption/device.ts'
import { Encryption } from '../cluster/encryption/encryption.ts'
import { hostCommands } from '../cluster/hosts/commands.ts'
import { Membership } from '../cluster/hosts/membership.ts'
import { HostWriteBack } from '../cluster/hosts/write-back.ts'
import { withCluster } from '../cluster/settings.ts'
import type { MonitoredLinks } from '../datapath/link.ts'
import { openConnections } from '../datapath/linux/conntrack.ts'
import { openContainer } from '../datapath/linux/container-link.ts'
import { holdFile } from '../datapath/linux/file-lease.ts'
import { restoreAll } from '../datapath/linux/interface-restore.ts'
import { removeFastPathFilters } from '../datapath/linux/legacy-filters.ts'
import { monitorLinks } from '../datapath/linux/link-monitor.ts'
import { inNamespace } from '../datapath/linux/namespace.ts'
import { openLinks } from '../datapath/linux/rtnetlink.ts'
import { Console } from '../diagnostics/console/console.ts'
import { EventHistory } from '../diagnostics/events/history.ts'
import { EventRecorder } from '../diagnostics/events/recorder.ts'
import { FlowLog } from '../diagnostics/flows/log.ts'
import { TrafficRecord } from '../diagnostics/flows/record.ts'
import {
  diagnosticHandlers,
  type Forwarded,
  readTraffic,
  tracePartsOf,
} from '../diagnostics/handlers.ts'
import {
  collectStatus,
  findProblems,
  listDockerNetworks,
  type Parts,
  repairsOf,
} from '../diagnostics/status/collect.ts'
import { describeReady, EventLog } from '../diagnostics/status/event-log.ts'
import { fastPathRemoved } from '../diagnostics/status/fast-path.ts'
import { Metrics } from '../diagnostics/status/metrics.ts'
import { quickWorld, type TraceWorld } from '../diagnostics/trace/world.ts'
import { startDockerProxy } from '../driver/api-proxy/proxy.ts'
import { checkProxySocket } from '../driver/api-proxy/socket-path.ts'
import type { Sandboxes } from '../driver/dns/server.ts'
import { type DriverSettings, startDriver } from '../driver/driver.ts'
import { openDocker } from '../driver/engine/docker.ts'
import { collectNames } from '../driver/engine/names.ts'
import { hostAddressesOf } from '../driver/model/policy/host-peers.ts'
import { OpenStack } from '../driver/openstack/openstack.ts'
import { sandboxReader } from '../driver/reconcile/sandbox-reader.ts'
import { restoreRunningHost } from '../driver/recovery/backup.ts'
import { drainBefore } from '../gateway/bgp/drain.ts'
import { bgpFolder, startSpeakers } from '../gateway/bgp/feature.ts'
import { removeSpeakers, type Speakers } from '../gateway/bgp/speakers.ts'
import { type Gateway, removeAll, startGateway } from '../gateway/gateway.ts'
import { runCommand } from '../gateway/host/exec.ts'
import { isContainerLink } from '../gateway/host/interface.ts'
import { VtepControllers } from '../gateway/vtep/controllers.ts'
import { Addresses, type AddressWorker } from '../policy/dns/addresses.ts'
import { DnsProxy, type DnsProxyHost } from '../policy/dns/proxy.ts'
import { LookupMonitor } from '../policy/monitor.ts'
import { Observer } from '../policy/observe/observer.ts'
import { Recent } from '../policy/recent.ts'
import { errorMessage } from '../text/error.ts'
import { DeletionGuard } from '../topology/deletion-guard.ts'
import { StoreError } from '../topology/error.ts'
import type { Revision, Store } from '../topology/store/store.ts'
import { startApi } from './api.ts'
import { followHost, openHostStore, registerHost, thisHost } from './host/host.ts'
import { installHostCommand } from './host/host-command.ts'
import { knownHostId, loadHostId } from './host/host-id.ts'
import { isNamespaceMarked, markName, markNamespace } from './host/namespace-mark.ts'
import { removePidFile, runningAgent, writePidFile } from './host/pid-file.ts'
import { createStopper, type Stopper } from './restart.ts'
import { doubtfulVariables, readSettings, type Settings } from './settings.ts'
import { readTimers, type Timers } from './timers.ts'
import { version } from './version.ts'
import { type WorkerListener, WorkerSupervisor } from './worker/supervisor.ts'
import { removeTunnels } from './worker/tunnel.ts'

const log = createDebug('midonet:main')

/** The requested operation conflicts with the state of the agent. */
export class AgentError extends Error {
  override readonly name = 'AgentError'
  readonly code: 'STARTING' | 'RUNNING'

  constructor(code: AgentError['code'], message: string) {
    super(message)
    this.code = code
  }
}

/** Runs the agent until SIGTERM or SIGINT. `waiting` is the managed plugin's socket, which is already open. */
export async function runAgent(earlySocket?: EarlySocket): Promise<void> {
  const given = readSettings(process.env)
  const settings = withCluster(given)
  checkProxySocket(settings)
  const timers = readTimers(process.env)
  for (const one of doubtfulVariables(process.env)) console.error(`midonet: ${one}`)
  mkdirSync(settings.runDir, { recursive: true, mode: 0o755 })
  const links = monitorLinks()
  const docker = openDocker(settings.dockerSocket, {
    managed: settings.managedSocket !== undefined,
  })
  const held = new DeletionGuard()
  const flowLog = settings.flowLog === undefined ? undefined : new FlowLog(settings.flowLog)
  const access = containerAccessOf(settings)
  let world: TraceWorld | undefined
  let monitor: LookupMonitor | undefined
  let observer: Observer | undefined
  const traffic = new TrafficRecord({
    stateDir: settings.stateDir,
    world: () => world,
    names: () => parts.driver?.names() ?? new Map(),
    namesSettled: () => parts.driver?.containers.namesSettled(),
    recent: () => monitor?.recent,
    onDenied: (flow, packets) => flowLog?.add(flow, packets),
  })
  const metrics = new Metrics(() => parts)
  let pages: Console | undefined
  const forwarded: Forwarded = (connections) => {
    observer?.addConnections(connections)
    return traffic.addConnections(connections)
  }
  const cluster = new Cluster({
    settings: given,
    timers,
    links,
    hostId: loadHostId(settings.stateDir),
    restart: (handover) => void stopping.then((stopper) => stopper.restart(handover)),
  })
  let setStopper = (_: Stopper) => {}
  const stopping = new Promise<Stopper>((resolve) => {
    setStopper = resolve
  })
  const opening = openParts(
    settings,
    timers,
    { links, held, cluster },
    {
      denied(denials) {
        traffic.addDenials(denials)
        metrics.countDenied(denials)
      },
      forwarded: (connections) => void forwarded(connections),
      timed: (seconds) => metrics.timeUpcalls(seconds),
    },
  )
  const policy = opening.then((opened) => {
    const { store: reader, hostId, lookups, recent } = opened
    world = quickWorld(tracePartsOf(opened, access.sandboxes))
    monitor = new LookupMonitor(recent, lookups, (denied) => {
      traffic.addLookups(denied)
      metrics.countLookups(denied)
    })
    const hostAddresses = hostAddressesOf(links)
    observer = new Observer({
      store: reader,
      hostId,
      lookups,
      recent,
      hostAddresses,
      folder: join(settings.stateDir, 'observations'),
      readTraffic: async () => (await readTraffic(opened.forwarding, forwarded)).completeMs,
    })
    return { reader, hostId, lookups, hostAddresses, observer }
  })
  // Each consumer handles the failure. This handler only prevents an unhandled rejection before that.
  policy.catch(() => {})
  let parts: Parts = { settings, docker, held, links, cluster }
  const recorder = new EventRecorder(new EventHistory(join(settings.stateDir, 'events')), {
    known: () => parts.driver?.names() ?? new Map(),
    query: async () => collectNames({ networks: await listDockerNetworks(parts) }),
  })
  const recordAgent = (action: string) =>
    recorder.record({ type: 'agent', action, name: '', attributes: { version } })
  const store = opening.then((opened) => {
    recordAgent('start')
    recorder.follow(opened.store, opened.hostId)
    return opened.store
  })
  const settled = async (revision: Revision) => {
    const { store, forwarding, gateway, lookups } = await opening
    await Promise.all([gateway.settled(revision), lookups.settled()])
    // Later revisions may contain the NAT rules of the gateway's uplinks, and the port of the DNS proxy.
    await forwarding.settled(Math.max(revision, store.revision))
  }

  // The sockets are opened first, because Docker only waits a few seconds for a plugin.
  const driver = await startDriver({
    socketPath: settings.pluginSocket,
    managed: managedOf(settings, earlySocket),
    store,
    hostId: opening.then(({ hostId }) => hostId),
    links,
    held,
    docker,
    timers,
    engineFile: join(settings.stateDir, 'docker-engine'),
    openContainer,
    ...access,
    resolvePublishedPort: async (address, port) =>
      (await opening).gateway.proxyTarget(address, port),
    settled,
    starting: opening.then(
      ({ forwarding }) => forwarding.started(),
      () => undefined,
    ),
    timed: (call, outcome, seconds) => metrics.timeCall(call, outcome, seconds),
    onNames: (names) => recorder.learn(names),
  })
  links.watch((events) => void driver.reconciler.followLinks(events))
  links.watch((events) => driver.hostPeers.followLinks(events))
  const dockerNetworks = () => listDockerNetworks(parts)
  const diagnostics = diagnosticHandlers({
    opened: opening,
    driver,
    docker,
    sandboxes: access.sandboxes,
    traffic,
    forwarded,
    policy: () => policy,
    flushLookups: () => monitor?.flush(),
    dockerNetworks,
  })
  // The proxy precedes the API, so that it is listening when the status is ready.
  const proxy = await startDockerProxy(settings, { store, docker, report: driver.report }).catch(
    async (error: unknown) => {
      await driver.close()
      throw error
    },
  )
  const api = await startApi({
    socketPath: join(settings.runDir, 'agent.sock'),
    tls: apiTlsOf(settings),
    driver,
    held,
    store,
    settled,
    status: (options) => collectStatus(parts, options),
    drainBefore: async (change, commit) => {
      const { store, hostId: host } = await opening
      return drainBefore({ store, host }, change, commit)
    },
    neutron: async (call, body) => (await opening).openStack.handle(call, body),
    restore: async (text) => restoreRunningHost({ ...(await opening), settings, links }, text),
    cluster: () => store.then(() => cluster),
    hosts: hostCommands(opening, () => cluster.storeUrl !== undefined),
    rotateKey: async () => (await opening).encryption.rotateKey(),
    console: () => pages,
    metrics: () => metrics.text(),
    events: ({ since, ...filter }) => recorder.list({ ...filter, sinceMs: since }),
    ...diagnostics,
  }).catch(async (error: unknown) => {
    await Promise.all([driver.close(), proxy?.close()])
    throw error
  })
  process.on('SIGHUP', () => {
    try {
      api.reload()
    } catch (error) {
      console.error(
        `midonet: cannot reload the API's certificate and tokens: ${errorMessage(error)}`,
      )
    }
  })
  writePidFile(settings.runDir)
  markNamespace()
  const events = new EventLog({
    problems: () => findProblems(parts),
    repairs: () => repairsOf(parts),
    record: (occurrence) => recorder.record(occurrence),
    checkMs: timers.eventLog,
  })
  const stopper = createStopper(async () => {
    events.close()
    // A gateway hands its traffic over while everything else still works.
    const { speakers } = parts
    await speakers?.close()
    await cluster.close()
    pages?.close()
    parts.openStack?.close()
    await Promise.all([driver.close(), api.close(), proxy?.close()])
    const opened = await opening.catch(() => undefined)
    if (opened !== undefined) recordAgent('stop')
    recorder.close()
    opened?.stopFollowing()
    opened?.membership.close()
    opened?.encryption.close()
    await opened?.vteps.close()
    if (speakers === undefined) await opened?.speakers.close()
    await opened?.gateway.close()
    await observer?.finish()
    await opened?.forwarding.close()
    observer?.close()
    monitor?.close()
    opened?.lookups.close()
    traffic.close()
    await opened?.store.close()
    removePidFile(settings.runDir)
  })
  try {
    const all = { ...parts, ...(await opening), driver }
    parts = all
    pages = new Console(all, diagnostics.flows)
    driver.reconciler.start()
    setStopper(stopper)
    log('ready')
    events.start(async () => describeReady(await collectStatus(parts)))
  } catch (error) {
    console.error(`midonet: ${errorMessage(error)}`)
    await stopper.exit(1)
  }
}

function managedOf({ managedSocket: socketPath, scope }: Settings, earlySocket?: EarlySocket) {
  return socketPath === undefined ? undefined : { socketPath, scope, waiting: earlySocket }
}

function containerAccessOf({ managedSocket }: Settings): Pick<
  DriverSettings,
  'hostsFiles' | 'readSandbox'
> & {
  readonly sandboxes: Sandboxes
} {
  // Docker mounts the host's /run and /var/lib under /host in a managed plugin.
  const root = managedSocket === undefined ? '' : '/host'
  const enter = <T>(path: string, work: () => T) =>
    inNamespace(path.replace(/^(\/var)?\/run\//, `${root}/run/`), work)
  return {
    hostsFiles: { root, hold: holdFile },
    sandboxes: { enter, nft: (script) => runCommand('nft', ['-f', '-'], script) },
    readSandbox: sandboxReader(enter),
  }
}

function apiTlsOf(settings: Settings) {
  const {
    apiListen: listen,
    apiCertificate: certificate,
    apiKey: key,
    apiTokens: tokens,
  } = settings
  return listen === undefined ? undefined : { listen, certificate, key, tokens }
}

interface Opened {
  readonly hostId: string
  readonly store: Store
  readonly forwarding: WorkerSupervisor
  readonly lookups: DnsProxy
  readonly recent: Recent
  readonly gateway: Gateway
  readonly encryption: Encryption
  readonly speakers: Speakers
  readonly vteps: VtepControllers
  readonly openStack: OpenStack
  readonly stopFollowing: () => void
  readonly membership: Membership
}

async function openParts(
  settings: Settings,
  timers: Timers,
  { links, held, cluster }: { links: MonitoredLinks; held: DeletionGuard; cluster: Cluster },
  listener: WorkerListener,
): Promise<Opened> {
  if (settings.fastPath === 'on') console.error(`midonet: ${fastPathRemoved}`)
  const hostId = loadHostId(settings.stateDir)
  if (settings.managedSocket !== undefined) installHostCommand(settings.stateDir)
  const writeBack = new HostWriteBack(hostId, links)
  const store = await cluster.open(held, () =>
    openHostStore(settings, hostId, held, timers.lease, writeBack),
  )
  // If the store is unavailable, the old host record remains until `followHost` can update it.
  const underlay = settings.encrypt === 'on' ? undefined : settings.underlay
  const describe = () => thisHost(hostId, links)
  const isKnown = await registerHost(store, describe(), underlay).catch((error) => {
    if (!(error instanceof StoreError)) throw error
    console.error(`midonet: ${error.message}`)
    return false
  })
  const membership = new Membership({
    store,
    hostId,
    links,
    writeBack,
    waitMs: timers.writeBack,
    isRevoked: () => cluster.problems.some(({ code }) => code === 'cluster-revoked'),
  })
  const stopFollowing = followHost(store, { describe, links, underlay, isKnown })
  const speakers = startSpeakers(settings, { id: hostId, store, links, held })
  // Learned routes must be restored first, or the worker would evict the flows that depend on them.
  await speakers.adopted
  const gateway = startGateway({
    store,
    links,
    hostId,
    held,
    connections: openConnections(),
    checkMs: timers.gatewayCheck,
  })
  const encryption = new Encryption(settings, { store, hostId, links, gateway })
  await encryption.start()
  const { forwarding, lookups, recent } = startForwarding(
    settings,
    timers,
    { store, hostId, links },
    listener,
  )
  void forwarding.started().then(() => speakers.start())
  const { vtepCa: ca, vtepCert: cert, vtepKey: key } = settings
  const vteps = new VtepControllers(store, hostId, { ca, cert, key })
  const openStack = new OpenStack(settings, { store, hostId, links, held, forwarding })
  return {
    hostId,
    store,
    forwarding,
    lookups,
    recent,
    gateway,
    encryption,
    speakers,
    vteps,
    openStack,
    stopFollowing,
    membership,
  }
}

/** Starts the forwarding worker, and the DNS proxy whose addresses the worker needs from its start. */
function startForwarding(
  settings: Settings,
  timers: Timers,
  host: Pick<DnsProxyHost, 'store' | 'hostId' | 'links'>,
  listener: WorkerListener,
): Pick<Opened, 'forwarding' | 'lookups' | 'recent'> {
  const { flowLimit, connectionLimit, portConnectionLimit, datapath, stateDir } = settings
  const worker: AddressWorker = {
    open: (members) => forwarding.call('openResolved', members),
    release: (members) => forwarding.call('releaseResolved', members),
  }
  const addresses = new Addresses(addressFileOf(settings), worker, timers.dnsHold)
  const limits = { flowLimit, connectionLimit, portConnectionLimit }
  const forwarding = new WorkerSupervisor(
    host.store,
    {
      ...limits,
      hostId: host.hostId,
      datapath,
      timers,
      stateDir,
      stateFile: stateFileOf(settings),
      isEncryptedOnly: settings.encrypt === 'on',
    },
    listener,
    () => addresses.members(),
  )
  const onNewLink = () => forwarding.handleNewLink()
  // This watcher precedes that of the proxy, which forgets the lookups of a deleted endpoint.
  const recent = new Recent(host.store, addresses)
  host.store.watch(({ changes }) => recent.apply(changes))
  return { forwarding, recent, lookups: new DnsProxy({ ...host, addresses, onNewLink }) }
}

function addressFileOf({ runDir }: Pick<Settings, 'runDir'>): string {
  return join(runDir, 'dns-addresses')
}

function stateFileOf({ runDir }: Pick<Settings, 'runDir'>): string {
  return join(runDir, 'flow-state')
}

/** Removes the kernel state that earlier agents created. @throws AgentError if an agent is running */
export async function clean(): Promise<void> {
  const settings = readSettings(process.env)
  const socketPath = join(settings.runDir, 'agent.sock')
  const pid = runningAgent(settings.runDir)
  if (pid !== undefined)
    throw new AgentError('RUNNING', `the agent is running; stop it first: kill ${pid}`)
  // An agent in a managed plugin has its own PID namespace, so only its socket reveals it.
  if (await isListening(socketPath))
    throw new AgentError(
      'RUNNING',
      `the agent is listening on ${socketPath}; stop it first: docker plugin disable --force NAME`,
    )
  if (isNamespaceMarked())
    throw new AgentError(
      'RUNNING',
      `an agent with another run directory is using this network namespace; find it with: ss -xlp | grep ${markName}`,
    )
  await stopEtcd(settings)
  // The speakers go first, because their last messages to the peers need the datapath.
  await removeSpeakers({
    links: openLinks(),
    hostId: knownHostId(settings.stateDir),
    runDir: bgpFolder(settings),
  })
  // A running agent needs the datapaths only in its worker.
  const { cleanDatapath } = await import('./worker/open-datapath.js')
  await cleanDatapath(settings.stateDir)
  restoreAll()
  removeTunnels()
  removeDevice(openLinks())
  removeFastPathFilters()
  for (const left of await removeAll({ links: openLinks() })) console.error(`midonet: ${left}`)
  for (const file of [stateFileOf(settings), addressFileOf(settings)]) rmSync(file, { force: true })
  const attached = openLinks().list().filter(isContainerLink).length
  if (attached > 0)
    console.error(
      `midonet: ${attached} container interfaces remain; they have no connectivity until the agent starts`,
    )
}

/** Returns true if a process is listening on the Unix socket. */
function isListening(socketPath: string): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(socketPath)
    const done = (isThere: boolean) => {
      socket.destroy()
      resolve(isThere)
    }
    socket.once('connect', () => done(true))
    socket.once('error', () => done(false))
  })
}
