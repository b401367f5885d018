/**
 * The container of an endpoint. Docker does not pass it to a driver, and cannot inspect a starting container. It does
 * list the endpoint with the container's name, and the container with its labels. Its files have the rest.
 *
 *   Docker responds       its listings name the container
 *   Docker is starting    its database of networks names the container, as it does while a request fails
 *   neither               the container is unknown, and pending.ts takes over
 */
import type { Problem } from '../../problems/index.ts'
import type { Scope } from '../../runtime/scope.ts'
import type { Endpoint } from '../../topology/model.ts'
import { errorMessage } from '../../values/error.ts'
import type { DockerContainer } from '../engine/docker.ts'
import type { KnownEngine } from '../engine/known-engine.ts'
import type { DockerMirror } from '../engine/mirror.ts'
import { DriverError } from '../error.ts'
import type { DockerDirectory } from './directory.ts'
import type { Examiner } from './examine.ts'
import type { Examined } from './examined.ts'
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
import { lostOptions } from './remembered.ts'

/** The container of an endpoint, with all that decides about the endpoint's filters. */
export interface Owner extends Examined {
  /** The name of the endpoint's network. */
  readonly network: string
  /** The endpoint's own options. They are unknown if a previous agent has created the endpoint. */
  readonly options: Options | undefined
  /** The options that the container has had on this network. */
  readonly remembered: Options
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
  readonly examiner: Examiner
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
  /** The failure of the last request on a host that has never had access to Docker. */
  #unavailable: Problem | undefined

  constructor(scope: Scope, dependencies: IdentifierDependencies) {
    const { docker } = dependencies
    this.#scope = scope
    this.#dependencies = dependencies
    scope.addProblems('the labels', () => [docker.hasResponded ? undefined : this.#unavailable])
  }

  /** Identifies the container of a joining endpoint. The waits are bounded. @throws DriverError code `NOT_READY` */
  async identify(endpoint: Endpoint): Promise<Owner | Unknown> {
    const { records, directory, examiner } = this.#dependencies
    if (!records.isLoaded) throw unavailableRecords('read')
    const early = directory.mayBeStarting ? this.#findInFiles(endpoint) : undefined
    const response = early ?? (await this.#ask(endpoint))
    const found = typeof response === 'string' ? this.#findInFiles(endpoint) : response
    if (found === undefined) return this.#unknown(endpoint, response === 'no response')
    const container = this.#record(endpoint, found)
    const examined = await examiner.examine(container, true)
    // At the next boot, only this record may show that an endpoint has to wait for its labels.
    if (filterLabels.some((key) => key in labelsOf(container)) && !records.save())
      throw unavailableRecords('written')
    return this.ownerOf(endpoint, found.network, examined)
  }

  /** Returns the owner of an endpoint that a listing shows. The wait is bounded. Never rejects. */
  async ofListed(endpoint: Endpoint, listed: DockerContainer, network: string): Promise<Owner> {
    const known = this.#dependencies.records.get(listed.id)
    const hasEndpoint = known?.networks.some((attachment) => attachment.endpoint === endpoint.id)
    const container =
      known && hasEndpoint
        ? known
        : this.#record(endpoint, { container: this.#complete(endpoint, listed), network })
    return this.ownerOf(endpoint, network, await this.#dependencies.examiner.examine(container))
  }

  /** Returns an examined container as the owner of its endpoint on a network. */
  ownerOf({ id }: Endpoint, network: string, examined: Examined): Owner {
    const { records, examiner } = this.#dependencies
    const { container } = examined
    const attachment = container.networks.find(({ endpoint }) => endpoint === id)
    return {
      ...examined,
      network,
      options: attachment ? examiner.optionsOf(attachment) : examiner.notedOptions(id),
      remembered: records.rememberedOf(container, network),
    }
  }

  async #ask(endpoint: Endpoint): Promise<Found | 'no response' | 'failed'> {
    const { docker, directory, examiner } = this.#dependencies
    if (examiner.isOverdue) return 'no response'
    // The examination will need this, and so waits for both requests only once.
    void examiner.loadNetworks([{ id: endpoint.network, name: '' }])
    const asking = Promise.all([
      docker.client.ownerOf(endpoint.network, endpoint.id),
      directory.refresh(),
    ]).then(
      ([owner]) => owner,
      (error: unknown) => this.#noteFailure(endpoint, error),
    )
    const owner = await examiner.waitFor(asking)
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
    const unjoined = readListed(listed).networks.filter(
      ({ name }) => !networks.some((attachment) => attachment.name === name),
    )
    return { ...known, networks: [...networks, ...unjoined] }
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

  /**
   * A new container has no record yet, so it may have any label. A starting Docker has no new containers, and only the
   * records count. Docker reports no event when a stopped container gets a network, so a label counts on all networks.
   */
  #unknown({ id, network: networkId }: Endpoint, isSilent: boolean): Unknown {
    const { docker, records, directory, examiner } = this.#dependencies
    const options = examiner.notedOptions(id)
    const unknown = { container: undefined, options }
    if (this.#isUnavailable) return { ...unknown, mayBeFiltered: false }
    if (!isSilent || !directory.mayBeStarting) return { ...unknown, mayBeFiltered: true }
    const name = docker.names.get(networkId)
    const hasLostFilter = (remembered: Options) =>
      filterLabels.some((key) => key in lostOptions(remembered, options ?? {}))
    const mayBeFiltered = records.stored.some(
      ({ isLabelled, amended, remembered }) =>
        isLabelled === true ||
        amended !== undefined ||
        remembered.some(
          (entry) => entry.network === (name ?? entry.network) && hasLostFilter(entry.options),
        ),
    )
    return { ...unknown, mayBeFiltered }
  }
}

function unavailableRecords(verb: 'read' | 'written'): DriverError {
  return new DriverError(
    'NOT_READY',
    `midonet: the records of containers cannot be ${verb}; see midonet status`,
  )
}
