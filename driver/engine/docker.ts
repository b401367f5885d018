/**
 * The Docker API client. Docker holds locks during a driver call, so a driver call must not wait for a
 * request that takes one, such as `describe`. `ownerOf`, `imageLabels`, `release` and the requests for networks and
 * services take none. All other readers use the mirror (mirror.ts).
 */

import { existsSync } from 'node:fs'
import type Dockerode from 'dockerode'
import pMap from 'p-map'
import { jobLabel, jobNameLabel, jobNetworkName, jobOfNetwork } from '../../names/job.ts'
import { canonicalAddress, formatBlock, parseBlock } from '../../topology/cidr.ts'
import { errorMessage, hasCode } from '../../values/error.ts'
import { fieldsOf } from '../../values/fields.ts'
import { within } from '../error.ts'
import { clientOf } from './docker-connection.ts'
import { type DockerEvents, subscribe } from './docker-events.ts'
import { type ImagePlatform, platformOf, readImageLabels } from './docker-image.ts'
import {
  type DockerEngine,
  type DockerService,
  hasIngress,
  isGone,
  readEngine,
  readService,
  servicesReader,
  unlessGone,
  withoutPrefix,
} from './docker-swarm.ts'

/** Timeouts of the Docker API client. */
export const limits = {
  /** The timeout of a request. A hung engine must not block the reconciler. */
  timeoutMs: 10_000,
  /** The timeout of a change. Docker is slow while many jobs start. */
  changeMs: 60_000,
  /** The number of networks that a listing inspects at a time. */
  concurrency: 8,
} as const

/** An endpoint in Docker's listing. */
export interface DockerEndpoint {
  readonly id: string
  /** The container name, or the endpoint id if no container uses the endpoint yet. */
  readonly container: string
  /** The addresses, without prefix lengths. */
  readonly addresses: readonly string[]
}

/** A network in Docker's listing, with the users of its addresses. */
export interface DockerNetwork {
  readonly id: string
  readonly name: string
  readonly driver: string
  readonly ipamDriver: string
  /** Whether the network has Swarm scope. Only managers and hosts with tasks on the network list it. */
  readonly swarm?: boolean
  readonly subnets: readonly string[]
  /** The IPv4 ranges from which containers get their addresses. */
  readonly ranges?: readonly string[]
  /** Gateways and auxiliary addresses, without prefix lengths. */
  readonly reserved: readonly string[]
  readonly endpoints: readonly DockerEndpoint[]
  readonly labels?: Readonly<Record<string, string>>
  /** The options with MidoNet's prefix. */
  readonly options?: readonly string[]
  /** The id of the job for which `midonet run` has created the network. */
  readonly job?: string
  /** The reason why the network could not be inspected. Its endpoints are then unknown, and not absent. */
  readonly failure?: string
}

/** The settings of a network of any driver, which never change. */
export interface NetworkSummary {
  readonly id: string
  readonly name: string
  readonly driver: string
  /** Whether it is the network of Swarm's routing mesh. */
  readonly isIngress: boolean
  readonly options: Readonly<Record<string, string>>
  readonly labels: Readonly<Record<string, string>>
}

/** The addresses by which a container's interface on a network is found. */
export interface InterfaceAddresses {
  /** Empty if the interface has none of its own, as with ipvlan. */
  readonly mac: string
  /** In CIDR notation. */
  readonly addresses: readonly string[]
}

