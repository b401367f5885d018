/** A driver fixture with temporary sockets, an in-memory store, fake links, and a client that acts as Docker. */

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { ExecutionContext } from 'ava'
import { createApi } from '../../api/api.ts'
import { driverRoutes } from '../../api/driver.ts'
import { keepSocket } from '../../api/kept-socket.ts'
import type { Routes } from '../../api/routes.ts'
import { listenOnSocket } from '../../api/socket.ts'
import { restoreRunningHost } from '../../backup/backup.ts'
import { Projects } from '../../driver/container/projects.ts'
import { RecentCalls } from '../../driver/context.ts'
import {
  type ContainerAccess,
  type Driver,
  type DriverDependencies,
  startDriver,
} from '../../driver/driver.ts'
import type { DockerNetwork } from '../../driver/engine/docker.ts'
import { HostPorts } from '../../driver/host-ports.ts'
import { PendingDeletions } from '../../driver/pending-deletion.ts'
import type { CallContext } from '../../driver/plugin/call.ts'
import { openPluginSockets, type PluginSocketDependencies } from '../../driver/sockets.ts'
import { VipPorts } from '../../driver/vip-ports.ts'
import { Emitter } from '../../runtime/emitter.ts'
import { KeyedMutex } from '../../runtime/mutex.ts'
import { Scope } from '../../runtime/scope.ts'
import { DeletionGuard } from '../../topology/deletion-guard.ts'
import { kinds } from '../../topology/model.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Store } from '../../topology/store/store.ts'
import { type DriverResponse, post } from '../socket-request.ts'
import { FakeContainers } from './fake-container.ts'
import { FakeDocker } from './fake-docker.ts'
import { FakeLinks } from './fake-links.ts'
import { FakeLiveness } from './fake-liveness.ts'
import { FakeSandboxLinks } from './fake-sandbox-links.ts'

/** A running driver and its dependencies. */
export interface Agent {
  readonly dir: string
  readonly socketPath: string
  readonly apiSocketPath: string
  readonly store: Store
  readonly links: FakeLinks
  readonly driver: Driver
  readonly docker: FakeDocker
  readonly scope: Scope
  /** The warnings that the driver has logged. */
  readonly warnings: readonly string[]
  /** Sends a call as Docker does. A string or an undefined body is sent without encoding. */
  call(name: string, body?: object | string): Promise<DriverResponse>
}

/** The id of the fixture's host. */
export const hostId = 'host-1'
const memoryBytes = 2 ** 30

/** The parts of the fixture that a test may replace. */
export interface AgentSettings
  extends Partial<
      Pick<
        DriverDependencies,
        | 'store'
        | 'hostId'
        | 'settled'
        | 'timers'
        | 'deletionGuard'
        | 'resolvePublishedPort'
        | 'memoryBytes'
      >
    >,
    Pick<PluginSocketDependencies, 'earlySocket' | 'limits'> {
  readonly links?: FakeLinks
  /** By default, Docker does not list its networks, so that nothing is reconciled. */
  readonly docker?: FakeDocker
  readonly access?: Partial<ContainerAccess>
  readonly socketPath?: string
  readonly managed?: { readonly socketPath: string; readonly scope: 'local' | 'global' }
  /** The calls wait for the first promise as for the store, and for the second as for the datapath. */
  readonly opening?: Promise<unknown>
  readonly starting?: Promise<unknown>
  readonly routes?: readonly Routes[]
}

/** Returns access to containers that exist only in memory. */
export function fakeAccess(links: FakeLinks, root: string): ContainerAccess {
  return {
    openContainer: new FakeContainers(links).open,
    hostsFiles: { root, hold: () => false },
    sandboxes: { enter: (_, work) => work(), nft: async () => ({ code: 0, stderr: '' }) },
    readSandbox: () => 'gone',
    openRoutes: () => ({ routes: () => [], setRoute() {}, removeRoute() {}, close() {} }),
    sandboxLinks: new FakeSandboxLinks(),
  }
}

