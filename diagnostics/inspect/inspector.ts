/** The backend of `midonet ps` and `midonet inspect`. */
import { ApiError } from '../../api/error.ts'
import type { InspectRequest, InspectSource } from '../../api/inspect.ts'
import type { ContainerSummary, Inspected } from '../../api/inspect-view.ts'
import type { DockerNetwork } from '../../driver/engine/docker.ts'
import { collectNames } from '../../driver/engine/names.ts'
import { withTimeout } from '../../text/error.ts'
import type { Names } from '../../text/names.ts'
import type { Store } from '../../topology/store/store.ts'
import type { Reports } from '../console/reports.ts'
import { trafficOf } from '../console/traffic.ts'
import { listDockerNetworks, type Parts } from '../status/collect.ts'
import { describeObject } from './details.ts'
import { type Inventory, listInventory } from './inventory.ts'
import { idPrefixMin, lookUp, namesOf, unknownName } from './lookup.ts'

/** The time to wait for Docker's list of containers. */
const dockerMs = 1_500

/** The parts of a started agent. */
export type StartedParts = Parts & { readonly store: Store; readonly hostId: string }

/** Returns the names of containers and networks. `networks` replaces Docker's last listing. */
export function currentNames({ driver, store }: Parts, networks?: readonly DockerNetwork[]): Names {
  return driver?.names(networks) ?? collectNames({ store, networks })
}

/** Describes the objects of the cluster as they are now. */
export class Inspector implements InspectSource {
  readonly #parts: StartedParts
  readonly #reports: Reports

  constructor(parts: StartedParts, reports: Reports) {
    this.#parts = parts
    this.#reports = reports
  }

  async containers(isAll: boolean): Promise<readonly ContainerSummary[]> {
    const { containers, host } = (await this.#current()).inventory
    return containers.filter((one) => !one.isInterface && (isAll || one.host === host))
  }

  async inspect(request: InspectRequest): Promise<Inspected> {
    if (request.host !== undefined && (request.type ?? 'container') !== 'container')
      throw new ApiError('INVALID_REQUEST', '--host applies only to containers; remove it')
    const current = await this.#current()
    const { reader, inventory } = current
    const { found, notes } =
      lookUp(inventory, request) ?? (await this.#askDocker(inventory, request))
    const traffic = trafficOf(reader, inventory, await this.#reports.collectAll())
    return describeObject({ ...current, traffic }, found, notes)
  }

  names(): readonly string[] {
    const { store, hostId } = this.#parts
    return namesOf(listInventory(store, currentNames(this.#parts), hostId))
  }

  /** Queries Docker, so that a container or network that was just created already has its name. */
  async #current() {
    const { store: reader, hostId } = this.#parts
    const names = currentNames(this.#parts, await listDockerNetworks(this.#parts))
    return { reader, names, inventory: listInventory(reader, names, hostId) }
  }

  /** Resolves the id of a Docker container, which the topology does not contain. @throws ApiError */
  async #askDocker(inventory: Inventory, request: InspectRequest) {
    const { name, type = 'container', host = inventory.host } = request
    const listing =
      type === 'container' && host === inventory.host && this.#parts.docker.containers?.()
    const timedOut = () => new ApiError('TIMEOUT', 'Docker did not list its containers')
    const running = listing ? await withTimeout(dockerMs, listing, timedOut).catch(() => []) : []
    const [container, ...others] = running.filter(
      (one) => one.name === name || (name.length >= idPrefixMin && one.id.startsWith(name)),
    )
    if (container === undefined) throw unknownName(inventory, request)
    if (others.length > 0)
      throw new ApiError('CONFLICT', `several container ids start with ${name}; give more digits`)
    const result = lookUp(inventory, { name: container.name, host })
    if (result !== undefined) return result
    throw new ApiError(
      'NOT_FOUND',
      `container ${container.name} has no MidoNet endpoint; use docker inspect to see its networks`,
    )
  }
}
