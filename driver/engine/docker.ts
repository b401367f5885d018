/**
 * The Docker API client for reconciliation. Docker holds locks during a driver call, so only `hasLabel` and
 * `owners`, which take no lock, may be called from inside such a call.
 */

import createDebug from 'debug'
import Dockerode from 'dockerode'
import { errorMessage } from '../../text/error.ts'
import { canonicalAddress, formatBlock, parseBlock } from '../../topology/cidr.ts'
import { within } from '../error.ts'
import {
  type DockerEngine,
  type DockerService,
  isGone,
  readEngine,
  servicesReader,
  unlessGone,
  withoutPrefix,
} from './docker-swarm.ts'

const log = createDebug('midonet:driver')

/** Timeouts of the Docker API client. */
export const limits = {
  /** The timeout of a request. A hung engine must not block the reconciler. */
  timeoutMs: 10_000,
  /** The delay before the event stream is reopened. It doubles up to `retryMsMax`. */
  retryMs: 1_000,
  retryMsMax: 30_000,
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
  /** The labels with MidoNet's prefix. Drivers never receive labels, so the user probably meant options. */
  readonly labels?: readonly string[]
}

/** A running container and its endpoints. */
export interface DockerContainer {
  readonly id: string
  readonly name: string
  readonly labels: Readonly<Record<string, string>>
  /** The image's labels, which Docker merges into `labels`. Read only if the container has a MidoNet label. */
  readonly imageLabels?: Readonly<Record<string, string>> | undefined
  /** The container ports that Docker's built-in drivers publish, such as `80/tcp`. */
  readonly published?: readonly string[]
  readonly endpoints: readonly {
    readonly id: string
    readonly network: string
    readonly networkName: string
    /** The addresses, without prefix lengths. */
    readonly addresses: readonly string[]
  }[]
}

/** The containers of a network's endpoints. */
export interface EndpointOwners {
  readonly name: string
  readonly owners: readonly {
    readonly endpoint: string
    readonly name: string
    /** The container id, if Docker knows the name. */
    readonly container: string | undefined
  }[]
}

/** The part of the Docker API that the driver uses. Tests provide a fake. */
export interface DockerView {
  /**
   * Returns all networks that use `driver` (or `driver:<tag>`) as their network or IPAM driver. Networks in
   * `expected` that are missing from Docker's list are inspected individually, so a network that is absent
   * from the result does not exist on this engine. A listed network that is in `unchanged` is not inspected.
   * @throws DockerError if Docker is unreachable
   */
  networks(
    driver: string,
    expected?: readonly string[],
    unchanged?: readonly DockerNetwork[],
  ): Promise<readonly DockerNetwork[]>
  /** Returns the engine's identity. Call it after the request whose result it qualifies. @throws DockerError */
  engine?(): Promise<DockerEngine>
  /** Returns the running containers. @throws DockerError if Docker is unreachable */
  containers?(): Promise<readonly DockerContainer[]>
  /** Returns whether any container, running or stopped, has a label. @throws DockerError */
  hasLabel?(key: string): Promise<boolean>
  /** Returns a network's name and the containers of some endpoints, also while they start. @throws DockerError */
  owners?(network: string, endpoints: readonly string[]): Promise<EndpointOwners>
  /** Returns the output of `docker inspect`, or undefined if the container does not exist. @throws DockerError */
  describe?(id: string): Promise<unknown>
  /** Returns the Swarm's services, or undefined if this node is not the leader. @throws DockerError */
  services?(): Promise<readonly DockerService[] | undefined>
  /** Returns whether a service or task no longer exists, by requesting it directly. @throws DockerError */
  isGone?(kind: 'service' | 'task', id: string): Promise<boolean>
  /**
   * Calls `changed` whenever Docker may have changed an object of `types`, by default a network. Returns a
   * function that stops watching.
   */
  watch(changed: ChangeListener, types?: readonly EventType[]): () => void
}

/** `id` is the object, or undefined if any may have changed. `joined` is a container that has joined that network. */
export type ChangeListener = (id?: string, joined?: string) => void

/** The object types whose events can be watched. */
export type EventType = 'network' | 'container' | 'service' | 'node'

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

/** Options of the Docker API client. */
export interface DockerSettings {
  readonly timeoutMs?: number
  /** Whether the agent is a managed plugin. Docker must then be prompted to discover the untagged driver name. */
  readonly managed?: boolean
}

