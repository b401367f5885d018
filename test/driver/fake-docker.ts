/** A scripted Docker Engine behind the client interface, and a mirror of it. */
import { join } from 'node:path'
import { DockerDirectory } from '../../driver/container/directory.ts'
import { Inspections } from '../../driver/container/inspections.ts'
import { ContainerRecords } from '../../driver/container/records.ts'
import { Selector } from '../../driver/container/select.ts'
import type {
  DockerClient,
  DockerContainer,
  DockerNetwork,
  EndpointOwner,
  InterfaceAddresses,
  NetworkSummary,
} from '../../driver/engine/docker.ts'
import { DockerError } from '../../driver/engine/docker.ts'
import type { DockerEvent, DockerEvents } from '../../driver/engine/docker-events.ts'
import type { DockerEngine, DockerService } from '../../driver/engine/docker-swarm.ts'
import { DockerMirror } from '../../driver/engine/mirror.ts'
import type { Scope } from '../../runtime/scope.ts'
import type { Store } from '../../topology/store/store.ts'

/** The state is public, and a test changes it between requests. */
export class FakeDocker {
  isInstalled = true
  unreachable = false
  rootDir = '/var/lib/docker'
  version = '28.0.0'
  engine: DockerEngine = { id: 'engine-1', swarm: 'none' }
  networks: readonly DockerNetwork[] = []
  /** The networks of other drivers. The default bridge has the id `other`. */
  foreign: readonly NetworkSummary[] = [
    { id: 'other', name: 'bridge', driver: 'bridge', isIngress: false, options: {}, labels: {} },
  ]
  /** The addresses of containers on those networks, by `NETWORK CONTAINER`. */
  readonly addresses = new Map<string, InterfaceAddresses>()
  containers: readonly DockerContainer[] = []
  stopped: readonly DockerContainer[] = []
  /** The labels by image id. */
  readonly images = new Map<string, Record<string, string>>([['image', {}]])
  /** The output of `docker inspect` by container id or name. */
  readonly descriptions = new Map<string, object>()
  /** The containers of joining endpoints by endpoint id. */
  readonly owners = new Map<string, EndpointOwner>()
  services: readonly DockerService[] | undefined
  /** The services and tasks whose deletion Docker confirms. */
  readonly gone = new Set<string>()
  /** All requests, such as `containers` or `describe ID`. Those in `failing` fail, and those in `hanging` never end. */
  readonly requests: string[] = []
  readonly failing = new Set<string>()
  readonly hanging = new Set<string>()
  /** The arguments of the last listing of networks. */
  expected: readonly string[] = []
  unchanged: readonly string[] = []
  readonly streams = new Set<DockerEvents>()
  onStart: (id: string) => void = () => {}
  #silence: { readonly ended: Promise<void>; readonly end: () => void } | undefined

