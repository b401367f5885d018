/**
 * The inspections that complete the records of running containers. Docker locks a container while it starts or stops,
 * so an inspection can hang. It then delays its readers once, and affects no other container.
 */
import type { Findings } from '../../runtime/health.ts'
import { idle, type Loop } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent } from '../../runtime/trigger.ts'
import { orAfter } from '../../runtime/wait.ts'
import type { Reader } from '../../topology/store/store.ts'
import { errorMessage } from '../../values/error.ts'
import type { DockerContainer } from '../engine/docker.ts'
import type { DockerEvent } from '../engine/docker-events.ts'
import type { DockerMirror } from '../engine/mirror.ts'
import { type Container, readContainer } from './record.ts'
import type { ContainerRecords } from './records.ts'

/** The limits of inspections. */
export const limits = {
  /** The longest wait of a reader. */
  waitMs: 2_000,
  /** The number of requests at a time. Further ones wait. */
  concurrency: 32,
  retryMs: 1_000,
  /** How long the inspection of a container is kept until a listing has the container. */
  unlistedMs: 10_000,
} as const

interface Entry {
  /** The last result. Its record stays in use while a later inspection fails. */
  inspection?: Container
  /** The listed container that `inspection` was last found to match. Each reader of a listing asks about all. */
  matched?: DockerContainer | undefined
  failure?: string | undefined
  /** Whether the last inspection took longer than its readers wait. They do not wait for the next one. */
  wasLate?: boolean
  pending?: { readonly sinceMs: number; readonly done: Promise<void> } | undefined
  requestedMs: number
}

/** The dependencies of the inspections. */
export interface InspectionsDependencies {
  readonly docker: DockerMirror
  readonly store: Reader
  readonly records: Pick<ContainerRecords, 'get' | 'put'>
}

/** The inspections by container id. */
export class Inspections {
  readonly #scope: Scope
  readonly #dependencies: InspectionsDependencies
  readonly #entries = new Map<string, Entry>()
  readonly #findings: Findings
  readonly #retries: Loop
  /** The inspections that wait for one of the running ones to end. */
  readonly #queue: (() => void)[] = []
  #running = 0

