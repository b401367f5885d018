/** The Swarm part of the Docker API client: services, tasks, and whether this node is the leader. */
import type Dockerode from 'dockerode'
import { within } from '../error.ts'

/** A service of Swarm. */
export interface DockerService {
  readonly id: string
  readonly name: string
  /**
   * Its own address on each network; none in endpoint mode dnsrr. First the network by which its
   * tasks answer the world.
   */
  readonly virtualIps: readonly DockerAddress[]
  /** What is published on all hosts (mode ingress). */
  readonly ports: readonly DockerPort[]
  readonly tasks: readonly DockerTask[]
  /** Tasks that Docker says are over, or whose node it says is down. */
  readonly ended?: readonly string[]
}

/** A task of a service: one container, on one host. */
export interface DockerTask {
  readonly id: string
  /** Docker says so; of a container with a health check when that succeeds. */
  readonly running: boolean
  /** It is to end, or to make room for another. */
  readonly ending: boolean
  /** On each network, without prefix length. */
  readonly addresses: readonly DockerAddress[]
}

export interface DockerAddress {
  readonly network: string
  readonly address: string
}

/** A port of the hosts, and the port of a service that it leads to. */
export interface DockerPort {
  readonly protocol: string
  readonly hostPort: number
  readonly port: number
}

/** Who answers for Docker, and how much that answer says of a Swarm. */
export interface DockerEngine {
  /** The engine's own number; it keeps that over restarts and upgrades. */
  readonly id: string
  /**
   * Which of a Swarm's networks it knows now: it is in no Swarm; those of its own tasks, like a manager
   * without a leader; or all of them.
   */
  readonly swarm: 'none' | 'own' | 'all'
}

/**
 * What the engine is. A manager whose Swarm has no leader answers with its own networks alone, and
 * without an error, so the Swarm's nodes are asked for, too, for at most `nodesMs`: that question fails
 * then.
 */
export async function readEngine(docker: Dockerode, nodesMs: number): Promise<DockerEngine> {
  const { ID: id = '', Swarm }: { ID?: string; Swarm?: SwarmInfo } = await docker.info()
  if (!Swarm?.LocalNodeState || Swarm.LocalNodeState === 'inactive') return { id, swarm: 'none' }
  if (Swarm.ControlAvailable !== true || Swarm.Error) return { id, swarm: 'own' }
  const isLed = within(nodesMs, 'the Swarm is not responding', docker.listNodes()).then(
    () => true,
    () => false,
  )
  return { id, swarm: (await isLed) ? 'all' : 'own' }
}

/** What of `GET /info` is read. */
interface SwarmInfo {
  readonly LocalNodeState?: string
  readonly ControlAvailable?: boolean
  readonly Error?: string
}

/** Returns Docker's response, or undefined if the object does not exist. */
export async function unlessGone<T>(answer: Promise<T>): Promise<T | undefined> {
  try {
    return await answer
  } catch (error) {
    if (error instanceof Error && 'statusCode' in error && error.statusCode === 404)
      return undefined
    throw error
  }
}

/** Asks for one thing of the Swarm, which only its leader can answer for. */
export async function isGone(
  docker: Dockerode,
  kind: 'service' | 'task',
  id: string,
): Promise<boolean> {
  const one = kind === 'service' ? docker.getService(id) : docker.getTask(id)
  return (await unlessGone(one.inspect())) === undefined
}

/** Reads services where the Swarm is led; the number of this node is asked for once. */
export function servicesReader(
  docker: Dockerode,
): () => Promise<readonly DockerService[] | undefined> {
  let self: string | undefined
  return async () => {
    if (self === undefined) {
      const { Swarm } = await docker.info()
      if (Swarm?.ControlAvailable !== true) return undefined
      self = Swarm.NodeID
    }
    try {
      const nodes: SwarmNode[] = await docker.listNodes()
      const own = nodes.find(({ ID }) => ID === self)
      // It has left, and may have joined another Swarm.
      if (own === undefined) self = undefined
      if (own?.ManagerStatus?.Leader !== true) return undefined
      return await readServices(docker, nodes)
    } catch (error) {
      self = undefined
      // It manages no Swarm any more, or its Swarm has no leader.
      if (error instanceof Error && 'statusCode' in error && error.statusCode === 503)
        return undefined
      throw error
    }
  }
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
    ports: (Endpoint?.Ports ?? []).flatMap(describePort),
    ...describeTasks(
      tasks.filter(({ ServiceID }) => ServiceID === ID),
      isLost,
    ),
  }))
  return described.some(needsOrder) ? inOrder(docker, described) : described
}

/** Besides `ingress`, which has an address of each service that publishes, too. */
function needsOrder({ ports, virtualIps }: DockerService): boolean {
  return ports.length > 0 && virtualIps.length > 2
}

/** Of several networks, Docker gives a container its default route by the one whose name is first. */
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

/** What of Docker's nodes is read; its types have less. */
interface SwarmNode {
  readonly ID: string
  readonly Status?: { readonly State?: string }
  readonly ManagerStatus?: { readonly Leader?: boolean }
}

/** What of Docker's tasks is read; its types have none. */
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

/** Those that have ended stay in Docker's list for a while. */
function describeTasks(
  all: readonly Task[],
  isLost: (task: Task) => boolean,
): Pick<DockerService, 'tasks' | 'ended'> {
  const isOver = (task: Task) =>
    isLost(task) || (task.DesiredState !== 'running' && task.Status?.State !== 'running')
  return {
    tasks: all.filter((task) => !isOver(task)).map(describeTask),
    ended: all.filter(isOver).map(({ ID }) => ID),
  }
}

function describeTask({ ID, DesiredState, Status, NetworksAttachments }: Task): DockerTask {
  const running = Status?.State === 'running'
  const ending = DesiredState !== 'running'
  const addresses = (NetworksAttachments ?? []).flatMap(({ Network, Addresses }) =>
    (Addresses ?? []).map((one) => ({ network: Network?.ID ?? '', address: withoutPrefix(one) })),
  )
  return { id: ID, running, ending, addresses }
}

/** Of an address as Docker writes it. */
export function withoutPrefix(address: string | undefined): string {
  return address?.split('/')[0] ?? ''
}
