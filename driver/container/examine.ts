/** The facts about a Docker container from which exposure.ts decides, collected from the records and from Docker. */
import { LRUCache } from 'lru-cache'
import type { Problem } from '../../problems/index.ts'
import type { Scope } from '../../runtime/scope.ts'
import { orAfter } from '../../runtime/wait.ts'
import { dnsProxyAddress } from '../../topology/policy/list.ts'
import { errorMessage } from '../../values/error.ts'
import type { DriverState } from '../context.ts'
import type { DockerMirror } from '../engine/mirror.ts'
import { type NetworkReference, NetworkSummaries } from '../engine/network-summaries.ts'
import { interfaceNameKey } from '../model/options/docker-option.ts'
import type { DockerDirectory } from './directory.ts'
import type { Examined, ImageFailure, Labelled } from './examined.ts'
import { declaredBy, exposureOf, type Subject } from './exposure.ts'
import { type HookSources, withServiceLabels } from './hook.ts'
import { gatewayBridge, interfacesOf } from './interfaces.ts'
import { filterLabels } from './label-keys.ts'
import { readingsOf } from './name-patterns.ts'
import {
  type Attachment,
  type Container,
  composeNetworkOf,
  isOfOldCompose,
  labelsOf,
  type Options,
  passingCompose,
} from './record.ts'
import type { ContainerRecords } from './records.ts'
import { isEmpty, lostOptions, protectionsOf } from './remembered.ts'
import { ServiceLists } from './service-lists.ts'

/** The limits of the examination. */
export const limits = {
  /** How long Join waits for each response of Docker. */
  waitMs: 2_000,
  /** The number of endpoints whose options are kept from CreateEndpoint. */
  options: 4_096,
  /** The number of images whose labels are kept. */
  images: 64,
} as const

/** The dependencies of the examination. */
export interface ExaminerDependencies {
  readonly state: Pick<DriverState, 'store' | 'defaultEgress' | 'report'>
  readonly docker: DockerMirror
  readonly records: ContainerRecords
  readonly directory: DockerDirectory
}

