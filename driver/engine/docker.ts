/**
 * The Docker API client for reconciliation. Docker holds locks during a driver call, so only `hasLabel`,
 * which takes no lock, may be called from inside such a call.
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

export const limits = {
  /** For one answer; a hung engine must not hang the reconciler. */
  answerMs: 10_000,
  /** Pause before events are asked for again; doubles up to the second figure. */
  retryMs: 1_000,
  retryMsMax: 30_000,
} as const

/** An endpoint as Docker knows it. */
export interface DockerEndpoint {
  readonly id: string
  /** Container name; the endpoint's own id when no container has it yet. */
  readonly container: string
  /** Without prefix lengths. */
  readonly addresses: readonly string[]
}

/** A network as Docker knows it, with what uses its addresses. */
export interface DockerNetwork {
  readonly id: string
  readonly name: string
  readonly driver: string
  readonly ipamDriver: string
  /** Of all hosts of a Swarm: known to its managers, and to hosts with tasks on it. */
  readonly swarm?: boolean
  readonly subnets: readonly string[]
  /** Gateways and auxiliary addresses, without prefix lengths. */
  readonly reserved: readonly string[]
  readonly endpoints: readonly DockerEndpoint[]
  /** Labels in our name. Docker's drivers read none: what they say was meant as an option. */
  readonly labels?: readonly string[]
}

/** A container that runs, and what it has of networks. */
export interface DockerContainer {
  readonly id: string
  readonly name: string
  readonly labels: Readonly<Record<string, string>>
  /** Docker merges these into `labels`. Read only for a container that has a label of ours. */
  readonly imageLabels?: Readonly<Record<string, string>> | undefined
  readonly endpoints: readonly {
    readonly id: string
    readonly network: string
    readonly networkName: string
    /** Without prefix lengths. */
    readonly addresses: readonly string[]
  }[]
}

/** Where to ask Docker. Tests give their own. */
export interface DockerView {
  /**
   * All networks that have `driver` (or `driver:<tag>`) as their driver or for their addresses. Those of
   * `expected` that Docker's list lacks are asked for by themselves: one that is not among the answer
   * is gone, as far as this engine knows.
   * @throws DockerError when Docker cannot be asked
   */
  networks(driver: string, expected?: readonly string[]): Promise<readonly DockerNetwork[]>
  /** Ask it after the question whose answer it is to weigh. @throws DockerError */
  engine?(): Promise<DockerEngine>
  /** All that run. @throws DockerError when Docker cannot be asked */
  containers?(): Promise<readonly DockerContainer[]>
  /** Whether any container, running or not, has a label. @throws DockerError */
  hasLabel?(key: string): Promise<boolean>
  /** One of them as `docker inspect` shows it; undefined when there is none. @throws DockerError */
  describe?(id: string): Promise<unknown>
  /** The Swarm's services; undefined where it is not led. @throws DockerError */
  services?(): Promise<readonly DockerService[] | undefined>
  /** Returns whether a service or task no longer exists, by requesting it directly. @throws DockerError */
  isGone?(kind: 'service' | 'task', id: string): Promise<boolean>
  /**
   * Calls `changed` whenever Docker may have changed a network, or something else of `types`.
   * Returns the way to stop.
   */
  watch(changed: () => void, types?: readonly EventType[]): () => void
}

export type EventType = 'network' | 'container' | 'service' | 'node'

/** Docker cannot be asked. `cause` is what came instead of an answer. */
export class DockerError extends Error {
  override readonly name = 'DockerError'
  readonly code = 'DOCKER_UNREACHABLE'
}

/**
 * Whether a driver's name, as Docker shows it, is `driver`: managed plugins carry their tag, and
 * without an alias where they came from.
 */
export function isDriver(name: string | undefined, driver: string): boolean {
  const last = name?.split('/').at(-1)
  return last === driver || last?.startsWith(`${driver}:`) === true
}

export interface DockerSettings {
  readonly answerMs?: number
  /** Whether this is a managed plugin, whose plain name Docker must be made to see. */
  readonly managed?: boolean
}

/** Docker at a unix socket. Nothing is asked until it is used, so Docker may come later. */
export function openDocker(socketPath: string, settings: DockerSettings = {}): DockerView {
  const { answerMs = limits.answerMs, managed = false } = settings
  const docker = clientOf({ socketPath, timeout: answerMs })
  // Events come when they come: no timeout.
  const events = clientOf({ socketPath })
  const services = servicesReader(docker)
  const containers = containersReader(docker)
  const ask = async <T>(what: string, answer: Promise<T>): Promise<T> => {
    try {
      return await within(answerMs, 'request timed out', answer)
    } catch (error) {
      const reason = errorMessage(error)
      const problem = `cannot query Docker at ${socketPath} for ${what}: ${reason}`
      throw new DockerError(problem, { cause: error })
    }
  }
  return {
    networks: (driver, expected = []) =>
      ask('its networks', readNetworks(docker, driver, expected)),
    engine: () => ask('its state', readEngine(docker, answerMs / 2)),
    containers: () => ask('its containers', containers()),
    async hasLabel(key) {
      const listing = docker.listContainers({ all: true, filters: { label: [key] } })
      return (await ask('its labelled containers', listing)).length > 0
    },
    describe: (id) => ask(`container ${id}`, unlessGone(docker.getContainer(id).inspect())),
    services: () => ask('its services', services()),
    isGone: (kind, id) => ask(`its ${kind} ${id}`, isGone(docker, kind, id)),
    watch(changed, types = ['network']) {
      if (!managed || !types.includes('network') || types.includes('container'))
        return watchEvents(events, changed, types)
      const all = () => {
        changed()
        activate(docker)
      }
      return watchEvents(events, all, types)
    },
  }
}