/** A running container and its endpoints. */
export interface DockerContainer {
  readonly id: string
  readonly name: string
  readonly labels: Readonly<Record<string, string>>
  /** The id of the image, whose labels Docker merges into `labels`. */
  readonly image: string
  readonly platform?: ImagePlatform
  /** The Unix time of its creation in milliseconds, rounded down to a second. */
  readonly createdMs?: number
  /** The name or id of the network on which it was created. */
  readonly createdOn?: string
  /** The networks on which it has no endpoint now. Their ids are empty until the container has first joined them. */
  readonly unjoined?: readonly { readonly id: string; readonly name: string }[]
  /** Present if the container is paused, or has a health check that has not passed yet or that fails. */
  readonly unready?: 'starting' | 'unhealthy' | 'paused'
  /** The container ports that Docker's built-in drivers publish, such as `80/tcp`. */
  readonly published?: readonly string[]
  /** The host ports that they have bound for that. */
  readonly hostPorts?: readonly string[]
  readonly endpoints: readonly {
    readonly id: string
    readonly network: string
    readonly networkName: string
    /** The addresses, without prefix lengths. */
    readonly addresses: readonly string[]
  }[]
}

/** A container that is not running. */
export interface StoppedContainer {
  readonly id: string
  /** Whether it uses the network namespace of another container. */
  readonly sharesNamespace: boolean
  /** The id of a network is empty until the container has first joined it. */
  readonly networks: readonly { readonly id: string; readonly name: string }[]
}

/** The container of an endpoint, and the name of its network. */
export interface EndpointOwner {
  readonly container: DockerContainer
  readonly network: string
}

/** The version of an engine, and the directory of its data. */
export interface DockerRelease {
  readonly version: string
  readonly rootDir: string
}

/** The network of a job. */
export interface JobNetwork {
  /** The id and the name of the job. */
  readonly id: string
  readonly name: string
  readonly driver: string
  readonly subnet: string
  readonly options: Readonly<Record<string, string>>
}

/** The part of the Docker API that the agent uses. A request that fails rejects with a `DockerError`. */
export interface DockerClient {
  /** Returns whether Docker's socket exists. */
  hasSocket(): boolean
  ping(): Promise<void>
  /**
   * Returns all networks that use `driver` (or `driver:<tag>`) as their network or IPAM driver. Networks in
   * `expected` that are missing from Docker's list are inspected individually, so a network that is absent
   * from the result does not exist on this engine. A listed network that is in `unchanged` is not inspected.
   */
  networks(
    driver: string,
    expected?: readonly string[],
    unchanged?: readonly DockerNetwork[],
  ): Promise<readonly DockerNetwork[]>
  /** Returns the networks of all drivers. */
  summaries(): Promise<readonly NetworkSummary[]>
  /** Returns a container's addresses on a network, also while it starts, or undefined if it has not joined. */
  addressesOn(network: string, container: string): Promise<InterfaceAddresses | undefined>
  /** Returns the engine's identity. Call it after the request whose result it qualifies. */
  engine(): Promise<DockerEngine>
  /** Returns whether this node has set up the ingress network of its Swarm. */
  hasIngress(): Promise<boolean>
  release(): Promise<DockerRelease>
  /** Returns whether the engine has a plugin that may restrict the users of its socket. */
  hasAuthorization(): Promise<boolean>
  /** Returns the running containers. */
  containers(): Promise<readonly DockerContainer[]>
  /** Returns the containers that are not running, including those that Docker is about to restart. */
  stopped(): Promise<readonly StoppedContainer[]>
  /** Starts a container, and succeeds if it is running already. */
  start(id: string): Promise<void>
  /** Returns all containers, including the stopped ones. */
  allContainers(): Promise<readonly DockerContainer[]>
  /** Returns an image's labels, or undefined if Docker does not have the image. */
  imageLabels(id: string, platform?: ImagePlatform): Promise<DockerContainer['labels'] | undefined>
  /** Returns the container of an endpoint, also while it starts, or undefined if Docker lists none. */
  ownerOf(network: string, endpoint: string): Promise<EndpointOwner | undefined>
  /** Returns the output of `docker inspect`, or undefined if the container does not exist. */
  describe(id: string): Promise<unknown>
  /** Returns the Swarm's services, or undefined if this node is not a manager. */
  services(): Promise<readonly DockerService[] | undefined>
  /** Returns a service, or undefined if it does not exist or this node is not a manager. */
  service(id: string): Promise<Pick<DockerService, 'name' | 'ownLabels' | 'ports'> | undefined>
  /** Returns whether a service or task no longer exists, by requesting it directly. */
  isGone(kind: 'service' | 'task', id: string): Promise<boolean>
  /** Creates the network of a job, and returns the network's id. */
  createJobNetwork(network: JobNetwork): Promise<string>
  /** Removes the containers and then the network of a job. Returns whether any existed. */
  removeJob(id: string): Promise<boolean>
  /** Removes the network of a job, which fails while a container uses it. Returns whether it existed. */
  removeJobNetwork(id: string): Promise<boolean>
  /** Opens an event stream. Resolves with a function that closes it. */
  subscribe(events: DockerEvents): Promise<() => void>
  /**
   * Makes Docker scan for plugin sockets. Docker normally discovers a driver on demand, but not if a managed
   * plugin has the same name with the tag `:latest`.
   */
  discoverPlugins(): Promise<void>
}