/** Returns a client for Docker's Unix socket. It connects on demand, so Docker may start later. */
export function openDocker(socketPath: string, settings: DockerSettings = {}): DockerView {
  const { timeoutMs = limits.timeoutMs, managed = false } = settings
  const docker = clientOf({ socketPath, timeout: timeoutMs })
  // The event stream can be idle for any length of time, so it has no timeout.
  const events = clientOf({ socketPath })
  const services = servicesReader(docker)
  const containers = containersReader(docker)
  const query = async <T>(what: string, response: Promise<T>): Promise<T> => {
    try {
      return await within(timeoutMs, 'request timed out', response)
    } catch (error) {
      const reason = errorMessage(error)
      const problem = `cannot query Docker at ${socketPath} for ${what}: ${reason}`
      throw new DockerError(problem, { cause: error })
    }
  }
  return {
    networks: (driver, expected = [], unchanged = []) =>
      query('its networks', readNetworks(docker, driver, expected, unchanged)),
    engine: () => query('its state', readEngine(docker, timeoutMs / 2)),
    containers: () => query('its containers', containers()),
    async hasLabel(key) {
      const listing = docker.listContainers({ all: true, filters: { label: [key] } })
      return (await query('its labelled containers', listing)).length > 0
    },
    owners: (network, endpoints) =>
      query(`network ${network}`, readOwners(docker, network, endpoints)),
    describe: (id) => query(`container ${id}`, unlessGone(docker.getContainer(id).inspect())),
    services: () => query('its services', services()),
    isGone: (kind, id) => query(`its ${kind} ${id}`, isGone(docker, kind, id)),
    watch(changed, types = ['network']) {
      if (!managed || !types.includes('network') || types.includes('container'))
        return watchEvents(events, changed, types)
      const all: ChangeListener = (...event) => {
        changed(...event)
        activate(docker)
      }
      return watchEvents(events, all, types)
    },
  }
}

/**
 * Creates a client for the given socket. DOCKER_HOST is hidden meanwhile, because docker-modem would prefer
 * it and would then also read the other variables of the Docker CLI.
 */
function clientOf(options: Dockerode.DockerOptions): Dockerode {
  const { DOCKER_HOST } = process.env
  delete process.env.DOCKER_HOST
  try {
    return new Dockerode(options)
  } finally {
    if (DOCKER_HOST !== undefined) process.env.DOCKER_HOST = DOCKER_HOST
  }
}

type Labels = DockerContainer['labels']

/** Returns a function that lists containers. Images are immutable, so their labels are cached while in use. */
function containersReader(docker: Dockerode): () => Promise<DockerContainer[]> {
  let known = new Map<string, Labels>()
  return async () => {
    const list = await docker.listContainers()
    const images = new Map<string, Labels>()
    for (const { ImageID: id, Labels: labels } of list) {
      if (images.has(id) || !Object.keys(labels ?? {}).some(isMidonetLabel)) continue
      const read = async () => (await unlessGone(docker.getImage(id).inspect()))?.Config?.Labels
      images.set(id, known.get(id) ?? (await read()) ?? {})
    }
    known = images
    return describeContainers(list, images)
  }
}

async function readOwners(
  docker: Dockerode,
  network: string,
  endpoints: readonly string[],
): Promise<EndpointOwners> {
  const { Name, Containers }: Dockerode.NetworkInspectInfo = await docker
    .getNetwork(network)
    .inspect()
  const wanted = new Set(endpoints)
  const listed = Object.entries(Containers ?? {}).filter(([, one]) => wanted.has(one.EndpointID))
  // An endpoint is listed under its container's id only after Join.
  const joining = listed.flatMap(([key, one]) => (key.startsWith('ep-') ? `^/?${one.Name}$` : []))
  const found =
    joining.length === 0
      ? []
      : await docker.listContainers({ all: true, filters: { name: joining } })
  const owners = listed.map(([key, { EndpointID: endpoint, Name: name }]) => ({
    endpoint,
    name,
    container: key.startsWith('ep-') ? found.find(({ Names }) => nameOf(Names) === name)?.Id : key,
  }))
  return { name: Name, owners }
}

function isMidonetLabel(key: string): boolean {
  return key.startsWith('org.midonet.')
}

function describeContainers(
  list: readonly Dockerode.ContainerInfo[],
  images: ReadonlyMap<string, Labels>,
): DockerContainer[] {
  return list.map(({ Id, ImageID, Names, Labels, Ports, NetworkSettings }) => ({
    id: Id,
    name: nameOf(Names ?? []) ?? Id.slice(0, 12),
    labels: Labels ?? {},
    ...(images.has(ImageID) && { imageLabels: images.get(ImageID) }),
    published: (Ports ?? []).flatMap((one) =>
      one.PublicPort ? `${one.PrivatePort}/${one.Type}` : [],
    ),
    endpoints: Object.entries(NetworkSettings?.Networks ?? {}).flatMap(([networkName, one]) => {
      const { EndpointID: id, NetworkID: network } = one
      const addresses = [one.IPAddress, one.GlobalIPv6Address].filter(Boolean).map(canonicalAddress)
      return id ? [{ id, network, networkName, addresses }] : []
    }),
  }))
}