function withoutNetworks(): FakeDocker {
  const docker = new FakeDocker()
  docker.failing.add('networks')
  return docker
}

/** Starts a driver and an API that stop at the end of the test. */
export async function startAgent(t: ExecutionContext, given: AgentSettings = {}): Promise<Agent> {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-driver-'))
  const warnings: string[] = []
  const scope = new Scope({
    print: (line) => warnings.push(line.replace('midonet: warning: ', '')),
  })
  const store = given.store ?? (await openMemoryStore())
  t.teardown(async () => {
    await scope.close()
    if (given.store === undefined) await store.close()
    rmSync(dir, { recursive: true, force: true })
  })
  const {
    links = new FakeLinks(),
    docker = withoutNetworks(),
    socketPath = join(dir, 'plugins', 'midonet.sock'),
    settled = async () => {},
    deletionGuard = new DeletionGuard(),
    managed,
  } = given
  const settings = {
    pluginSocket: socketPath,
    managedSocket: managed?.socketPath,
    dockerSocket: '/nonexistent/docker.sock',
    scope: managed?.scope ?? 'local',
    stateDir: dir,
    runDir: dir,
    store: 'leveldb:',
  }
  const access = { ...fakeAccess(links, dir), ...given.access }
  const shared = { hostId, memoryBytes, ...given, settings, store, links, settled, deletionGuard }
  const driver = await startDriver(scope, {
    ...shared,
    client: docker.client,
    access,
    vipPorts: new VipPorts(scope, { ...shared, stateDir: dir }),
    liveness: new FakeLiveness(),
  })
  await driver.docker.listContainers()
  const started = Promise.resolve(given.opening).then(() => ({
    ...driver,
    starting: given.starting ?? Promise.resolve(),
    timed() {},
  }))
  void Promise.allSettled([started])
  await openPluginSockets(scope, { ...shared, started })
  const own = driverRoutes({
    store,
    settled,
    cni: driver.cni,
    restore: (text) => restoreRunningHost(shared, text),
    confirm: (source) => deletionGuard.confirm(source),
  })
  const api = createApi({
    store,
    settled,
    names: driver.names,
    routes: [own, ...(given.routes ?? [])],
  })
  const apiSocketPath = join(dir, 'run', 'agent.sock')
  keepSocket(scope, 'api-socket', await listenOnSocket(apiSocketPath, api))
  const call = (name: string, body?: object | string) => post(socketPath, `/${name}`, body)
  return { dir, socketPath, apiSocketPath, store, links, driver, docker, scope, warnings, call }
}

/** Creates a driver context without sockets. */
export async function contextOf(t: ExecutionContext, now = () => 0): Promise<MemoryContext> {
  const store = await openMemoryStore()
  t.teardown(() => store.close())
  return contextOn(store, hostId, now)
}

/** Creates a driver context for a host on an existing store. */
export function contextOn(store: Store, host: string, now = () => 0): MemoryContext {
  return {
    store,
    links: new FakeLinks(),
    host,
    settled: async () => {},
    recent: new RecentCalls(now),
    released: new RecentCalls(now),
    pending: new PendingDeletions(),
    locks: new KeyedMutex(),
    ports: new HostPorts(1_024, (client) => client.destroy()),
    vipPorts: { holderOf: () => undefined, ownerOf: async () => undefined },
    exposedPorts: new Map(),
    isDockerStarting: () => false,
    hasRemovedSandbox: () => false,
    identifier: {
      identify: async () => ({ container: undefined, options: undefined, mayBeFiltered: false }),
      ownerOf: (_, network, examined) => ({ ...examined, network, options: {}, remembered: {} }),
    },
    examiner: { noteOptions() {}, notedInterfaceName: () => undefined },
    checkTask: async () => {},
    records: {
      release: { version: '29.7.9', rootDir: '' },
      fixedMacs: new Set(),
      ofEndpoint: () => undefined,
      isOfCompose: () => undefined,
      originOf: () => undefined,
      projects: new Projects({ present: () => [], onChange() {}, warn() {} }),
    },
    engineDns: {
      given: new Emitter(),
      serversOf: ({ config }) => config?.dnsServers ?? [],
      prepareCheck: async () => {},
      checkInternal() {},
    },
    nameSync: { prepareNames: async () => {}, withdrawNames: async () => {} },
    vipRoutes: { join: () => [] },
    report: () => {},
    warn: () => {},
  }
}

