/**
 * The agent's one view of Docker. It has the only event stream, the last listings of networks and containers, and the
 * table of names. The details of each container are in ../container/.
 *
 * A failed request never changes the view, so nothing seems absent because Docker did not respond. Only the result of
 * `listFresh` may justify a deletion.
 */

import type { Names } from '../../names/names.ts'
import type { Problem } from '../../problems/index.ts'
import { Emitter } from '../../runtime/emitter.ts'
import type { Findings } from '../../runtime/health.ts'
import { idle, type Loop, type LoopSettings } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent, type Source } from '../../runtime/trigger.ts'
import { orAfter, until } from '../../runtime/wait.ts'
import { groupBy } from '../../topology/group-by.ts'
import { referrers } from '../../topology/referrers.ts'
import type { ChangeBatch, Store } from '../../topology/store/store.ts'
import { Concerns } from './concerns.ts'
import {
  type DockerClient,
  type DockerContainer,
  DockerError,
  type DockerNetwork,
  isDriver,
} from './docker.ts'
import { type DockerEvent, isOfCondition } from './docker-events.ts'
import { NameTable } from './names.ts'

/** The intervals of the mirror. */
export const limits = {
  /** The delay between an urgent event and the listing of containers. After other events, it is `confirmMs`. */
  eventMs: 50,
  /** Docker updates its lists after it has sent an event. A listing is reliable once this time has passed. */
  confirmMs: 1_000,
  /** The interval of periodic listings, which catch missed events. */
  passMs: 60_000,
  /** A container with a label waits for the listing, so the retries stay frequent. */
  retry: { firstMs: 250, mostMs: 1_000 },
  streamRetry: { firstMs: 1_000, mostMs: 10_000 },
  /** The interval of the checks for Docker on a host that has none. */
  absentMs: 10_000,
  /** How long a command waits for Docker. After it, the last listing is used. */
  commandMs: 1_500,
  /** The interval of listings while a caller waits for the name of a new network or container. */
  nameMs: 300,
} as const

/** The dependencies of the mirror. */
export interface MirrorDependencies {
  readonly client: DockerClient
  readonly store: Store
  readonly host: string
  /** The name under which Docker uses this driver. */
  readonly driver: string
  /** Whether the agent is a managed plugin. Docker must then be prompted to discover the untagged driver name. */
  readonly isManaged?: boolean | undefined
  /** Replaces `limits.passMs`. */
  readonly passMs?: number | undefined
}

/** Docker's networks and running containers. */
export interface Listing {
  /** The networks, including the endpoints that appear only in the list of containers. */
  readonly networks: readonly DockerNetwork[]
  readonly containers: readonly DockerContainer[]
}

/** Returns the problem for a loop that has failed because of Docker. */
export function dockerProblem(reason: string, error: unknown): Problem | undefined {
  return error instanceof DockerError ? { code: 'docker-sync-failed', reason } : undefined
}

/** The mirror of one Docker Engine. */
export class DockerMirror {
  /** The client, for requests whose result no other component shares. */
  readonly client: DockerClient
  readonly #scope: Scope
  readonly #dependencies: MirrorDependencies
  readonly #events = new Emitter<DockerEvent>()
  readonly #conditions = new Emitter<DockerEvent>()
  readonly #updates = new Emitter<'containers' | 'networks' | 'name'>()
  readonly #table: NameTable
  readonly #concerns: Concerns
  readonly #streamLoop: Loop
  readonly #containersLoop: Loop
  readonly #networksLoop: Loop
  readonly #namesLoop: Loop
  readonly #unresponsive: Findings
  readonly #uninspected: Findings
  #closeStream: (() => void) | undefined
  /** Whether the event stream has ended since the last listing of containers. */
  #hasStreamEnded = false
  #containers: readonly DockerContainer[] | undefined
  #networks: readonly DockerNetwork[] | undefined
  /** The networks that events have named, each with the time from which an inspection is reliable. */
  readonly #changed = new Map<string, number>()
  #mayAllHaveChanged = true
  /** The networks that the next listing must inspect even if Docker's list omits them. */
  readonly #expected = new Set<string>()
  /** The number of events so far, and of those that the listing of containers follows. */
  readonly #eventCounts = { received: 0, listed: 0 }
  /** A listing that begins before this time may still lack the last change. */
  #reliableFromMs = 0
  /** The callers that wait for the name of a local object, each with the time from which to list networks for it. */
  readonly #awaited = new Set<{ readonly fromMs: number }>()