/** Returns the container's name. The other names belong to links, such as `/web/db`. */
function nameOf(names: readonly string[]): string | undefined {
  return names.map((name) => name.replace(/^\//, '')).find((name) => !name.includes('/'))
}

/**
 * Lists volumes, which makes Docker scan for plugin sockets. Docker normally discovers a driver on demand,
 * but not if a managed plugin has the same name with the tag `:latest`.
 */
function activate(docker: Dockerode): void {
  docker.listVolumes().catch((error) => log('cannot trigger driver discovery: %s', error))
}

async function readNetworks(
  docker: Dockerode,
  driver: string,
  expected: readonly string[],
  unchanged: readonly DockerNetwork[],
): Promise<DockerNetwork[]> {
  const list = await docker.listNetworks()
  const listed = new Set(list.map(({ Id }) => Id))
  const matching = list.filter(
    (network) => isDriver(network.Driver, driver) || isDriver(network.IPAM?.Driver, driver),
  )
  const ids = [...matching.map(({ Id }) => Id), ...expected.filter((id) => !listed.has(id))]
  const networks: DockerNetwork[] = []
  const known = new Map(unchanged.flatMap((one) => (listed.has(one.id) ? [[one.id, one]] : [])))
  for (const id of ids) {
    const inspected = known.has(id) ? undefined : await unlessGone(docker.getNetwork(id).inspect())
    const network = inspected === undefined ? known.get(id) : describe(inspected)
    if (network !== undefined) networks.push(network)
  }
  return networks
}

function describe(network: Dockerode.NetworkInspectInfo): DockerNetwork {
  const config = network.IPAM?.Config ?? []
  const labels = Object.keys(network.Labels ?? {}).filter(isMidonetLabel)
  return {
    id: network.Id,
    name: network.Name,
    driver: network.Driver,
    ipamDriver: network.IPAM?.Driver ?? '',
    ...(network.Scope === 'swarm' && { swarm: true }),
    ...(labels.length > 0 && { labels }),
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

/** The events that change a listing. Health checks cause several others every few seconds for each container. */
const changingEvents = [
  ...['create', 'update', 'remove', 'destroy', 'prune', 'connect', 'disconnect'],
  ...['start', 'restart', 'stop', 'die', 'rename'],
] as const

interface DockerEvent {
  readonly Action?: string
  readonly Actor?: { readonly ID?: string; readonly Attributes?: { readonly container?: string } }
}

function readEvent(line: string): Parameters<ChangeListener> {
  try {
    const { Action, Actor }: DockerEvent = JSON.parse(line)
    return [Actor?.ID || undefined, Action === 'connect' ? Actor?.Attributes?.container : undefined]
  } catch {
    return []
  }
}

/** Subscribes to Docker's events and reconnects after Docker restarts. Returns a function that unsubscribes. */
function watchEvents(
  docker: Dockerode,
  changed: ChangeListener,
  types: readonly EventType[],
): () => void {
  let retryMs: number = limits.retryMs
  let timer: NodeJS.Timeout | undefined
  let stream: NodeJS.ReadableStream | undefined
  let stopped = false
  const reconnect = () => {
    if (stopped || timer !== undefined) return
    timer = setTimeout(() => {
      timer = undefined
      void follow()
    }, retryMs)
    timer.unref()
    retryMs = Math.min(retryMs * 2, limits.retryMsMax)
  }
  const follow = async () => {
    try {
      stream = await docker.getEvents({ filters: { type: [...types], event: [...changingEvents] } })
      if (stopped) return end(stream)
      retryMs = limits.retryMs
      // Anything may have changed while the stream was disconnected.
      changed()
      let partial = ''
      stream.on('data', (chunk) => {
        const lines = `${partial}${chunk}`.split('\n')
        partial = lines.pop() ?? ''
        for (const line of lines) changed(...readEvent(line))
      })
      stream.once('error', reconnect)
      stream.once('close', reconnect)
      stream.once('end', reconnect)
    } catch (error) {
      log('no events from Docker: %s', error)
      reconnect()
    }
  }
  void follow()
  return () => {
    stopped = true
    clearTimeout(timer)
    if (stream !== undefined) end(stream)
  }
}

function end(stream: NodeJS.ReadableStream): void {
  if ('destroy' in stream && typeof stream.destroy === 'function') stream.destroy()
}
