/**
 * Docker's networks and running containers. A network's listing can omit running containers, for example after a
 * Docker restart with live restore, and can include endpoints whose container is gone.
 */
import type { DriverContext } from '../context.ts'
import type { DockerContainer, DockerNetwork, DockerView } from '../engine/docker.ts'
import { type HostConfig, isStopped, readHostConfig } from './host-config.ts'

/** The most containers that one pass inspects. The others follow in later passes. */
const inspectionsMax = 256

/** A running container. `config` is known if it has an endpoint in the store and was inspected. */
export type RunningContainer = DockerContainer & { readonly config?: HostConfig | undefined }

/** Docker's state, as one pass sees it. */
export interface DockerState {
  /** The networks, including the endpoints that appear only in the container list. */
  readonly networks: readonly DockerNetwork[]
  readonly containers: readonly RunningContainer[]
  /** The endpoints that Docker lists although their container is stopped or deleted. */
  readonly stale: ReadonlySet<string>
}

/** Completes Docker's listing of networks with its containers. */
export class Inventory {
  readonly #docker: DockerView
  /** The configurations by container id. They cannot change. */
  #configs: ReadonlyMap<string, HostConfig> = new Map()

  constructor(docker: DockerView) {
    this.#docker = docker
  }

  /** @throws DockerError */
  async read(
    networks: readonly DockerNetwork[],
    { store, recent }: Pick<DriverContext, 'store' | 'recent'>,
  ): Promise<DockerState> {
    const containers = networks.length === 0 ? [] : ((await this.#docker.containers?.()) ?? [])
    const configs = new Map<string, HostConfig>()
    let left = this.#docker.describe === undefined ? 0 : inspectionsMax
    // Docker locks a container while it starts or stops. A timeout only postpones the checks that need it.
    const inspect = (container: string) => {
      left--
      return this.#docker.describe?.(container).catch(() => {
        left = 0
        return null
      })
    }
    for (const { id, endpoints } of containers) {
      if (!endpoints.some((one) => store.get('endpoint', one.id) !== undefined)) continue
      const config = this.#configs.get(id) ?? (left > 0 && readHostConfig(await inspect(id)))
      if (config) configs.set(id, config)
    }
    this.#configs = configs
    const used = new Set(containers.flatMap(({ endpoints }) => endpoints.map(({ id }) => id)))
    const stale = new Set<string>()
    for (const { id, container } of networks.flatMap(({ endpoints }) => endpoints)) {
      if (left <= 0 || used.has(id) || recent.has(id)) continue
      const description = await inspect(container)
      if (description === undefined || isStopped(description)) stale.add(id)
    }
    return {
      networks: networks.map((network) => withContainers(network, containers)),
      containers: containers.map((one) => ({ ...one, config: configs.get(one.id) })),
      stale,
    }
  }
}

function withContainers(
  network: DockerNetwork,
  containers: readonly DockerContainer[],
): DockerNetwork {
  const listed = new Set(network.endpoints.map(({ id }) => id))
  const others = containers.flatMap(({ name: container, endpoints }) =>
    endpoints
      .filter((one) => one.network === network.id && !listed.has(one.id))
      .map(({ id, addresses }) => ({ id, container, addresses })),
  )
  return others.length === 0
    ? network
    : { ...network, endpoints: [...network.endpoints, ...others] }
}
