/**
 * The one record of each container of this host, by container and by endpoint. Join, inspections and the inventory all
 * write to it. The state file keeps only what Docker forgets, or cannot report while it starts (records-file.ts).
 */
import { join } from 'node:path'
import { LRUCache } from 'lru-cache'
import { Emitter } from '../../runtime/emitter.ts'
import type { Scope } from '../../runtime/scope.ts'
import { StateFile } from '../../runtime/state-file.ts'
import type { ChangeBatch } from '../../topology/store/store.ts'
import type { DriverState } from '../context.ts'
import { filterLabels } from './label-keys.ts'
import { Projects } from './projects.ts'
import { type Container, labelsOf, type Options, provenServiceOf } from './record.ts'
import {
  formatRecords,
  type Origin,
  parseRecords,
  type StoredContainer,
  type StoredEngine,
  type StoredService,
} from './records-file.ts'
import { type Declared, isEmpty, isOriginalOf, type Remembered, remember } from './remembered.ts'

const limits = {
  /** The time and the number of deleted containers whose options are kept for their copies. */
  deletedMs: 3_600_000,
  deleted: 256,
  /** The number of deleted endpoints whose containers stay known. Reports of traffic arrive late. */
  ended: 2_048,
} as const

/** The dependencies of the records. */
export interface RecordsDependencies extends Pick<DriverState, 'store'> {
  readonly stateDir: string
}

/** The records. No method throws. */
export class ContainerRecords {
  readonly projects: Projects
  /** Emits after a project has got another service, or the service of a container has been proven. */
  readonly serviceChanges = new Emitter<void>()
  readonly #scope: Scope
  readonly #dependencies: RecordsDependencies
  readonly #containers = new Map<string, Container>()
  readonly #stored = new Map<string, StoredContainer>()
  /** The containers of the endpoints in the store, and of those that have been deleted. */
  readonly #owners = new Map<string, Container>()
  readonly #ended = new LRUCache<string, Container>({ max: limits.ended })
  readonly #file: StateFile
  #engine: StoredEngine = {}
  #services: readonly StoredService[] = []

