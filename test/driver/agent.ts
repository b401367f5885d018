/** A driver fixture with temporary sockets, an in-memory store, fake links, and a client that acts as Docker. */

import { mkdtempSync, rmSync } from 'node:fs'
import { request } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { ExecutionContext } from 'ava'
import { type ApiServerSettings, startApi } from '../../agent/api.ts'
import { type DriverContext, KeyedMutex, Recent } from '../../driver/context.ts'
import { type Driver, type DriverSettings, startDriver } from '../../driver/driver.ts'
import type { DockerNetwork } from '../../driver/engine/docker.ts'
import { HostPorts } from '../../driver/host-ports.ts'
import { PendingDeletions } from '../../driver/pending-deletion.ts'
import { kinds } from '../../topology/model.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Store } from '../../topology/store/store.ts'
import { FakeLinks } from './fake-links.ts'

/** An HTTP response from the driver. */
export interface DriverResponse {
  readonly status: number
  /** Undefined when the body is not JSON. */
  readonly body: Record<string, unknown> | undefined
}

/** A running driver and its dependencies. */
export interface Agent {
  readonly dir: string
  readonly socketPath: string
  readonly apiSocketPath: string
  readonly store: Store
  readonly links: FakeLinks
  readonly driver: Driver
  /** The warnings that the driver has logged. */
  readonly warnings: readonly string[]
  /** Sends a call as Docker does. A string or an undefined body is sent without encoding. */
  call(name: string, body?: object | string): Promise<DriverResponse>
}

/** The id of the fixture's host. */
export const hostId = 'host-1'

/** Starts an agent that stops at the end of the test. */
export async function startAgent(
  t: ExecutionContext,
  settings: Partial<DriverSettings & Pick<ApiServerSettings, 'status' | 'trace'>> = {},
): Promise<Agent> {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-driver-'))
  const store = await openMemoryStore()
  const links = new FakeLinks()
  const socketPath = join(dir, 'plugins', 'midonet.sock')
  const apiSocketPath = join(dir, 'run', 'agent.sock')
  const shared = { store: Promise.resolve(store), settled: async () => {} }
  const warnings: string[] = []
  const warn = (what: string) => void warnings.push(what)
  const driver = await startDriver({ socketPath, links, hostId, warn, ...shared, ...settings })
  const api = await startApi({
    status: async () => ({ ready: true }),
    trace: async (port, packet) => ({ text: `${port} ${packet}` }),
    ...shared,
    ...settings,
    socketPath: apiSocketPath,
    driver,
  })
  t.teardown(async () => {
    await Promise.all([driver.close(), api.close()])
    await store.close()
    rmSync(dir, { recursive: true, force: true })
  })
  const call = (name: string, body?: object | string) => post(socketPath, `/${name}`, body)
  return { dir, socketPath, apiSocketPath, store, links, driver, warnings, call }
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
    recent: new Recent(now),
    pending: new PendingDeletions(),
    locks: new KeyedMutex(),
    ports: new HostPorts(),
    report: () => {},
    warn: () => {},
  }
}

/** A driver context with fake links. */
export type MemoryContext = DriverContext & { readonly links: FakeLinks }

/** Sends a POST request to a Unix socket. */
export function post(
  socketPath: string,
  path: string,
  body?: object | string,
): Promise<DriverResponse> {
  return send(socketPath, 'POST', path, body)
}

/** Sends an HTTP request to a Unix socket. */
export function send(
  socketPath: string,
  method: string,
  path: string,
  body?: object | string,
): Promise<DriverResponse> {
  return new Promise((resolve, reject) => {
    const outgoing = request({ socketPath, method, path, agent: false }, (incoming) => {
      const parts: Buffer[] = []
      incoming.on('data', (part: Buffer) => parts.push(part))
      incoming.on('error', reject)
      incoming.on('end', () => {
        const text = Buffer.concat(parts).toString()
        resolve({ status: incoming.statusCode ?? 0, body: tryParse(text) })
      })
    })
    outgoing.on('error', reject)
    outgoing.end(typeof body === 'object' ? JSON.stringify(body) : body)
  })
}

function tryParse(text: string): Record<string, unknown> | undefined {
  try {
    return JSON.parse(text)
  } catch {
    return undefined
  }
}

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

/** Returns a network in the format of `DockerView`. */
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