/**
 * Asks at the socket that it is given, whatever DOCKER_HOST says: docker-modem prefers that, and with it
 * reads the other variables of Docker's command line.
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

/** Images do not change, so the labels of those in use are read once. */
function containersReader(docker: Dockerode): () => Promise<DockerContainer[]> {
  let known = new Map<string, Labels>()
  return async () => {
    const list = await docker.listContainers()
    const images = new Map<string, Labels>()
    for (const { ImageID: id, Labels: labels } of list) {
      if (images.has(id) || !Object.keys(labels ?? {}).some(isOwnLabel)) continue
      const read = async () => (await unlessGone(docker.getImage(id).inspect()))?.Config?.Labels
      images.set(id, known.get(id) ?? (await read()) ?? {})
    }
    known = images
    return describeContainers(list, images)
  }
}

function isOwnLabel(key: string): boolean {
  return key.startsWith('org.midonet.')
}

function describeContainers(
  list: readonly Dockerode.ContainerInfo[],
  images: ReadonlyMap<string, Labels>,
): DockerContainer[] {
  return list.map(({ Id, ImageID, Names, Labels, NetworkSettings }) => ({
    id: Id,
    name: nameOf(Names ?? []) ?? Id.slice(0, 12),
    labels: Labels ?? {},
    ...(images.has(ImageID) && { imageLabels: images.get(ImageID) }),
    endpoints: Object.entries(NetworkSettings?.Networks ?? {}).flatMap(([networkName, one]) => {
      const { EndpointID: id, NetworkID: network } = one
      const addresses = [one.IPAddress, one.GlobalIPv6Address].filter(Boolean).map(canonicalAddress)
      return id ? [{ id, network, networkName, addresses }] : []
    }),
  }))
}

/** Its own; others are of links, such as `/web/db`. */
function nameOf(names: readonly string[]): string | undefined {
  return names.map((name) => name.replace(/^\//, '')).find((name) => !name.includes('/'))
}

/**
 * Makes Docker look for drivers by their sockets, which it does for a list of volumes. It finds a
 * driver of a plain name by itself, but not beside a managed plugin called the same with `:latest`.
 */
function activate(docker: Dockerode): void {
  docker.listVolumes().catch((error) => log('cannot trigger driver discovery: %s', error))
}

async function readNetworks(
  docker: Dockerode,
  driver: string,
  expected: readonly string[],
): Promise<DockerNetwork[]> {
  const list = await docker.listNetworks()
  const listed = new Set(list.map(({ Id }) => Id))
  const ours = list.filter(
    (network) => isDriver(network.Driver, driver) || isDriver(network.IPAM?.Driver, driver),
  )
  const ids = [...ours.map(({ Id }) => Id), ...expected.filter((id) => !listed.has(id))]
  const networks: DockerNetwork[] = []
  for (const id of ids) {
    const network = await unlessGone(docker.getNetwork(id).inspect())
    if (network !== undefined) networks.push(describe(network))
  }
  return networks
}

function describe(network: Dockerode.NetworkInspectInfo): DockerNetwork {
  const config = network.IPAM?.Config ?? []
  const labels = Object.keys(network.Labels ?? {}).filter(isOwnLabel)
  return {
    id: network.Id,
    name: network.Name,
    driver: network.Driver,
    ipamDriver: network.IPAM?.Driver ?? '',
    ...(network.Scope === 'swarm' && { swarm: true }),
    ...(labels.length > 0 && { labels }),
    subnets: config.flatMap(({ Subnet }) => (Subnet ? canonicalSubnet(Subnet) : [])),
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

/** Docker up to 28 shows subnets and addresses as they were typed. */
function canonicalSubnet(text: string): string {
  const block = parseBlock(text)
  return block === undefined ? text : formatBlock(block)
}

/** Follows Docker's events for as long as wanted, also over Docker's own restarts. */
function watchEvents(
  docker: Dockerode,
  changed: () => void,
  types: readonly EventType[],
): () => void {
  let retryMs: number = limits.retryMs
  let timer: NodeJS.Timeout | undefined
  let stream: NodeJS.ReadableStream | undefined
  let stopped = false
  const again = () => {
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
      stream = await docker.getEvents({ filters: { type: [...types] } })
      if (stopped) return end(stream)
      retryMs = limits.retryMs
      // Docker is here (again): it may have changed anything meanwhile.
      changed()
      stream.on('data', changed)
      stream.once('error', again)
      stream.once('close', again)
      stream.once('end', again)
    } catch (error) {
      log('no events from Docker: %s', error)
      again()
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