/** A failed request to Docker. `cause` is the underlying error. */
export class DockerError extends Error {
  override readonly name = 'DockerError'
  readonly code = 'DOCKER_UNREACHABLE'
}

/**
 * Returns whether a driver name in Docker's output refers to `driver`. The name of a managed plugin includes
 * its tag, and also its repository if it has no alias.
 */
export function isDriver(name: string | undefined, driver: string): boolean {
  const last = name?.split('/').at(-1)
  return last === driver || last?.startsWith(`${driver}:`) === true
}

/** Returns a client for Docker's Unix socket. It connects on demand, so Docker may start later. */
export function openDocker(socketPath: string, timeoutMs: number = limits.timeoutMs): DockerClient {
  const docker = clientOf({ socketPath, timeout: timeoutMs })
  // The event stream can be idle for any length of time, so this client has no timeout.
  const streams = clientOf({ socketPath })
  const services = servicesReader(docker)
  const query = queryOf(socketPath, timeoutMs)
  const list = async (options?: Dockerode.ContainerListOptions) =>
    (await docker.listContainers(options)).map(describeContainer)
  return {
    hasSocket: () => existsSync(socketPath),
    ping: () => query('its state', async () => void (await docker.ping())),
    networks: (driver, expected = [], unchanged = []) =>
      readNetworks(docker, query, { driver, expected, unchanged }),
    summaries: () =>
      query('its networks', async () => (await docker.listNetworks()).map(summarize)),
    addressesOn: (network, container) =>
      query(`network ${network}`, () => readAddresses(docker, network, container)),
    engine: () => query('its state', () => readEngine(docker, timeoutMs / 2)),
    hasIngress: () => query('its networks', () => hasIngress(docker)),
    release: () =>
      query('its state', async () => {
        const info: { ServerVersion?: string; DockerRootDir?: string } = await docker.info()
        return { version: info.ServerVersion ?? '', rootDir: info.DockerRootDir ?? '' }
      }),
    hasAuthorization: () =>
      query('its state', async () => {
        const info: { Plugins?: { Authorization?: string[] | null } } = await docker.info()
        return info.Plugins === undefined || (info.Plugins.Authorization?.length ?? 0) > 0
      }),
    containers: () => query('its containers', () => list()),
    stopped: () => query('its containers', () => listStopped(docker)),
    start: (id) => query(`container ${id}`, () => startContainer(streams, id), limits.changeMs),
    allContainers: () => query('its containers', () => list({ all: true })),
    imageLabels: (id, platform) =>
      query(`image ${id}`, () => readImageLabels(docker, id, platform)),
    ownerOf: (network, endpoint) =>
      query(`network ${network}`, () => readOwner(docker, network, endpoint)),
    describe: (id) => query(`container ${id}`, () => unlessGone(docker.getContainer(id).inspect())),
    services: () => query('its services', services),
    service: (id) => query(`its service ${id}`, () => readService(docker, id)),
    isGone: (kind, id) => query(`its ${kind} ${id}`, () => isGone(docker, kind, id)),
    createJobNetwork: (network) =>
      query('a new network', () => createJobNetwork(streams, network), limits.changeMs),
    removeJob: (id) => query(`job ${id}`, () => removeJob(streams, id), limits.changeMs),
    removeJobNetwork: (id) =>
      query(`job ${id}`, () => removeJobNetwork(streams, id), limits.changeMs),
    async subscribe(events) {
      const abort = new AbortController()
      const close = () => abort.abort()
      await query('its events', () => subscribe(streams, events, abort.signal)).catch((error) => {
        close()
        throw error
      })
      return close
    },
    discoverPlugins: () => query('its volumes', async () => void (await docker.listVolumes())),
  }
}

