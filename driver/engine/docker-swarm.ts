/** The Swarm part of the Docker API client: services, tasks, and whether this node is a manager. */
import type Dockerode from 'dockerode'
import { tunnelPorts } from '../../packet/vxlan.ts'
import { within } from '../error.ts'

/** A Swarm service. */
export interface DockerService {
  readonly id: string
  readonly name: string
  /**
   * The VIP on each network, or none in endpoint mode dnsrr. The first network carries the default route of
   * the tasks.
   */
  readonly virtualIps: readonly DockerAddress[]
  /** The other names that resolve to a VIP, such as the short name of a stack's service. */
  readonly aliases?: readonly { readonly network: string; readonly name: string }[]
  /** The keys of the service's own labels that its containers lack. */
  readonly ownLabels?: readonly string[]
  /** The ports that are published on all hosts (ingress mode). */
  readonly ports: readonly DockerPort[]
  readonly tasks: readonly DockerTask[]
  /** The ids of tasks that have ended or whose node is down. */
  readonly ended?: readonly string[]
}

/** A task of a service, which is a single container. */
export interface DockerTask {
  readonly id: string
  /** Whether Docker reports the task as running. With a health check, this implies that the check has passed. */
  readonly running: boolean
  /** Whether the task is being shut down or replaced. */
  readonly ending: boolean
  /** The address on each network, without a prefix length. */
  readonly addresses: readonly DockerAddress[]
}

/** An address on a network. */
export interface DockerAddress {
  readonly network: string
  readonly address: string
}

/** A mapping from a host port to a service port. */
export interface DockerPort {
  readonly protocol: string
  readonly hostPort: number
  readonly port: number
}

/** The identity of a Docker Engine and the extent of its view of the Swarm. */
export interface DockerEngine {
  /** The engine id, which is stable across restarts and upgrades. */
  readonly id: string
  /**
   * The Swarm networks that the engine currently lists. `none`: it is not in a Swarm. `own`: only the
   * networks of its tasks, as on a worker or on a manager without a leader. `all`: every network.
   */
  readonly swarm: 'none' | 'own' | 'all'
  /** The UDP port of the Swarm's overlay networks. Only a manager reports it. */
  readonly overlayPort?: number
}

/**
 * Reads the engine's identity. A manager without a leader lists only the networks of its tasks and reports no
 * error. Listing the nodes fails in that state, so it serves as a probe, with a timeout of `nodesMs`.
 */
export async function readEngine(docker: Dockerode, nodesMs: number): Promise<DockerEngine> {
  const { ID: id = '', Swarm }: { ID?: string; Swarm?: SwarmInfo } = await docker.info()
  if (!Swarm?.LocalNodeState || Swarm.LocalNodeState === 'inactive') return { id, swarm: 'none' }
  if (Swarm.ControlAvailable !== true || Swarm.Error) return { id, swarm: 'own' }
  const hasLeader = within(nodesMs, 'the Swarm is not responding', docker.listNodes()).then(
    () => true,
    () => false,
  )
  // A Swarm from before Docker 19.03 reports 0.
  const port = Swarm.Cluster && { overlayPort: Swarm.Cluster.DataPathPort || tunnelPorts.vxlan }
  return { id, swarm: (await hasLeader) ? 'all' : 'own', ...port }
}

/** The fields of `GET /info` that are used. */
interface SwarmInfo {
  readonly LocalNodeState?: string
  readonly ControlAvailable?: boolean
  readonly Cluster?: { readonly DataPathPort?: number }
  readonly Error?: string
}

/** Returns whether this node has set up the Swarm's ingress network, which can have any name. */
export async function hasIngress(docker: Dockerode): Promise<boolean> {
  const ingress = (await docker.listNetworks()).find(({ Ingress }) => Ingress)
  const inspected = ingress && (await unlessGone(docker.getNetwork(ingress.Id).inspect()))
  // The endpoint has this key only after Join, in which the overlay driver opens its port.
  return inspected?.Containers?.[`${ingress?.Name}-sbox`] !== undefined
}

/** Returns Docker's response, or undefined if the object does not exist. */
export async function unlessGone<T>(response: Promise<T>): Promise<T | undefined> {
  try {
    return await response
  } catch (error) {
    if (error instanceof Error && 'statusCode' in error && error.statusCode === 404)
      return undefined
    throw error
  }
}

/** Returns whether a service or task no longer exists. The request succeeds only while the Swarm has a leader. */
export async function isGone(
  docker: Dockerode,
  kind: 'service' | 'task',
  id: string,
): Promise<boolean> {
  const object = kind === 'service' ? docker.getService(id) : docker.getTask(id)
  return (await unlessGone(object.inspect())) === undefined
}

/** Returns a function that reads the services if this node is a manager. Docker forwards the requests to the leader. */
export function servicesReader(
  docker: Dockerode,
): () => Promise<readonly DockerService[] | undefined> {
  let isManager = false
  return async () => {
    isManager ||= (await docker.info()).Swarm?.ControlAvailable === true
    if (!isManager) return undefined
    try {
      return await readServices(docker, await docker.listNodes())
    } catch (error) {
      isManager = false
      // The node is no longer a manager, or the Swarm has no leader.
      if (isUnavailable(error)) return undefined
      throw error
    }
  }
}