  constructor(scope: Scope, dependencies: RecordsDependencies) {
    const { store, stateDir } = dependencies
    this.#scope = scope
    this.#dependencies = dependencies
    this.projects = new Projects({
      present: () => this.existing.flatMap(({ service }) => service ?? []),
      onChange: () => {
        this.#file.saveWithin(0)
        this.serviceChanges.emit()
      },
      warn: (what) => scope.warn(what),
    })
    this.#file = StateFile.ofText(scope, {
      name: 'container-records-file',
      what: 'the records of containers',
      file: join(stateDir, 'containers'),
      isDurable: true,
      load: (text) => this.#load(text),
      content: () =>
        formatRecords({
          engine: this.#engine,
          containers: [...this.#stored.values()],
          services: this.#services,
          projects: this.projects.stored,
        }),
    })
    scope.watch({
      name: 'container-endpoints',
      source: store,
      handle: ({ changes }: ChangeBatch) =>
        this.#retire(changes.flatMap(({ kind, id }) => (kind === 'endpoint' ? id : []))),
      resync: () => this.#retire([...this.#owners.keys()]),
    })
  }

  /** Whether the file has been read. Until then, any container may have lost options. */
  get isLoaded(): boolean {
    return this.#file.isLoaded
  }

  /** The last response of Docker about itself, also from before this agent. */
  get release(): StoredEngine['release'] {
    return this.#engine.release
  }

  setRelease(release: StoredEngine['release']): void {
    if (JSON.stringify(release) === JSON.stringify(this.#engine.release)) return
    this.#engine = { ...this.#engine, release }
    this.#file.saveNow()
  }

  /** The Compose services that have a list, with the most recently written one last (service-lists.ts). */
  get services(): readonly StoredService[] {
    return this.#services
  }

  setServices(services: readonly StoredService[]): void {
    this.#services = services
    this.#file.saveWithin(0)
  }

  /** Returns whether a running container has not been started since the upgrade, and so stays as it is. */
  isExempt({ id, createdMs, startedMs }: Container): boolean {
    const { upgradedMs } = this.#engine
    if (upgradedMs !== undefined) return (startedMs ?? createdMs) < upgradedMs
    const exemptMs = this.#stored.get(id)?.exemptStartMs
    return exemptMs !== undefined && exemptMs === (startedMs ?? exemptMs)
  }

  /** Replaces the time of the upgrade with the starts of the running containers, because the clock may go back. */
  noteRunning(running: readonly Container[]): void {
    const { upgradedMs, ...engine } = this.#engine
    if (upgradedMs === undefined || running.some(({ config }) => config === undefined)) return
    for (const container of running.filter((one) => this.isExempt(one)))
      this.#update(container.id, { exemptStartMs: container.startedMs })
    this.#engine = engine
    this.#file.saveWithin(0)
  }

  /** Returns what the agent has closed in a container (closure.ts). */
  closedOf(id: string): readonly string[] {
    return this.#stored.get(id)?.closed ?? []
  }

  setClosed(id: string, closed: readonly string[]): void {
    if (`${closed}` !== `${this.closedOf(id)}`)
      this.#update(id, { closed: closed.length === 0 ? undefined : closed })
  }

  /** Returns the lists that replace those of a container's labels (amendments.ts). */
  amendedOf(id: string): Options {
    return this.#stored.get(id)?.amended ?? {}
  }

  setAmended(id: string, amended: Options): void {
    if (this.#containers.has(id))
      this.#update(id, { amended: isEmpty(amended) ? undefined : amended })
  }

  /** Returns whether Compose has created a container that has its labels, or undefined if that is not known yet. */
  isOfCompose({ id, unproven }: Container): boolean | undefined {
    return unproven === undefined || this.#stored.get(id)?.isOfCompose
  }

  setOfCompose(id: string, isOfCompose: boolean): void {
    const container = this.get(id)
    if (container === undefined) return
    this.#update(id, { isOfCompose })
    this.put(container)
    this.serviceChanges.emit()
  }

  get(id: string): Container | undefined {
    return this.#containers.get(id)
  }

  /** Returns the container of an endpoint, also shortly after its end. */
  ofEndpoint(id: string): Container | undefined {
    const owner = this.#owners.get(id)
    return owner === undefined ? this.#ended.peek(id) : (this.get(owner.id) ?? owner)
  }

  /** The containers that exist, including the stopped ones. */
  get existing(): readonly Container[] {
    return [...this.#containers.values()]
  }

  /** The deleted containers that have recently had an endpoint. */
  get deleted(): readonly Container[] {
    return [...this.#ended.values()].filter(({ id }) => !this.#containers.has(id))
  }

  /** The stored facts of the containers that exist, including those that Docker has not reported to this agent. */
  get stored(): readonly StoredContainer[] {
    return [...this.#stored.values()].filter(({ deletedMs }) => deletedMs === undefined)
  }

  /** The derived MAC addresses that containers have as a fixed setting, also while they are stopped. */
  get fixedMacs(): ReadonlySet<string> {
    return new Set(
      this.stored.flatMap(({ remembered }) => remembered.flatMap(({ mac }) => mac ?? [])),
    )
  }

  /** Replaces what is known about a container, and remembers its options. */
  put(given: Container): void {
    const { id, networks } = given
    const container = this.#stored.get(id)?.isOfCompose ? { ...given, unproven: undefined } : given
    this.#containers.set(id, container)
    this.projects.note(provenServiceOf(container))
    for (const { endpoint } of networks)
      if (this.#dependencies.store.get('endpoint', endpoint) !== undefined)
        this.#owners.set(endpoint, container)
    const remembered = new Map(
      this.#stored.get(id)?.remembered.map((entry) => [entry.network, entry]),
    )
    for (const attachment of networks.filter(({ options }) => options !== undefined)) {
      const before = remembered.get(attachment.name)
      const original = before ? undefined : this.#findOriginal(container, attachment.name)
      const next = remember(container, attachment, before, original)
      if (next !== undefined) remembered.set(attachment.name, next)
    }
    const labels = labelsOf(container)
    const isLabelled = filterLabels.some((key) => key in labels)
    if (isLabelled || remembered.size > 0)
      this.#update(id, { ...(isLabelled && { isLabelled }), remembered: [...remembered.values()] })
  }

  /** Forgets a container that Docker has deleted. */
  forget(id: string): void {
    this.#containers.delete(id)
    const stored = this.#stored.get(id)
    if (stored === undefined || stored.deletedMs !== undefined) return
    const nowMs = Date.now()
    const remembered = stored.remembered.filter(({ declared }) => declared !== undefined)
    this.#stored.delete(id)
    if (remembered.length > 0) this.#stored.set(id, { container: id, remembered, deletedMs: nowMs })
    const deleted = [...this.#stored.values()].filter(({ deletedMs }) => deletedMs !== undefined)
    for (const [at, { container, deletedMs = 0 }] of deleted.entries())
      if (at < deleted.length - limits.deleted || nowMs - deletedMs > limits.deletedMs)
        this.#stored.delete(container)
    this.#file.saveWithin(0)
  }

  /** Returns the options that a container, or the container that it replaces, has had on a network. */
  rememberedOf(container: Container, network: string): Options {
    const isOnNetwork = (entry: Remembered) => entry.network === network
    const own = this.#stored.get(container.id)?.remembered.find(isOnNetwork)
    return (own ?? this.#findOriginal(container, network))?.options ?? {}
  }

  /** Returns who has set a label, or undefined until the container has been compared with its image. */
  originOf(id: string, key: string): Origin | undefined {
    const { origins, isCompared } = this.#stored.get(id) ?? {}
    return origins?.[key] ?? (isCompared === true ? 'image' : undefined)
  }

  /** Records the origins of a container's labels. Docker may drop an image that containers still use. */
  compare({ id, labels }: Container, imageLabels: Options): void {
    if (!this.#containers.has(id)) return
    const own = Object.keys(labels).filter((key) => labels[key] !== imageLabels[key])
    const origins = Object.fromEntries(own.map((key) => [key, 'user'] as const))
    this.#update(id, { origins, isCompared: true })
  }

  /** Writes the changes now, and returns whether the file has them. */
  save(): boolean {
    if (!this.#file.isSaved) this.#file.saveNow()
    return this.#file.isSaved
  }

  #update(id: string, changes: Partial<StoredContainer>): void {
    const before = this.#stored.get(id)
    const next = { container: id, remembered: [], ...before, ...changes }
    if (JSON.stringify(next) === JSON.stringify(before)) return
    this.#stored.set(id, next)
    this.#file.saveWithin(0)
  }

  #findOriginal(container: Container, network: string): Declared | undefined {
    if (container.compose === undefined) return undefined
    const isOriginal = ({ network: name, declared }: Remembered) =>
      name === network && declared !== undefined && isOriginalOf(container, declared)
    return [...this.#stored.values()].flatMap(({ remembered }) => remembered).findLast(isOriginal)
      ?.declared
  }

  #retire(endpoints: readonly string[]): void {
    for (const id of endpoints) {
      const owner = this.#owners.has(id) ? this.ofEndpoint(id) : undefined
      if (owner === undefined || this.#dependencies.store.get('endpoint', id)) continue
      this.#owners.delete(id)
      this.#ended.set(id, owner)
    }
  }

  #load(text: string | undefined): void {
    const { engine, containers, services, projects, damaged } = parseRecords(text ?? '')
    this.#engine = { ...engine, ...this.#engine }
    this.#services = services
    this.projects.load(projects)
    this.#stored.clear()
    for (const stored of containers) this.#stored.set(stored.container, stored)
    // These containers were reported while the file could not be read.
    for (const container of this.existing) this.put(container)
    if (damaged > 0)
      this.#scope.health.recordRepair(
        `replaced ${damaged} damaged records of containers with what Docker knows about them`,
      )
  }
}