/** Runs a request with a time limit. @throws DockerError */
type Query = <Result>(
  what: string,
  request: () => Promise<Result>,
  withinMs?: number,
) => Promise<Result>

function queryOf(socketPath: string, timeoutMs: number): Query {
  return async (what, request, withinMs = timeoutMs) => {
    try {
      return await within(withinMs, 'request timed out', request())
    } catch (error) {
      // Without the subject, all requests to an engine that is down have one message, and are one problem.
      const subject = isOutage(error) ? '' : ` for ${what}`
      const reason = errorMessage(error).trim()
      throw new DockerError(`cannot query Docker at ${socketPath}${subject}: ${reason}`, {
        cause: error,
      })
    }
  }
}

/** Returns whether a request has failed without a response. */
function isOutage(error: unknown): boolean {
  return hasCode(
    error,
    'TIMEOUT',
    'ENOENT',
    'EACCES',
    'EAGAIN',
    'ECONNREFUSED',
    'ECONNRESET',
    'EPIPE',
  )
}

async function listStopped(docker: Dockerode): Promise<StoppedContainer[]> {
  const filters = { status: ['created', 'exited', 'restarting'] }
  const listed = await docker.listContainers({ all: true, filters })
  return listed.map(({ Id: id, HostConfig, NetworkSettings }) => ({
    id,
    sharesNamespace: HostConfig?.NetworkMode?.startsWith('container:') === true,
    networks: Object.entries(NetworkSettings?.Networks ?? {}).map(([name, attachment]) => ({
      id: attachment.NetworkID ?? '',
      name,
    })),
  }))
}

async function startContainer(docker: Dockerode, id: string): Promise<void> {
  try {
    await docker.getContainer(id).start()
  } catch (error) {
    const notModified = 304
    if (fieldsOf(error).statusCode !== notModified) throw error
  }
}

async function readOwner(
  docker: Dockerode,
  network: string,
  endpoint: string,
): Promise<EndpointOwner | undefined> {
  const inspected: Dockerode.NetworkInspectInfo = await docker.getNetwork(network).inspect()
  const [key, attached] =
    Object.entries(inspected.Containers ?? {}).find(
      ([, { EndpointID }]) => EndpointID === endpoint,
    ) ?? []
  if (key === undefined || attached === undefined) return undefined
  // An endpoint is listed under its container's id only after Join.
  const filters = key.startsWith('ep-') ? { name: [`^/?${attached.Name}$`] } : { id: [key] }
  const listed = (await docker.listContainers({ all: true, filters })).map(describeContainer)
  const container = listed.find(({ id, name }) => id === key || name === attached.Name)
  return container && { container, network: inspected.Name }
}

async function readAddresses(
  docker: Dockerode,
  network: string,
  container: string,
): Promise<InterfaceAddresses | undefined> {
  const inspected = await unlessGone(docker.getNetwork(network).inspect())
  const found = inspected?.Containers?.[container]
  const addresses = [found?.IPv4Address, found?.IPv6Address].flatMap((cidr) => cidr || [])
  return found && { mac: found.MacAddress, addresses }
}

function summarize(network: Dockerode.NetworkInspectInfo): NetworkSummary {
  const { Id: id, Name: name, Driver: driver, Ingress, Options, Labels } = network
  return { id, name, driver, isIngress: Ingress, options: Options ?? {}, labels: Labels ?? {} }
}