  readonly client: DockerClient = {
    hasSocket: () => this.isInstalled,
    ping: () => this.#respond('ping', () => {}),
    networks: (_, expected = [], unchanged = []) =>
      this.#respond('networks', () => {
        this.expected = expected
        this.unchanged = unchanged.map(({ id }) => id)
        return this.networks.map(
          (network) => unchanged.find(({ id }) => id === network.id) ?? network,
        )
      }),
    summaries: () =>
      this.#respond('summaries', () => [
        ...this.networks.map(({ id, name, driver, labels = {} }) => ({
          id,
          name,
          driver,
          labels,
          isIngress: false,
          options: {},
        })),
        ...this.foreign,
      ]),
    addressesOn: (network, container) =>
      this.#respond('addressesOn', () => this.addresses.get(`${network} ${container}`)),
    service: (id) => this.#respond('service', () => this.services?.find((one) => one.id === id)),
    engine: () => this.#respond('engine', () => this.engine),
    hasAuthorization: () => this.#respond('authorization', () => false),
    hasIngress: () => this.#respond('ingress', () => true),
    release: () =>
      this.#respond('release', () => ({ version: this.version, rootDir: this.rootDir })),
    containers: () => this.#respond('containers', () => [...this.containers]),
    stopped: () =>
      this.#respond('stopped', () =>
        this.stopped.map(({ id, endpoints }) => ({
          id,
          sharesNamespace: endpoints.length === 0,
          networks: endpoints.map((endpoint) => ({
            id: endpoint.network,
            name: endpoint.networkName,
          })),
        })),
      ),
    start: (id) => this.#respond(`start ${id}`, () => this.onStart(id)),
    allContainers: () =>
      this.#respond('allContainers', () => [...this.containers, ...this.stopped]),
    imageLabels: (id) => this.#respond(`image ${id}`, () => this.images.get(id)),
    ownerOf: (network, endpoint) => this.#respond('ownerOf', () => this.ownerOf(network, endpoint)),
    describe: (id) => this.#respond(`describe ${id}`, () => this.describe(id)),
    services: () => this.#respond('services', () => this.services),
    isGone: (kind, id) => this.#respond(`${kind} ${id}`, () => this.gone.has(id)),
    subscribe: (events) =>
      this.#respond('subscribe', () => {
        this.streams.add(events)
        return () => void this.streams.delete(events)
      }),
    createJobNetwork: ({ id }) => this.#respond(`create job ${id}`, () => `network-${id}`),
    removeJob: (id) => this.#respond(`remove job ${id}`, () => true),
    removeJobNetwork: (id) => this.#respond(`remove job network ${id}`, () => true),
    discoverPlugins: () => this.#respond('discoverPlugins', () => {}),
  }

  /** An endpoint that no container has belongs to one without labels, which is named like the endpoint's short id. */
  ownerOf(network: string, endpoint: string): EndpointOwner | undefined {
    if (this.owners.has(endpoint)) return this.owners.get(endpoint)
    const name = this.networks.find(({ id }) => id === network)?.name ?? 'red'
    const container = [...this.containers, ...this.stopped].find(({ endpoints }) =>
      endpoints.some(({ id }) => id === endpoint),
    )
    const unlisted = {
      id: `of-${endpoint}`,
      name: endpoint.slice(0, 12),
      labels: {},
      image: 'image',
    }
    return { container: container ?? { ...unlisted, endpoints: [] }, network: name }
  }

  /** Returns the output of `docker inspect`. */
  describe(id: string): object | undefined {
    const found = [...this.containers, ...this.stopped].find((container) => container.id === id)
    const networks = found?.endpoints.map((endpoint) => [
      endpoint.networkName,
      { NetworkID: endpoint.network, EndpointID: endpoint.id },
    ])
    const derived = found && {
      Name: `/${found.name}`,
      Image: found.image,
      Config: { Labels: found.labels },
      NetworkSettings: { Networks: Object.fromEntries(networks ?? []) },
    }
    const given = this.descriptions.get(id)
    return given === undefined ? derived : { Name: `/${id}`, ...derived, ...given }
  }

  count(request: string): number {
    return this.requests.filter((received) => received === request).length
  }

  emit(event: DockerEvent): void {
    for (const stream of this.streams) stream.handle(event)
  }

  /** Delays all responses until `resume`, as a starting Docker does. */
  hang(): void {
    let end = () => {}
    const ended = new Promise<void>((resolve) => {
      end = resolve
    })
    this.#silence = { ended, end }
  }

  resume(): void {
    this.#silence?.end()
    this.#silence = undefined
  }

  endStreams(): void {
    for (const stream of this.streams) stream.ended()
    this.streams.clear()
  }

  /** Starts a mirror of this engine. */
  mirror(scope: Scope, { store, host }: { store: Store; host: string }): DockerMirror {
    return new DockerMirror(scope, { client: this.client, store, host, driver: 'midonet' })
  }

  /** Starts the records of this engine's containers, without the loops that apply filters or take the inventory. */
  records(scope: Scope, docker: DockerMirror, { store }: { store: Store }, root: string) {
    const records = new ContainerRecords(scope, { store, stateDir: root })
    const dockerSocket = join(root, 'docker.sock')
    return {
      records,
      inspections: new Inspections(scope, { docker, store, records }),
      directory: new DockerDirectory(scope, { docker, records, root, dockerSocket }),
      selector: new Selector({ reader: store, names: docker.names, records }),
    }
  }

  async #respond<T>(request: string, result: () => T): Promise<T> {
    this.requests.push(request)
    if (this.#silence !== undefined) await this.#silence.ended
    if (this.hanging.has(request)) await new Promise(() => {})
    if (this.unreachable || !this.isInstalled) throw new DockerError('Docker does not respond')
    if (this.failing.has(request)) throw new DockerError(`Docker has failed at ${request}`)
    return result()
  }
}

/** Returns a running container of the image `image`, with one endpoint on the network `red`. */
export function dockerContainer(
  id: string,
  name: string,
  {
    endpoint,
    network,
    labels = {},
  }: { endpoint: string; network: string; labels?: Record<string, string> },
): DockerContainer {
  const endpoints = [{ id: endpoint, network, networkName: 'red', addresses: [] }]
  return { id, name, labels, image: 'image', endpoints }
}