  constructor(scope: Scope, dependencies: InspectionsDependencies) {
    const { docker } = dependencies
    this.#scope = scope
    this.#dependencies = dependencies
    this.#findings = scope.findings()
    this.#retries = scope.loop({
      name: 'docker-inspections',
      firstMs: idle,
      triggers: [
        onEvent(docker.events, (event) => this.#follow(event)),
        onEvent(docker.updates, (update) => update === 'containers' && this.#prune()),
      ],
      pass: () => this.#retry(),
    })
    scope.onCheck(() => this.#retries.run())
  }

  /** Inspects the containers whose name or endpoints have changed. The wait is bounded. Never rejects. */
  async update(containers: readonly DockerContainer[]): Promise<void> {
    const ids = containers.filter((container) => this.#isOutdated(container)).map(({ id }) => id)
    await this.#load(ids)
  }

  /** Inspects the containers whose records lack their settings. The wait is bounded. Never rejects. */
  async complete(ids: readonly string[]): Promise<void> {
    const { records } = this.#dependencies
    await this.#load(ids.filter((id) => records.get(id)?.config === undefined))
  }

  /** Starts an inspection, unless one is running. Docker responds after a start, before it handles the exit. */
  request(id: string): void {
    const sinceMs = this.#scope.clock.now()
    const entry = this.#entries.get(id) ?? { requestedMs: sinceMs }
    this.#entries.set(id, entry)
    entry.requestedMs = sinceMs
    entry.pending ??= { sinceMs, done: this.#inspect(id, entry) }
  }

  /** Resolves when the inspections of `ids`, or all, have ended. Those that are overdue do not count. */
  async settled(ids: Iterable<string> = this.#entries.keys()): Promise<void> {
    const { clock } = this.#scope
    const pending = [...ids].flatMap((id) => {
      const entry = this.#entries.get(id)
      return entry?.pending !== undefined && !this.#isLate(entry) ? entry.pending.done : []
    })
    if (pending.length > 0) await orAfter(limits.waitMs, Promise.all(pending), undefined, clock)
  }

  /** A container that lives between two listings would otherwise never have its aliases. Schedules no pass. */
  #follow({ type, action, id = '', attributes }: DockerEvent): false {
    const isOwn = type === 'network' && this.#dependencies.store.get('network', id) !== undefined
    if (isOwn && action === 'connect' && attributes?.container) this.request(attributes.container)
    return false
  }

  /** Forgets the containers that are no longer running. Schedules no pass. */
  #prune(): false {
    const oldestMs = this.#scope.clock.now() - limits.unlistedMs
    const listed = new Set(this.#dependencies.docker.containers?.map(({ id }) => id))
    for (const [id, { pending, requestedMs }] of this.#entries)
      if (!listed.has(id) && !pending && requestedMs < oldestMs) this.#entries.delete(id)
    return false
  }

  async #load(ids: readonly string[]): Promise<void> {
    for (const id of ids) this.request(id)
    await this.settled(ids)
  }

  #isLate({ pending, wasLate }: Entry): boolean {
    const nowMs = this.#scope.clock.now()
    return wasLate === true || nowMs - (pending?.sinceMs ?? nowMs) >= limits.waitMs
  }

  #isOutdated(container: DockerContainer): boolean {
    const { id, name, endpoints } = container
    const entry = this.#entries.get(id)
    if (entry?.inspection === undefined) return true
    if (entry.matched === container) return false
    const { inspection } = entry
    const listed = new Set(endpoints.map((endpoint) => endpoint.id))
    const inspected = inspection.networks.flatMap(({ endpoint }) => endpoint || [])
    const unlisted = inspected.filter((endpoint) => !listed.has(endpoint))
    // An endpoint that is missing from a listing may still exist.
    if (
      unlisted.some((endpoint) => this.#dependencies.store.get('endpoint', endpoint) !== undefined)
    )
      return false
    if (inspection.name !== name || unlisted.length > 0 || inspected.length !== listed.size)
      return true
    entry.matched = container
    return false
  }

  async #inspect(id: string, entry: Entry): Promise<void> {
    if (this.#running < limits.concurrency) this.#running++
    else await new Promise<void>((resolve) => this.#queue.push(resolve))
    try {
      const description = await this.#describe(id)
      const isLate = this.#isLate(entry) || entry.failure !== undefined
      entry.failure = undefined
      entry.wasLate = false
      if (description === undefined) return
      entry.inspection = readContainer(id, description)
      entry.matched = undefined
      this.#publish(entry.inspection, isLate)
    } catch (error) {
      entry.failure = errorMessage(error)
      entry.wasLate = this.#isLate(entry)
      this.#retries.within(limits.retryMs)
    } finally {
      entry.pending = undefined
      const next = this.#queue.shift()
      if (next === undefined) this.#running--
      else next()
    }
  }

  /** `isLate` is set if the readers have continued without the result. */
  #publish(container: Container, isLate: boolean): void {
    const { docker, records } = this.#dependencies
    records.put(container)
    docker.addNames(
      container.networks.flatMap(({ endpoint }) => endpoint || []),
      container.name,
      isLate,
    )
  }

  async #describe(id: string): Promise<unknown> {
    this.#scope.signal.throwIfAborted()
    return this.#dependencies.docker.client.describe(id)
  }

  async #retry(): Promise<number> {
    const failed = () =>
      (this.#dependencies.docker.containers ?? []).flatMap(({ id, name }) => {
        const entry = this.#entries.get(id)
        return entry?.failure === undefined ? [] : { id, name, entry, reason: entry.failure }
      })
    for (const { id } of failed()) this.request(id)
    const retries = Promise.all(failed().map(({ entry }) => entry.pending?.done))
    await orAfter(limits.waitMs, retries, undefined, this.#scope.clock)
    const remaining = failed()
    this.#findings.set(
      remaining.map(({ name, reason }) => ({
        code: 'docker-inspection-failed',
        object: `container ${name}`,
        reason,
      })),
    )
    return remaining.length === 0 ? idle : limits.retryMs
  }
}