async function createJobNetwork(
  docker: Dockerode,
  { id, name, driver, subnet, options }: JobNetwork,
): Promise<string> {
  const created = await docker.createNetwork({
    Name: jobNetworkName(id),
    CheckDuplicate: true,
    Driver: driver,
    EnableIPv6: false,
    IPAM: { Driver: 'default', Config: [{ Subnet: subnet }] },
    Options: options,
    Labels: { [jobLabel]: id, [jobNameLabel]: name },
  })
  return created.id
}

/** The network is removed last, because it is the only record of the job. */
async function removeJob(docker: Dockerode, id: string): Promise<boolean> {
  const name = jobNetworkName(id)
  const labelled = await docker.listContainers({
    all: true,
    filters: { label: [`${jobLabel}=${id}`] },
  })
  // An image that was committed from the job passes the label on to other containers.
  const containers = labelled.filter(({ HostConfig }) => HostConfig.NetworkMode === name)
  await Promise.all(containers.map(({ Id }) => unlessGone(removeContainer(docker, Id))))
  return (await removeJobNetwork(docker, id)) || containers.length > 0
}

/** Docker removes a job's container by itself as soon as it has exited. */
async function removeContainer(docker: Dockerode, id: string): Promise<void> {
  const container = docker.getContainer(id)
  await container.remove({ force: true, v: true }).catch((error) => {
    if (!/already in progress/.test(errorMessage(error))) throw error
    return container.wait({ condition: 'removed' })
  })
}

async function removeJobNetwork(docker: Dockerode, id: string): Promise<boolean> {
  const network = await unlessGone(docker.getNetwork(jobNetworkName(id)).inspect())
  if (network === undefined || jobOf(network) !== id) return false
  await unlessGone(docker.getNetwork(network.Id).remove())
  return true
}

/** Returns the job whose name and label a network has. */
function jobOf({ Name, Labels }: Dockerode.NetworkInspectInfo): string | undefined {
  const id = jobOfNetwork(Name)
  return Labels?.[jobLabel] === id ? id : undefined
}

/** Returns whether a label or an option has MidoNet's prefix. */
export function isMidonetKey(key: string): boolean {
  return key.startsWith('org.midonet.')
}

function describeContainer(container: Dockerode.ContainerInfo): DockerContainer {
  const { Id, ImageID, Created, Names, Labels, Ports, NetworkSettings, HostConfig } = container
  const unjoined = Object.entries(NetworkSettings?.Networks ?? {}).flatMap(([name, attachment]) =>
    attachment.EndpointID ? [] : { id: attachment.NetworkID ?? '', name },
  )
  return {
    id: Id,
    name: nameOf(Names ?? []) ?? Id.slice(0, 12),
    labels: Labels ?? {},
    image: ImageID,
    ...platformOf(container),
    createdMs: Created * 1000,
    ...(HostConfig?.NetworkMode && { createdOn: HostConfig.NetworkMode }),
    ...(unjoined.length > 0 && { unjoined }),
    ...unreadyOf(container.Status),
    published: (Ports ?? []).flatMap((port) =>
      port.PublicPort ? `${port.PrivatePort}/${port.Type}` : [],
    ),
    hostPorts: (Ports ?? []).flatMap((port) =>
      port.PublicPort ? `${port.PublicPort}/${port.Type}` : [],
    ),
    endpoints: Object.entries(NetworkSettings?.Networks ?? {}).flatMap(
      ([networkName, attachment]) => {
        const { EndpointID: id, NetworkID: network } = attachment
        const addresses = [attachment.IPAddress, attachment.GlobalIPv6Address]
          .filter(Boolean)
          .map(canonicalAddress)
        return id ? [{ id, network, networkName, addresses }] : []
      },
    ),
  }
}

function unreadyOf(status: string): Pick<DockerContainer, 'unready'> {
  if (/\(Paused\)/.test(status)) return { unready: 'paused' }
  if (/\(unhealthy\)/.test(status)) return { unready: 'unhealthy' }
  return /\(health: starting\)/.test(status) ? { unready: 'starting' } : {}
}