  constructor(scope: Scope, dependencies: MirrorDependencies) {
    const { client, store, isManaged } = dependencies
    this.client = client
    this.#scope = scope
    this.#dependencies = dependencies
    this.#table = new NameTable(store)
    this.#concerns = new Concerns({
      containers: () => this.#containers ?? [],
      isOwnNetwork: (id) =>
        (store.get('network', id) ?? this.#networks?.find((one) => one.id === id)) !== undefined,
    })
    this.#unresponsive = scope.findings()
    this.#uninspected = scope.findings()
    const loop = (settings: LoopSettings) =>
      scope.loop({ retry: limits.retry, problem: dockerProblem, ...settings })
    this.#streamLoop = loop({
      name: 'docker-events',
      retry: limits.streamRetry,
      pass: () => this.#subscribe(),
    })
    this.#containersLoop = loop({ name: 'docker-containers', pass: () => this.#listContainers() })
    this.#networksLoop = loop({
      name: 'docker-networks',
      firstMs: idle,
      pass: () => this.#listNetworks(),
    })
    this.#namesLoop = loop({ name: 'docker-names', firstMs: idle, pass: () => this.#findNames() })
    const resync = () => this.#follow({ type: 'any' })
    scope.watch({
      name: 'docker-changes',
      source: this.#events,
      handle: (event) => this.#follow(event),
      resync,
    })
    scope.watch({
      name: 'docker-calls',
      source: store,
      handle: (batch) => this.#followStore(batch),
      resync,
    })
    if (isManaged)
      loop({
        name: 'docker-discovery',
        firstMs: idle,
        retry: limits.streamRetry,
        triggers: [onEvent(this.#events, ({ type }) => type === 'any' || type === 'network')],
        pass: () => client.discoverPlugins(),
      })
    scope.onClose(() => this.#closeStream?.())
  }

  /** The name under which Docker uses this driver. */
  get driver(): string {
    return this.#dependencies.driver
  }

  /** A live table of the names of all hosts' networks and containers, and of recently removed ones. */
  get names(): Names {
    return this.#table.names
  }

  /** The names of this engine's networks by id. */
  get networkNames(): Names {
    return this.#table.networks
  }

  /** The running containers, or undefined before the first listing. */
  get containers(): readonly DockerContainer[] | undefined {
    return this.#containers
  }

  /** The networks of the last listing with their endpoints. Call `refresh` first. */
  get networks(): readonly DockerNetwork[] {
    return withContainers(this.#networks ?? [], this.#containers ?? [])
  }

  /** Returns whether Docker lists a network with this driver. */
  isOwnNetwork(id: string): boolean {
    const { driver } = this.#dependencies
    return this.networks.some((network) => network.id === id && isDriver(network.driver, driver))
  }

  /** Returns whether an event is about anything but a container without a network or a label of MidoNet. */
  concerns(event: DockerEvent): boolean {
    return this.#concerns.has(event)
  }

  /** Whether Docker has responded to this agent. At boot, it starts containers before it serves requests. */
  get hasResponded(): boolean {
    return (this.#containers ?? this.#networks) !== undefined
  }

  /** Whether Docker may be starting, because it has not responded since this agent's start or its own end. */
  get mayBeStarting(): boolean {
    return !this.hasResponded || this.#hasStreamEnded
  }

  /** Docker's events. */
  get events(): Source<DockerEvent> {
    return this.#events
  }

  /** The signals, pauses and health changes of containers. They cause no listing, because few containers need one. */
  get conditions(): Source<DockerEvent> {
    return this.#conditions
  }

  /** Emits what has just been updated: the list of `containers` or `networks`, or the `name` and record of one. */
  get updates(): Source<'containers' | 'networks' | 'name'> {
    return this.#updates
  }

  /** Returns whether this host has Docker: its socket exists, or the store has objects that it created. */
  isExpected(): boolean {
    const { client, store, host } = this.#dependencies
    if (client.hasSocket()) return true
    const isFromDocker = (object: { host?: string | undefined; cni?: unknown }) =>
      object.host === host && object.cni === undefined
    const endpoints = referrers(store, 'endpoint', 'host', host)
    return endpoints.some(isFromDocker) || store.list('network').some(isFromDocker)
  }

  /** Schedules a listing of the containers. */
  listWithin(ms: number): void {
    this.#containersLoop.within(ms)
  }

  /** Lists the containers at once, and again later: Docker announces a pause before its list shows it. */
  listAfterEvent(): void {
    this.#doubtFor(limits.confirmMs)
    this.#containersLoop.within(0)
  }

  /**
   * Updates the networks and their names, and the containers if an event is newer than their listing. Callers share a
   * listing, which inspects only the networks that events have named. Resolves within `waitMs`, and never rejects.
   */
  async refresh(waitMs: number = limits.commandMs): Promise<void> {
    const isBehind = this.#eventCounts.listed < this.#eventCounts.received
    const listings = Promise.all([this.#networksLoop.run(), isBehind && this.#containersLoop.run()])
    await orAfter(waitMs, listings, undefined, this.#scope.clock)
  }

  /** Lists the running containers now. @throws DockerError, also if Docker does not respond in time */
  async listContainers(waitMs: number = limits.commandMs): Promise<readonly DockerContainer[]> {
    const listed = this.#containersLoop.runOrThrow().then(() => this.#containers ?? [])
    const containers = await orAfter(waitMs, listed, undefined, this.#scope.clock)
    if (containers !== undefined) return containers
    throw new DockerError(
      'Docker did not list its containers in time; check that `docker ps` works',
    )
  }

  /**
   * Lists the networks that events have named, and the containers. `expected` are networks that are inspected even
   * if Docker's list omits them. @throws DockerError
   */
  async listChanged(expected: readonly string[]): Promise<Listing> {
    for (const id of expected) this.#expected.add(id)
    await this.#networksLoop.runOrThrow()
    const networks = this.#networks ?? []
    await this.#containersLoop.runOrThrow()
    const containers = this.#containers ?? []
    return { networks: withContainers(networks, containers), containers }
  }

  /** Like `listChanged`, but inspects all networks, and so uses no earlier response. @throws DockerError */
  listFresh(expected: readonly string[]): Promise<Listing> {
    this.#mayAllHaveChanged = true
    return this.listChanged(expected)
  }

  /**
   * Returns the name of a network or endpoint. Docker does not pass names to a driver, so that of a new object is
   * known only shortly after its creation. Resolves with undefined after `waitMs`, or when the object is deleted.
   */
  async nameOf(id: string, waitMs: number): Promise<string | undefined> {
    const { store, host } = this.#dependencies
    const { clock, signal } = this.#scope
    const find = () => store.get('endpoint', id) ?? store.get('network', id)
    const isOver = () => this.names.has(id) || find() === undefined
    if (isOver()) return this.names.get(id)
    // The list of containers normally has a name first. A network is listed only after the driver has responded.
    const delayMs =
      store.get('network', id) === undefined ? limits.confirmMs / 2 : limits.eventMs / 2
    const awaited = { fromMs: clock.now() + delayMs }
    if ((find()?.host ?? host) === host) this.#awaited.add(awaited)
    this.#namesLoop.within(delayMs)
    await until(merged(this.#updates, store), isOver, { withinMs: waitMs, clock, signal })
    this.#awaited.delete(awaited)
    return this.names.get(id)
  }

  /** Adds the endpoints of a container that no listing may show. With `isLate`, readers of the listing run again. */
  addNames(endpoints: readonly string[], container: string, isLate = false): void {
    for (const endpoint of endpoints) this.#table.add(endpoint, container)
    this.#updates.emit(isLate ? 'containers' : 'name')
  }

  /** Sends one request, and reports a problem if Docker does not respond in time. Never rejects. */
  async probe(waitMs: number = limits.commandMs): Promise<void> {
    const ping = async () => !this.isExpected() || (await this.client.ping()) === undefined
    const isUp = await orAfter(waitMs, ping(), false, this.#scope.clock).catch(() => false)
    this.#unresponsive.set(isUp ? [] : [{ code: 'docker-not-responding' }])
    // The next successful listing ends the problem.
    if (!isUp) this.#containersLoop.within(0)
  }

  async #subscribe(): Promise<number> {
    if (this.#closeStream !== undefined) return idle
    if (!this.isExpected()) return limits.absentMs
    let hasEnded = false
    const close = await this.client.subscribe({
      handle: (event) => (isOfCondition(event) ? this.#conditions : this.#events).emit(event),
      ended: () => {
        hasEnded = true
        this.#hasStreamEnded = true
        this.#closeStream = undefined
        this.#streamLoop.within(limits.streamRetry.firstMs)
        this.#containersLoop.within(limits.confirmMs)
      },
    })
    if (this.#scope.signal.aborted) close()
    else if (!hasEnded) this.#closeStream = close
    // Anything may have changed while the stream was disconnected.
    this.#events.emit({ type: 'any' })
    return idle
  }

  #follow(event: DockerEvent): void {
    const { type, id } = event
    if (type === 'service' || type === 'node') return
    this.#eventCounts.received++
    const isUrgent = this.#concerns.isUrgent(event)
    this.#containersLoop.within(isUrgent ? limits.eventMs : limits.confirmMs)
    // The listing for an earlier event may be about to begin.
    if (!isUrgent) this.#doubtFor(limits.eventMs)
    if (type === 'any' || id === undefined) this.#mayAllHaveChanged = true
    if (type !== 'network' || id === undefined) return
    this.#markChanged(id)
    if (this.#dependencies.store.get('network', id) !== undefined) this.#doubtFor(limits.confirmMs)
  }

  #doubtFor(ms: number): void {
    this.#reliableFromMs = Math.max(this.#reliableFromMs, this.#scope.clock.now() + ms)
  }

  /** Docker's calls to the driver show a change even if the event stream has silently stopped. */
  #followStore({ changes }: ChangeBatch): void {
    this.#table.keepDeleted(changes)
    for (const change of changes) {
      if (change.kind !== 'endpoint') continue
      const { value, before } = change
      const endpoint = value ?? before
      if (endpoint?.host !== this.#dependencies.host || endpoint.cni !== undefined) continue
      if (value !== undefined && before !== undefined && value.sandbox === before.sandbox) continue
      this.#markChanged(endpoint.network)
      this.#containersLoop.within(limits.confirmMs)
    }
  }

  #markChanged(network: string): void {
    this.#changed.set(network, this.#scope.clock.now() + limits.confirmMs)
  }

  async #listContainers(): Promise<number> {
    const isEarly = this.#scope.clock.now() < this.#reliableFromMs
    const { received } = this.#eventCounts
    const containers = this.isExpected() ? await this.client.containers() : undefined
    this.#eventCounts.listed = received
    this.#unresponsive.set([])
    if (containers === undefined) return idle
    this.#containers = containers
    this.#hasStreamEnded = false
    this.#publish('containers')
    if (this.#closeStream === undefined) this.#streamLoop.within(limits.streamRetry.firstMs)
    // Without events, only frequent listings show new containers.
    if (isEarly || this.#streamLoop.isFailing) return limits.confirmMs
    return this.#dependencies.passMs ?? limits.passMs
  }

  async #listNetworks(): Promise<number> {
    if (!this.isExpected()) return idle
    const unchanged = this.#takeUnchanged()
    const expected = [...this.#expected]
    this.#expected.clear()
    try {
      this.#networks = await this.client.networks(this.#dependencies.driver, expected, unchanged)
    } catch (error) {
      this.#mayAllHaveChanged = true
      throw error
    }
    const failures = this.#networks.flatMap(({ name, failure: reason }): Problem[] =>
      reason === undefined
        ? []
        : [{ code: 'docker-inspection-failed', object: `network ${name}`, reason }],
    )
    this.#uninspected.set(failures)
    this.#publish('networks')
    return failures.length === 0 ? idle : limits.retry.mostMs
  }

  /** Returns the networks that this listing need not inspect again. */
  #takeUnchanged(): readonly DockerNetwork[] {
    const isSure = !this.#mayAllHaveChanged && this.#closeStream !== undefined
    const isUnchanged = ({ id, failure }: DockerNetwork) =>
      isSure && failure === undefined && !this.#changed.has(id)
    const unchanged = (this.#networks ?? []).filter(isUnchanged)
    this.#mayAllHaveChanged = this.#closeStream === undefined
    const nowMs = this.#scope.clock.now()
    for (const [id, reliableMs] of this.#changed) if (reliableMs <= nowMs) this.#changed.delete(id)
    return unchanged
  }

  /** Lists the networks while a caller waits for a name that the containers have not provided. */
  async #findNames(): Promise<number> {
    const nowMs = this.#scope.clock.now()
    const firstMs = Math.min(...[...this.#awaited].map(({ fromMs }) => fromMs))
    if (firstMs > nowMs) return firstMs - nowMs
    await orAfter(limits.commandMs, this.#networksLoop.run(), undefined, this.#scope.clock)
    return limits.nameMs
  }

  #publish(listing: 'containers' | 'networks'): void {
    this.#table.setListings(this.#networks ?? [], this.#containers ?? [])
    this.#updates.emit(listing)
  }
}

function merged<A, B>(first: Source<A>, second: Source<B>): Source<A | B> {
  return {
    watch(listener) {
      const stops = [first.watch(listener), second.watch(listener)]
      return () => {
        for (const stop of stops) stop()
      }
    },
  }
}

/** A network's listing can omit running containers, for example after a Docker restart with live restore. */
function withContainers(
  networks: readonly DockerNetwork[],
  containers: readonly DockerContainer[],
): readonly DockerNetwork[] {
  const attached = groupBy(
    containers.flatMap(({ name, endpoints }) =>
      endpoints.map((endpoint) => ({ ...endpoint, name })),
    ),
    ({ network }) => network,
  )
  return networks.map((network) => {
    const endpoints = new Map(network.endpoints.map((endpoint) => [endpoint.id, endpoint]))
    for (const { id, name, addresses } of attached.get(network.id) ?? [])
      endpoints.set(id, { id, addresses, ...endpoints.get(id), container: name })
    return { ...network, endpoints: [...endpoints.values()] }
  })
}