/** Examines containers. All waits are bounded, and no method rejects. */
export class Examiner {
  readonly services: ServiceLists
  readonly #scope: Scope
  readonly #dependencies: ExaminerDependencies
  readonly #summaries: NetworkSummaries
  readonly #options = new LRUCache<string, Options>({
    maxSize: limits.options,
    sizeCalculation: () => 1,
  })
  readonly #interfaceNames = new LRUCache<string, string>({
    maxSize: limits.options,
    sizeCalculation: () => 1,
  })
  /** The requests for the labels of images. An id is a digest, so they never change. */
  readonly #images = new LRUCache<string, Promise<Options | undefined>>({ max: limits.images })
  /** The number of pending requests that have exceeded `limits.waitMs`. Join then sends no further one. */
  #overdue = 0

  constructor(scope: Scope, dependencies: ExaminerDependencies) {
    const { state, docker, records } = dependencies
    this.#scope = scope
    this.#dependencies = dependencies
    this.#summaries = new NetworkSummaries(scope, docker)
    this.services = new ServiceLists({
      records,
      report: state.report,
      isOfCompose: (container) => this.prove(container),
    })
  }

  /** Whether Docker has left a request without a response for too long. */
  get isOverdue(): boolean {
    return this.#overdue > 0
  }

  /** Notes the options of a new endpoint, which Join does not repeat. */
  noteOptions(endpoint: string, options: Readonly<Record<string, unknown>>): void {
    this.#options.set(endpoint, protectionsOf(options))
    const name = options[interfaceNameKey]
    if (typeof name === 'string') this.#interfaceNames.set(endpoint, name)
  }

  /** Returns the name that the options of a new endpoint give its interface in the container. */
  notedInterfaceName(endpoint: string): string | undefined {
    return this.#interfaceNames.get(endpoint)
  }

  /** Returns the options of an endpoint that this agent has created, if it still knows them. */
  notedOptions(endpoint: string): Options | undefined {
    return this.#options.get(endpoint)
  }

  /** Returns an attachment's own options, or undefined if they are unknown. */
  optionsOf({ endpoint, options }: Attachment): Options | undefined {
    return this.#options.get(endpoint) ?? (options && protectionsOf(options))
  }

  /** Asks Docker for the settings of networks that are new to the agent. */
  loadNetworks(references: readonly NetworkReference[]): Promise<void> {
    return orAfter(limits.waitMs, this.#summaries.load(references), undefined, this.#scope.clock)
  }

  /**
   * Decides about a container. With `isUrgent`, no request goes to a Docker that is starting or overdue. `amended`
   * are lists that replace those of its labels.
   */
  async examine(
    record: Container,
    isUrgent = false,
    amended = this.#dependencies.records.amendedOf(record.id),
  ): Promise<Examined> {
    const maySend = !isUrgent || (!this.isOverdue && !this.#dependencies.directory.mayBeStarting)
    const [given, isOfCompose] = await Promise.all([
      record.hook === undefined ? this.#label(record, isUrgent) : this.#labelHook(record, isUrgent),
      maySend ? this.prove(record) : this.#dependencies.records.isOfCompose(record),
      maySend && this.loadNetworks(record.networks),
    ])
    const labelled = withAmended(given, amended)
    const { container, originOf, imageFailure } = labelled
    const subject = this.#subjectOf(labelled)
    const declared = declaredBy(subject)
    const lack =
      labelled.lack ??
      this.services.findLost(container, declared) ??
      this.#findDropped(container, subject)
    const hasOptions = record.networks.every(
      (attachment) => this.optionsOf(attachment) !== undefined,
    )
    if (hasOptions && imageFailure === undefined && maySend && isEmpty(amended))
      void this.services.note(container, declared)
    const isUncertain =
      imageFailure?.isTemporary === true ||
      isOfCompose === undefined ||
      record.networks.some((network) => !this.#summaries.isKnown(network))
    return {
      container,
      originOf,
      imageFailure,
      exposure: exposureOf({ ...subject, lack }),
      isUncertain,
    }
  }

  /** Returns the id of Docker's gateway bridge, which Docker creates when a container first needs it. */
  async findGatewayBridge(): Promise<string | undefined> {
    const reference = { id: '', name: gatewayBridge }
    await this.loadNetworks([reference])
    return this.#summaries.find(reference)?.id
  }

  /** Returns the project that has created a network of an examined container. */
  projectOfNetwork(id: string): string | undefined {
    const summary = this.#summaries.find({ id, name: '' })
    return summary && composeNetworkOf(summary)?.project
  }

  /** Compares a container with its image, unless the origins of its labels are known. */
  async compare(container: Container): Promise<ImageFailure | undefined> {
    if (!this.#needsImage(container)) return undefined
    const labels = await this.#readImage(container)
    if ('failure' in labels) return labels.failure
    return void this.#dependencies.records.compare(container, labels.labels)
  }

  /** Returns whether Compose, and not the image, has set the labels of a service. Undefined if Docker has failed. */
  async prove(container: Container): Promise<boolean | undefined> {
    const { records } = this.#dependencies
    const { id, name, service, unproven = {} } = container
    const known = records.isOfCompose(container)
    if (known !== undefined) return known
    const image = await this.#readImage(container)
    if ('failure' in image && image.failure.isTemporary) return undefined
    // Without the image, only the name can confirm the labels.
    const isOfCompose =
      'labels' in image
        ? Object.entries(unproven).some(([key, value]) => image.labels[key] !== value)
        : readingsOf(name).some(
            (one) => one.project === service?.project && one.name === service?.name,
          )
    records.setOfCompose(id, isOfCompose)
    return isOfCompose
  }

  /** Waits for a request that never rejects. */
  async waitFor<Result>(request: Promise<Result>): Promise<Result | 'no response'> {
    const result = await orAfter(limits.waitMs, request, 'no response' as const, this.#scope.clock)
    if (result !== 'no response') return result
    this.#overdue++
    void request.then(() => this.#overdue--)
    return result
  }

  async #readImage({
    image,
    platform,
  }: Container): Promise<{ labels: Options } | { failure: ImageFailure }> {
    const { docker, records } = this.#dependencies
    const key = JSON.stringify([image, platform])
    const request = this.#images.get(key) ?? docker.client.imageLabels(image, platform)
    this.#images.set(key, request)
    const gone = { reason: 'Docker no longer has that image', isTemporary: !records.isLoaded }
    const result = await this.waitFor(
      request.then(
        (labels) => (labels === undefined ? { failure: gone } : { labels }),
        (error: unknown) => ({ failure: { reason: errorMessage(error), isTemporary: true } }),
      ),
    )
    if (result === 'no response' || 'failure' in result) this.#images.delete(key)
    return result === 'no response' ? { failure: lateImage } : result
  }

  #needsImage(container: Container): boolean {
    const { records } = this.#dependencies
    return Object.keys(labelsOf(container)).some((key) => !records.originOf(container.id, key))
  }

  async #label(container: Container, isUrgent: boolean): Promise<Labelled> {
    const { records } = this.#dependencies
    const isLate = isUrgent && this.isOverdue && this.#needsImage(container)
    const imageFailure = isLate ? lateImage : await this.compare(container)
    return { container, imageFailure, originOf: (label) => records.originOf(container.id, label) }
  }

  async #labelHook(hook: Container, isUrgent: boolean): Promise<Labelled> {
    const sources: HookSources = {
      ...this.#dependencies,
      store: this.#dependencies.state.store,
      examine: (container) => this.examine(container, isUrgent),
      prove: (container) => this.prove(container),
      imageLabelsOf: async (container) => {
        const image = await this.#readImage(container)
        return 'labels' in image ? image.labels : undefined
      },
    }
    return withServiceLabels(sources, await this.#label(hook, isUrgent))
  }

  #subjectOf({ container, originOf }: Labelled): Subject {
    const { state, docker, records } = this.#dependencies
    const optionsOf = (attachment: Attachment) => {
      const own = this.optionsOf(attachment) ?? {}
      return { ...lostOptions(records.rememberedOf(container, attachment.name), own), ...own }
    }
    const sources = { store: state.store, docker, summaries: this.#summaries, optionsOf }
    const interfaces = interfacesOf(sources, container)
    return { name: container.name, labels: labelsOf(container), originOf, interfaces }
  }

  /** The only remaining sign of an egress list that an old Compose has dropped is its `dns` line. */
  #findDropped(container: Container, { labels, interfaces }: Subject): Problem | undefined {
    if (container.config?.dnsServers[0] !== dnsProxyAddress || !isOfOldCompose(container))
      return undefined
    const own = interfaces.filter(({ driver }) => driver === 'midonet')
    const settings = [labels, ...own.flatMap(({ options, defaults }) => [options, defaults])]
    const hasPolicy =
      this.#dependencies.state.defaultEgress !== undefined ||
      settings.some((given) => filterLabels.some((key) => key in given))
    return own.length === 0 || hasPolicy
      ? undefined
      : { code: 'compose-too-old', container: container.name, required: passingCompose }
  }
}

function withAmended(labelled: Labelled, amended: Options): Labelled {
  if (isEmpty(amended)) return labelled
  const { container, originOf } = labelled
  return {
    ...labelled,
    container: { ...container, labels: { ...container.labels, ...amended } },
    originOf: (label) => (label in amended ? 'user' : originOf(label)),
  }
}

const lateImage: ImageFailure = {
  reason: 'Docker did not describe that image in time',
  isTemporary: true,
}