/** A driver context with fake links. */
export type MemoryContext = CallContext & { readonly links: FakeLinks }

/** Returns all stored objects except the host, as `kind/id`. */
export function contents(store: Store): readonly string[] {
  return kinds
    .filter((kind) => kind !== 'host')
    .flatMap((kind) => store.list(kind).map(({ id }) => `${kind}/${id}`))
}

/** Derives an id in Docker's format from a small number. */
export function dockerId(seed: number): string {
  return seed.toString(16).padStart(8, '0').repeat(8)
}

interface NetworkRequest {
  readonly id: string
  readonly subnet: string
  readonly gateway?: string
  readonly options?: Readonly<Record<string, string>>
  readonly internal?: boolean
}

/** Returns a CreateNetwork body as Docker 20.10 sends it. */
export function networkBody({ id, subnet, gateway, options, internal }: NetworkRequest): object {
  const [base = '', length = ''] = subnet.split('/')
  return {
    NetworkID: id,
    Options: {
      'com.docker.network.enable_ipv6': false,
      'com.docker.network.generic': options ?? {},
      ...(internal === true && { 'com.docker.network.internal': true }),
    },
    IPv4Data: [
      {
        AddressSpace: 'LocalDefault',
        Gateway: gateway ?? `${base.replace(/\d+$/, '1')}/${length}`,
        Pool: subnet,
      },
    ],
    IPv6Data: [],
  }
}

/** Returns a CreateEndpoint body as Docker 20.10 sends it. */
export function endpointBody(
  network: string,
  id: string,
  address: string,
  { mac = '', options = {} }: { mac?: string; options?: object } = {},
): object {
  return {
    NetworkID: network,
    EndpointID: id,
    Interface: { Address: address, AddressIPv6: '', MacAddress: mac },
    Options: {
      'com.docker.network.endpoint.exposedports': [],
      'com.docker.network.portmap': [],
      ...options,
    },
  }
}

/** Returns a Join body. */
export function joinBody(network: string, id: string): object {
  return {
    NetworkID: network,
    EndpointID: id,
    SandboxKey: '/var/run/docker/netns/b4df88b7ecff',
    Options: {
      'com.docker.network.endpoint.exposedports': [],
      'com.docker.network.portmap': [],
    },
  }
}

/** Returns the body of a call that only identifies an endpoint. */
export function refBody(network: string, id: string): object {
  return { NetworkID: network, EndpointID: id }
}

/** Returns a ProgramExternalConnectivity body for `-p` options that are given as `[hostPort, port]`. */
export function portsBody(
  network: string,
  id: string,
  ports: readonly (readonly [hostPort: number, port: number])[],
  hostAddress = '',
): object {
  return {
    ...refBody(network, id),
    Options: {
      'com.docker.network.endpoint.exposedports': ports.map(([, Port]) => ({ Proto: 6, Port })),
      'com.docker.network.portmap': ports.map(([HostPort, Port]) => ({
        Proto: 6,
        IP: '',
        Port,
        HostIP: hostAddress,
        HostPort,
        HostPortEnd: HostPort,
      })),
    },
  }
}

/** Returns a network in the format of `DockerClient`. */
export function dockerNetwork(id: string, subnet: string, endpoints: readonly string[] = []) {
  return {
    id,
    name: `net-${id.slice(0, 4)}`,
    driver: 'midonet',
    ipamDriver: 'default',
    subnets: [subnet],
    reserved: [],
    endpoints: endpoints.map((endpoint) => ({ id: endpoint, container: 'c1', addresses: [] })),
  } satisfies DockerNetwork
}
