/** A scripted Docker Engine behind the client interface, and a mirror of it. */
import type { DockerClient, DockerContainer, DockerNetwork } from '../../driver/engine/docker.ts'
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
  engine: DockerEngine = { id: 'engine-1', swarm: 'none' }
  networks: readonly DockerNetwork[] = []
  containers: readonly DockerContainer[] = []
  stopped: readonly DockerContainer[] = []
  /** The labels by image id. */
  readonly images = new Map<string, Record<string, string>>([['image', {}]])
  /** The output of `docker inspect` by container id or name. */
  readonly descriptions = new Map<string, object>()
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

  readonly client: DockerClient = {
    hasSocket: () => this.isInstalled,
    ping: () => this.#respond('ping', () => {}),
    networks: (_, expected = [], unchanged = []) =>
      this.#respond('networks', () => {
        this.expected = expected
        this.unchanged = unchanged.map(({ id }) => id)
        return this.networks.map((one) => unchanged.find(({ id }) => id === one.id) ?? one)
      }),
    engine: () => this.#respond('engine', () => this.engine),
    release: async () => ({ version: '28.0.0', rootDir: '/var/lib/docker' }),
    containers: () => this.#respond('containers', () => [...this.containers]),
    stopped: () =>
      this.#respond('stopped', () =>
        this.stopped.map(({ id, endpoints }) => ({
          id,
          sharesNamespace: endpoints.length === 0,
          networks: endpoints.map((one) => ({ id: one.network, name: one.networkName })),
        })),
      ),
    start: (id) => this.#respond(`start ${id}`, () => this.onStart(id)),
    withLabel: (key) =>
      this.#respond('withLabel', () =>
        [...this.containers, ...this.stopped].filter(({ labels }) => key in labels),
      ),
    imageLabels: (id) => this.#respond(`image ${id}`, () => this.images.get(id)),
    owners: () => this.#respond('owners', () => ({ name: '', owners: [] })),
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

  /** Returns the output of `docker inspect`. */
  describe(id: string): object | undefined {
    const found = [...this.containers, ...this.stopped].find((one) => one.id === id)
    const networks = found?.endpoints.map((one) => [
      one.networkName,
      { NetworkID: one.network, EndpointID: one.id },
    ])
    const derived = found && {
      Name: `/${found.name}`,
      NetworkSettings: { Networks: Object.fromEntries(networks ?? []) },
    }
    const given = this.descriptions.get(id)
    return given === undefined ? derived : { Name: `/${id}`, ...derived, ...given }
  }

  count(request: string): number {
    return this.requests.filter((one) => one === request).length
  }

  emit(event: DockerEvent): void {
    for (const stream of this.streams) stream.handle(event)
  }

  endStreams(): void {
    for (const stream of this.streams) stream.ended()
    this.streams.clear()
  }

  /** Starts a mirror of this engine. */
  mirror(scope: Scope, { store, host }: { store: Store; host: string }): DockerMirror {
    return new DockerMirror(scope, { client: this.client, store, host, driver: 'midonet' })
  }

  async #respond<T>(request: string, result: () => T): Promise<T> {
    this.requests.push(request)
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
