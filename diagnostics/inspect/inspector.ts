/** The backend of `midonet ps` and `midonet inspect`. */

import type { Core } from '../../agent/core.ts'
import { ApiError } from '../../api/error.ts'
import type { InspectRequest, InspectSource } from '../../api/inspect.ts'
import type { AgentDependence, ContainerSummary, Inspected } from '../../api/inspect-view.ts'
import { errorMessage } from '../../text/error.ts'
import { describeDependence } from '../../text/problem/shares.ts'
import type { Reports } from '../console/reports.ts'
import { trafficOf } from '../console/traffic.ts'
import { listContainersFor } from '../docker-lookup.ts'
import { describeObject } from './details.ts'
import { type ClusterInventory, listContainersOf, listInventory } from './inventory.ts'
import { idPrefixMin, lookUp, namesOf, unknownName } from './lookup.ts'

/** The dependencies of the inspector. */
export interface InspectorDependencies extends Pick<Core, 'store' | 'hostId' | 'names'> {
  readonly docker: Pick<Core['docker'], 'refresh' | 'listContainers'>
  readonly forwarding: Pick<Core['forwarding'], 'call'>
}

/** Describes the objects of the cluster as they are now. */
export class Inspector implements InspectSource {
  readonly #dependencies: InspectorDependencies
  readonly #reports: Reports

  constructor(dependencies: InspectorDependencies, reports: Reports) {
    this.#dependencies = dependencies
    this.#reports = reports
  }

  async containers(isAll: boolean): Promise<readonly ContainerSummary[]> {
    const { store, hostId, names, docker } = this.#dependencies
    await docker.refresh()
    return listContainersOf(store, names, hostId, isAll).filter((one) => !one.isInterface)
  }

  async inspect(request: InspectRequest): Promise<Inspected> {
    if (request.host !== undefined && (request.type ?? 'container') !== 'container')
      throw new ApiError('INVALID_REQUEST', '--host applies only to containers; remove it')
    const current = await this.#current()
    const { reader, inventory } = current
    const { found, notes } =
      lookUp(inventory, request) ?? (await this.#askDocker(inventory, request))
    const traffic = trafficOf(reader, inventory, await this.#reports.collectAll())
    const described = describeObject({ ...current, traffic }, found, notes)
    if (described.type !== 'container' || described.host !== inventory.host) return described
    const endpoints = described.endpoints.map(async (one) => ({
      ...one,
      needsAgent: await this.#dependenceOf(one.id),
    }))
    return { ...described, endpoints: await Promise.all(endpoints) }
  }

  async #dependenceOf(port: string): Promise<readonly AgentDependence[] | undefined> {
    try {
      const reasons = await this.#dependencies.forwarding.call('dependence', port)
      return reasons?.map((code) => ({ code, traffic: describeDependence(code) }))
    } catch (error) {
      return [{ code: 'unknown', traffic: `unknown traffic, because ${errorMessage(error)}` }]
    }
  }

  names(): readonly string[] {
    const { store, names, hostId } = this.#dependencies
    return namesOf(listInventory(store, names, hostId))
  }

  /** Queries Docker, so that a container or network that was just created already has its name. */
  async #current() {
    const { store: reader, hostId, names, docker } = this.#dependencies
    await docker.refresh()
    return { reader, names, inventory: listInventory(reader, names, hostId) }
  }

  /** Resolves the id of a Docker container, which the topology does not contain. @throws ApiError, DockerError */
  async #askDocker(inventory: ClusterInventory, request: InspectRequest) {
    const { name, type = 'container', host = inventory.host } = request
    const isLocal = type === 'container' && host === inventory.host
    const running = isLocal ? await listContainersFor(this.#dependencies.docker, name) : []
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
