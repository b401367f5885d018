/** The backend of `midonet ps` and `midonet inspect`. */

import { ApiError } from '../../api/error.ts'
import type { InspectedObjects, InspectRequest, InspectSource } from '../../api/inspect.ts'
import type {
  AgentDependence,
  ContainerSummary,
  Inspected,
  Selected,
} from '../../api/inspect-view.ts'
import type { Core } from '../../core/core.ts'
import { severalContainers } from '../../driver/container/select.ts'
import { describeDependence } from '../../problems/shares.ts'
import { groupBy } from '../../topology/group-by.ts'
import { hostOnlySubnets } from '../../topology/host-access.ts'
import type { Network } from '../../topology/model.ts'
import { referrers } from '../../topology/referrers.ts'
import { findContainer, listContainersFor } from '../../trace/docker-lookup.ts'
import { errorMessage } from '../../values/error.ts'
import type { Reports } from '../console/reports.ts'
import { trafficOf } from '../console/traffic.ts'
import { describeObject } from './details.ts'
import { type ClusterInventory, listContainersOf, listInventory } from './inventory.ts'
import { idPrefixMin, lookUp, namesOf, unknownName } from './lookup.ts'

/** The dependencies of the inspector. */
export interface InspectorDependencies
  extends Pick<Core, 'store' | 'hostId' | 'names' | 'selector' | 'liveness'> {
  readonly docker: Pick<Core['docker'], 'refresh' | 'listContainers' | 'isExpected' | 'client'>
  readonly forwarding: Pick<Core['forwarding'], 'call'>
  readonly containers: Pick<Core['containers'], 'unfilteredOf'>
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
    const { store, hostId, names, selector, docker } = this.#dependencies
    await docker.refresh()
    return listContainersOf(store, names, hostId, selector, isAll).filter(
      (container) => !container.isInterface,
    )
  }

  async inspect(request: InspectRequest): Promise<Inspected> {
    if (request.host !== undefined && (request.type ?? 'container') !== 'container')
      throw new ApiError('INVALID_REQUEST', '--host applies only to containers; remove it')
    const current = await this.#current()
    const { reader, inventory } = current
    const { found, notes } =
      lookUp(inventory, request) ??
      this.#findReplica(inventory, request) ??
      (await this.#askDocker(inventory, request))
    const traffic = trafficOf(reader, inventory, await this.#reports.collectAll())
    const described = describeObject({ ...current, traffic }, found, notes)
    if (described.type !== 'container' || described.host !== inventory.host) return described
    const endpoints = described.endpoints.map(async (endpoint) => ({
      ...endpoint,
      needsAgent: await this.#dependenceOf(endpoint.id),
    }))
    const unfiltered = await this.#dependencies.containers.unfilteredOf(
      described.endpoints[0]?.id ?? '',
    )
    return {
      ...described,
      endpoints: await Promise.all(endpoints),
      ...(unfiltered.length > 0 && { unfiltered }),
    }
  }

  async #dependenceOf(port: string): Promise<readonly AgentDependence[] | undefined> {
    try {
      const reasons = await this.#dependencies.forwarding.call('dependence', port)
      const nat = this.#isInNatMode(port) ? (['nat'] as const) : []
      const internal = this.#onlyRepliesToHost(port) ? (['internal'] as const) : []
      const all = reasons && [...new Set([...reasons, ...nat, ...internal])]
      return all?.map((code) => ({ code, traffic: describeDependence(code) }))
    } catch (error) {
      return [{ code: 'unknown', traffic: `unknown traffic, because ${errorMessage(error)}` }]
    }
  }

  #networkOf(endpoint: string): Network | undefined {
    const { store } = this.#dependencies
    return store.get('network', store.get('endpoint', endpoint)?.network)
  }

  /** The rules of the uplink need flow state to distinguish such replies from requests. */
  #onlyRepliesToHost(id: string): boolean {
    const network = this.#networkOf(id)
    return network?.internal === true && hostOnlySubnets(network).length > 0
  }

  #isInNatMode(id: string): boolean {
    const { store, hostId } = this.#dependencies
    const network = this.#networkOf(id)
    if (network?.router === undefined || network.internal) return false
    const { egress } =
      referrers(store, 'uplink', 'router', network.router).find(({ host }) => host === hostId) ?? {}
    const own = egress?.endpoints.filter(({ endpoint }) => endpoint === id) ?? []
    const subnets = [...network.subnets, ...network.subnets6].map(({ subnet }) => subnet)
    const usual = egress?.subnets.filter(({ subnet }) => subnets.includes(subnet)) ?? []
    return (own.length > 0 ? own : usual).some(({ mode }) => mode === 'nat')
  }

  names(): readonly string[] {
    const { store, names, hostId, selector } = this.#dependencies
    const inventory = listInventory(store, names, hostId, selector)
    return [...new Set([...namesOf(inventory), ...selector.suggestions()])]
  }

  async resolve(name: string): Promise<Selected> {
    const { selector, docker } = this.#dependencies
    await docker.refresh()
    const { endpoints: _, ...selected } = selector.require(name)
    return selected
  }

  async objects(): Promise<InspectedObjects> {
    const { networks, groups, containers } = (await this.#current()).inventory
    const bridges = containers.flatMap(({ endpoints }) => endpoints.map(({ bridge }) => bridge))
    const members = groupBy(bridges, (bridge) => bridge)
    return {
      networks: networks.map((network) => ({
        ...network,
        containers: members.get(network.id)?.length ?? 0,
      })),
      groups,
    }
  }

  /** Finds the container of a service. @throws ApiError code `CONFLICT` if there are several */
  #findReplica(inventory: ClusterInventory, request: InspectRequest) {
    const found = this.#dependencies.selector.find(request.name, ['service', 'project'])
    if (found === undefined || (request.type ?? 'container') !== 'container') return undefined
    const [name = '', other] = found.containers
    if (other !== undefined) throw severalContainers(request.name, found)
    return lookUp(inventory, { ...request, name })
  }

  /** Queries Docker, so that a container or network that was just created already has its name. */
  async #current() {
    const { store: reader, hostId, names, selector, docker } = this.#dependencies
    await docker.refresh()
    return {
      reader,
      names,
      inventory: listInventory(reader, names, hostId, selector, this.#dependencies.liveness.isDead),
    }
  }

  /** Resolves the id of a Docker container, which the topology does not contain. @throws ApiError, DockerError */
  async #askDocker(inventory: ClusterInventory, request: InspectRequest) {
    const { name, type = 'container', host = inventory.host } = request
    const isLocal = type === 'container' && host === inventory.host
    const running = isLocal ? await listContainersFor(this.#dependencies.docker, name) : []
    const [container, ...others] = running.filter(
      (container) =>
        container.name === name || (name.length >= idPrefixMin && container.id.startsWith(name)),
    )
    if (container === undefined) {
      const isStopped =
        isLocal && (await findContainer(this.#dependencies.docker, name)) === 'stopped'
      if (!isStopped) throw unknownName(inventory, request)
      throw new ApiError('NOT_FOUND', `container ${name} is not running; start it first`)
    }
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
