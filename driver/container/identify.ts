/**
 * The container of an endpoint. Docker does not pass it to a driver, and cannot inspect a starting container. It does
 * list the endpoint with the container's name, and the container with its labels. Its files have the rest.
 *
 *   Docker responds       its listings name the container
 *   Docker is starting    its database of networks names the container, as it does while a request fails
 *   neither               the container is unknown, and pending.ts takes over
 */
import { LRUCache } from 'lru-cache'
import type { Problem } from '../../problems/index.ts'
import type { Scope } from '../../runtime/scope.ts'
import { orAfter } from '../../runtime/wait.ts'
import type { Endpoint } from '../../topology/model.ts'
import { errorMessage } from '../../values/error.ts'
import type { DockerContainer } from '../engine/docker.ts'
import type { KnownEngine } from '../engine/known-engine.ts'
import type { DockerMirror } from '../engine/mirror.ts'
import { DriverError } from '../error.ts'
import type { DockerDirectory } from './directory.ts'
import { filterLabels } from './label-keys.ts'
import {
  attachmentOn,
  type Container,
  labelsOf,
  type Options,
  readListed,
  withEndpoint,
} from './record.ts'
import type { ContainerRecords } from './records.ts'
import type { Origin } from './records-file.ts'
import { lostOptions, protectionsOf } from './remembered.ts'

/** The limits of the identification. */
export const limits = {
  /** How long Join waits for Docker to name the container, and then to describe its image. */
  waitMs: 2_000,
  /** The number of endpoints whose options are kept from CreateEndpoint. */
  options: 4_096,
} as const

/** The reason why a container could not be compared with its image. */
export interface ImageFailure {
  readonly reason: string
  readonly isTemporary: boolean
}

/** The container of an endpoint, with all that decides about the endpoint's filters. */
export interface Owner {
  readonly container: Container
  /** The name of the endpoint's network. */
  readonly network: string
  /** The endpoint's own options. They are unknown if a previous agent has created the endpoint. */
  readonly options: Options | undefined
  /** The options that the container has had on this network. */
  readonly remembered: Options
  readonly originOf: (label: string) => Origin | undefined
  readonly imageFailure: ImageFailure | undefined
}

/** An endpoint whose container Docker has not named. */
export interface Unknown {
  readonly container: undefined
  readonly options: Options | undefined
  /** Whether the container may have a filter that the endpoint lacks. */
  readonly mayBeFiltered: boolean
}

/** The dependencies of the identification. */
export interface IdentifierDependencies {
  readonly docker: DockerMirror
  readonly records: ContainerRecords
  readonly directory: DockerDirectory
  readonly engine: Pick<KnownEngine, 'mayExist'>
}

/** A container, and the name of the network that it joins. */
interface Found {
  readonly container: Container
  readonly network: string
}