/** Returns the container's name. The other names belong to links, such as `/web/db`. */
function nameOf(names: readonly string[]): string | undefined {
  return names.map((name) => name.replace(/^\//, '')).find((name) => !name.includes('/'))
}

interface NetworkRequest {
  readonly driver: string
  readonly expected: readonly string[]
  readonly unchanged: readonly DockerNetwork[]
}

async function readNetworks(
  docker: Dockerode,
  query: Query,
  { driver, expected, unchanged }: NetworkRequest,
): Promise<DockerNetwork[]> {
  const list = await query('its networks', async () => (await docker.listNetworks()).map(describe))
  const listed = new Map(list.map((item) => [item.id, item]))
  const known = new Map(unchanged.map((item) => [item.id, item]))
  const matching = list.filter(
    (network) =>
      isDriver(network.driver, driver) ||
      isDriver(network.ipamDriver, driver) ||
      // A network that only holds a configuration has no driver.
      (network.options !== undefined && network.driver !== 'null'),
  )
  let outage: DockerError | undefined
  const inspect = async (id: string): Promise<DockerNetwork | undefined> => {
    const summary = listed.get(id)
    if (summary !== undefined && known.has(id)) return known.get(id)
    try {
      // Each further request to an engine that hangs would take the whole timeout.
      if (outage !== undefined) throw outage
      return await query(`network ${id}`, async () => {
        const inspected = await unlessGone(docker.getNetwork(id).inspect())
        return inspected && describe(inspected)
      })
    } catch (error) {
      if (error instanceof DockerError && isOutage(error.cause)) outage = error
      const unlisted = {
        id,
        name: id.slice(0, 12),
        driver,
        ipamDriver: driver,
        subnets: [],
        reserved: [],
      }
      return { ...(summary ?? unlisted), endpoints: [], failure: errorMessage(error) }
    }
  }
  const ids = [...matching.map(({ id }) => id), ...expected.filter((id) => !listed.has(id))]
  const networks = await pMap(ids, inspect, { concurrency: limits.concurrency })
  return networks.filter((network) => network !== undefined)
}

function describe(network: Dockerode.NetworkInspectInfo): DockerNetwork {
  const config = network.IPAM?.Config ?? []
  const labels = network.Labels ?? {}
  const options = Object.keys(network.Options ?? {}).filter(isMidonetKey)
  const job = jobOf(network)
  return {
    ...(job !== undefined && { job }),
    id: network.Id,
    name: network.Name,
    driver: network.Driver,
    ipamDriver: network.IPAM?.Driver ?? '',
    ...(network.Scope === 'swarm' && { swarm: true }),
    ...(Object.keys(labels).length > 0 && { labels }),
    ...(options.length > 0 && { options }),
    subnets: config.flatMap(({ Subnet }) => (Subnet ? canonicalSubnet(Subnet) : [])),
    ranges: config
      .map(({ Subnet = '', IPRange }) => IPRange || Subnet)
      .filter((range) => range.includes('.')),
    reserved: config
      .flatMap(({ Gateway, AuxiliaryAddresses }) => [
        Gateway ?? '',
        ...Object.values(AuxiliaryAddresses ?? {}),
      ])
      .map(withoutPrefix)
      .filter((address) => address !== '')
      .map(canonicalAddress),
    endpoints: Object.values(network.Containers ?? {}).map((container) => ({
      id: container.EndpointID,
      container: container.Name || container.EndpointID,
      addresses: [container.IPv4Address, container.IPv6Address]
        .map(withoutPrefix)
        .filter((address) => address !== ''),
    })),
  }
}

/** Returns the canonical form of a subnet. Docker 28 and earlier shows subnets as they were typed. */
function canonicalSubnet(text: string): string {
  const block = parseBlock(text)
  return block === undefined ? text : formatBlock(block)
}