/** Reads the settings of a service, if it exists and this node is a manager. */
export async function readService(
  docker: Dockerode,
  id: string,
): Promise<Pick<DockerService, 'name' | 'ownLabels' | 'ports'> | undefined> {
  const service: Dockerode.Service | undefined = await unlessGone(
    docker.getService(id).inspect(),
  ).catch((error) => (isUnavailable(error) ? undefined : Promise.reject(error)))
  const ports = (service?.Endpoint?.Ports ?? []).flatMap(describePort)
  return service && { name: service.Spec?.Name ?? id, ownLabels: ownLabelsOf(service.Spec), ports }
}

function isUnavailable(error: unknown): boolean {
  return error instanceof Error && 'statusCode' in error && error.statusCode === 503
}

async function readServices(
  docker: Dockerode,
  nodes: readonly SwarmNode[],
): Promise<readonly DockerService[]> {
  const wanted = ['running', 'shutdown', 'remove']
  const [services, tasks]: [Dockerode.Service[], Task[]] = await Promise.all([
    docker.listServices(),
    docker.listTasks({ filters: { 'desired-state': wanted } }),
  ])
  const lost = new Set(nodes.filter(({ Status }) => Status?.State === 'down').map(({ ID }) => ID))
  const isLost = ({ NodeID }: Task) => NodeID !== undefined && lost.has(NodeID)
  const described = services.map(({ ID, Spec, Endpoint }) => ({
    id: ID,
    name: Spec?.Name ?? ID,
    virtualIps: (Endpoint?.VirtualIPs ?? []).flatMap(({ NetworkID, Addr }) =>
      NetworkID && Addr ? [{ network: NetworkID, address: withoutPrefix(Addr) }] : [],
    ),
    aliases: aliasesOf(Spec),
    ownLabels: ownLabelsOf(Spec),
    ports: (Endpoint?.Ports ?? []).flatMap(describePort),
    ...describeTasks(
      tasks.filter(({ ServiceID }) => ServiceID === ID),
      isLost,
    ),
  }))
  return described.some(needsOrder) ? inOrder(docker, described) : described
}

function ownLabelsOf(spec: Dockerode.ServiceSpec | undefined): readonly string[] {
  const template = spec?.TaskTemplate
  const inherited = template && 'ContainerSpec' in template ? template.ContainerSpec?.Labels : {}
  return Object.keys(spec?.Labels ?? {}).filter((key) => inherited?.[key] === undefined)
}

/** Docker has replaced each network's name with its id. Clients before API 1.25 set the networks on the service. */
function aliasesOf(spec: Dockerode.ServiceSpec | undefined): NonNullable<DockerService['aliases']> {
  return (spec?.TaskTemplate?.Networks ?? spec?.Networks ?? []).flatMap(
    ({ Target = '', Aliases }) => (Aliases ?? []).map((name) => ({ network: Target, name })),
  )
}

/** Returns whether a service publishes ports and has several networks besides `ingress`. */
function needsOrder({ ports, virtualIps }: DockerService): boolean {
  return ports.length > 0 && virtualIps.length > 2
}

/** Sorts the VIPs by network name, because Docker puts a container's default route on the first network by name. */
async function inOrder(
  docker: Dockerode,
  services: readonly DockerService[],
): Promise<readonly DockerService[]> {
  const names = new Map((await docker.listNetworks()).map(({ Id, Name }) => [Id, Name]))
  const nameOf = ({ network }: DockerAddress) => names.get(network) ?? ''
  return services.map((service) => ({
    ...service,
    virtualIps: service.virtualIps.toSorted((a, b) => (nameOf(a) < nameOf(b) ? -1 : 1)),
  }))
}

function describePort({
  Protocol,
  TargetPort,
  PublishedPort,
  PublishMode,
}: Dockerode.PortConfig): DockerPort[] {
  if (PublishMode !== 'ingress' || !Protocol || !TargetPort || !PublishedPort) return []
  return [{ protocol: Protocol, hostPort: PublishedPort, port: TargetPort }]
}

/** The node fields that are used. Dockerode's types lack some of them. */
interface SwarmNode {
  readonly ID: string
  readonly Status?: { readonly State?: string }
}

/** The task fields that are used. Dockerode has no type for tasks. */
interface Task {
  readonly ID: string
  readonly ServiceID?: string
  readonly NodeID?: string
  readonly DesiredState?: string
  readonly Status?: { readonly State?: string }
  readonly NetworksAttachments?: readonly {
    readonly Network?: { readonly ID?: string }
    readonly Addresses?: readonly string[]
  }[]
}

/** Separates live tasks from ended tasks, which stay in Docker's list for a while. */
function describeTasks(
  all: readonly Task[],
  isLost: (task: Task) => boolean,
): Pick<DockerService, 'tasks' | 'ended'> {
  const hasEnded = (task: Task) =>
    isLost(task) || (task.DesiredState !== 'running' && task.Status?.State !== 'running')
  return {
    tasks: all.filter((task) => !hasEnded(task)).map(describeTask),
    ended: all.filter(hasEnded).map(({ ID }) => ID),
  }
}

function describeTask({ ID, DesiredState, Status, NetworksAttachments }: Task): DockerTask {
  const running = Status?.State === 'running'
  const ending = DesiredState !== 'running'
  const addresses = (NetworksAttachments ?? []).flatMap(({ Network, Addresses }) =>
    (Addresses ?? []).map((address) => ({
      network: Network?.ID ?? '',
      address: withoutPrefix(address),
    })),
  )
  return { id: ID, running, ending, addresses }
}

/** Removes the prefix length from an address in Docker's format. */
export function withoutPrefix(address: string | undefined): string {
  return address?.split('/')[0] ?? ''
}