/** Identifies the containers of endpoints. */
export class Identifier {
  readonly #scope: Scope
  readonly #dependencies: IdentifierDependencies
  readonly #options = new LRUCache<string, Options>({
    maxSize: limits.options,
    sizeCalculation: () => 1,
  })
  /** The number of pending requests that have exceeded `limits.waitMs`. Join then sends no further one. */
  #overdue = 0
  /** The failure of the last request on a host that has never had access to Docker. */
  #unavailable: Problem | undefined

  constructor(scope: Scope, dependencies: IdentifierDependencies) {
    const { docker } = dependencies
    this.#scope = scope
    this.#dependencies = dependencies
    scope.addProblems('the labels', () => [docker.hasResponded ? undefined : this.#unavailable])
  }

  /** Notes the options of a new endpoint, which Join does not repeat. */
  noteOptions(endpoint: string, options: Readonly<Record<string, unknown>>): void {
    this.#options.set(endpoint, protectionsOf(options))
  }

  /** Returns whether this agent has created an endpoint, and still knows its options. */
  hasOptions(endpoint: string): boolean {
    return this.#options.has(endpoint)
  }

  /** Identifies the container of a joining endpoint. The waits are bounded. @throws DriverError code `NOT_READY` */
  async identify(endpoint: Endpoint): Promise<Owner | Unknown> {
    const { records, directory } = this.#dependencies
    if (!records.isLoaded) throw unavailableRecords('read')
    const early = directory.mayBeStarting ? this.#findInFiles(endpoint) : undefined
    const response = early ?? (await this.#ask(endpoint))
    const found = typeof response === 'string' ? this.#findInFiles(endpoint) : response
    if (found === undefined) return this.#unknown(endpoint, response === 'no response')
    const container = this.#record(endpoint, found)
    const imageFailure = await this.#compareInTime(container)
    // At the next boot, only this record may show that an endpoint has to wait for its labels.
    if (filterLabels.some((key) => key in labelsOf(container)) && !records.save())
      throw unavailableRecords('written')
    return this.#ownerOf(endpoint, { ...found, container }, imageFailure)
  }

  /** Returns the owner of an endpoint that a listing shows. The wait is bounded. Never rejects. */
  async ofListed(endpoint: Endpoint, listed: DockerContainer, network: string): Promise<Owner> {
    const known = this.#dependencies.records.get(listed.id)
    const hasEndpoint = known?.networks.some((attachment) => attachment.endpoint === endpoint.id)
    const container =
      known && hasEndpoint
        ? known
        : this.#record(endpoint, { container: this.#complete(endpoint, listed), network })
    return this.#ownerOf(endpoint, { container, network }, await this.compare(container))
  }

  /** Compares a container with its image, unless the origins of its labels are known. Never rejects. */
  async compare(container: Container): Promise<ImageFailure | undefined> {
    const { docker, records } = this.#dependencies
    if (!this.#needsImage(container)) return undefined
    const comparing = docker.client.imageLabels(container.image).then(
      (labels) => {
        if (labels === undefined)
          return { reason: 'Docker no longer has that image', isTemporary: !records.isLoaded }
        return void records.compare(container, labels)
      },
      (error: unknown) => ({ reason: errorMessage(error), isTemporary: true }),
    )
    const result = await this.#waitFor(comparing)
    return result === 'no response' ? lateImage : result
  }

  #needsImage(container: Container): boolean {
    const { records } = this.#dependencies
    return Object.keys(labelsOf(container)).some((key) => !records.originOf(container.id, key))
  }

  async #compareInTime(container: Container): Promise<ImageFailure | undefined> {
    return this.#overdue > 0 && this.#needsImage(container) ? lateImage : this.compare(container)
  }

  async #waitFor<Result>(request: Promise<Result>): Promise<Result | 'no response'> {
    const result = await orAfter(limits.waitMs, request, 'no response' as const, this.#scope.clock)
    if (result !== 'no response') return result
    this.#overdue++
    void request.then(() => this.#overdue--)
    return result
  }

  async #ask(endpoint: Endpoint): Promise<Found | 'no response' | 'failed'> {
    const { docker, directory } = this.#dependencies
    if (this.#overdue > 0) return 'no response'
    const asking = Promise.all([
      docker.client.ownerOf(endpoint.network, endpoint.id),
      directory.refresh(),
    ]).then(
      ([owner]) => owner,
      (error: unknown) => this.#noteFailure(endpoint, error),
    )
    const owner = await this.#waitFor(asking)
    if (owner === undefined) return 'failed'
    if (owner === 'no response') return owner
    return { container: this.#complete(endpoint, owner.container), network: owner.network }
  }

  #noteFailure({ id }: Endpoint, error: unknown): undefined {
    const reason = errorMessage(error)
    if (this.#isUnavailable) this.#unavailable = { code: 'label-unavailable', reason }
    else this.#scope.warn(`Docker has not named the container of endpoint ${id}: ${reason}`)
  }

  /** Whether the agent has never had access to Docker, so that nothing could ever open a closed endpoint. */
  get #isUnavailable(): boolean {
    const { docker, engine } = this.#dependencies
    return !docker.client.hasSocket() && !docker.hasResponded && !engine.mayExist
  }

  /** Adds the files, or else the earlier record, to the listing of a container that has a new endpoint. */
  #complete({ id, network }: Endpoint, listed: DockerContainer): Container {
    const { records, directory } = this.#dependencies
    const stored = directory.read(listed.id)
    if (stored !== undefined) return stored
    const known = records.get(listed.id)
    if (known === undefined || known.name !== listed.name) return readListed(listed)
    // An earlier endpoint on this network may have had other aliases and options.
    const networks = known.networks.filter(
      (attachment) => attachment.id !== network || ['', id].includes(attachment.endpoint),
    )
    return { ...known, networks }
  }

  #findInFiles(endpoint: Endpoint): Found | undefined {
    const { docker, directory } = this.#dependencies
    const container = directory.findOwner(endpoint)
    const listedName = docker.networkNames.get(endpoint.network)
    const network =
      listedName ?? (container && attachmentOn(container, endpoint.network, undefined)?.name)
    return container && network !== undefined ? { container, network } : undefined
  }

  #record({ id: endpoint, network: id }: Endpoint, { container, network: name }: Found): Container {
    const { docker, records } = this.#dependencies
    const joined = withEndpoint(container, { id, name, endpoint })
    records.put(joined)
    docker.addNames([endpoint], joined.name)
    return joined
  }

  #ownerOf({ id }: Endpoint, found: Found, imageFailure: ImageFailure | undefined): Owner {
    const { records } = this.#dependencies
    const { container, network } = found
    const described = container.networks.find(({ endpoint }) => endpoint === id)?.options
    return {
      container,
      network,
      options: this.#options.get(id) ?? (described && protectionsOf(described)),
      remembered: records.rememberedOf(container, network),
      originOf: (label) => records.originOf(container.id, label),
      imageFailure,
    }
  }

  /**
   * A new container has no record yet, so it may have any label. A starting Docker has no new containers, and only the
   * records count. Docker reports no event when a stopped container gets a network, so a label counts on all networks.
   */
  #unknown({ id, network: networkId }: Endpoint, isSilent: boolean): Unknown {
    const { docker, records, directory } = this.#dependencies
    const options = this.#options.get(id)
    const unknown = { container: undefined, options }
    if (this.#isUnavailable) return { ...unknown, mayBeFiltered: false }
    if (!isSilent || !directory.mayBeStarting) return { ...unknown, mayBeFiltered: true }
    const name = docker.names.get(networkId)
    const hasLostFilter = (remembered: Options) =>
      filterLabels.some((key) => key in lostOptions(remembered, options ?? {}))
    const mayBeFiltered = records.stored.some(
      ({ isLabelled, remembered }) =>
        isLabelled === true ||
        remembered.some(
          (entry) => entry.network === (name ?? entry.network) && hasLostFilter(entry.options),
        ),
    )
    return { ...unknown, mayBeFiltered }
  }
}

const lateImage: ImageFailure = {
  reason: 'Docker did not describe that image in time',
  isTemporary: true,
}

function unavailableRecords(verb: 'read' | 'written'): DriverError {
  return new DriverError(
    'NOT_READY',
    `midonet: the records of containers cannot be ${verb}; see midonet status`,
  )
}
