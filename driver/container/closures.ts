/**
 * The containers that have a network of another driver. Docker does not ask a driver about those networks, and does not
 * wait for the readers of its events. The agent therefore acts on `network connect`, which for a starting container
 * comes before its first process. Each listing repeats the work, which covers the time in which the agent was down.
 */
import pMap from 'p-map'
import type { Problem } from '../../problems/index.ts'
import { idle, type Loop } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent } from '../../runtime/trigger.ts'
import { pause } from '../../runtime/wait.ts'
import type { DockerContainer } from '../engine/docker.ts'
import type { DockerEvent } from '../engine/docker-events.ts'
import { Closure, type ClosureDependencies } from './closure.ts'
import type { DockerDirectory } from './directory.ts'
import type { Inspections } from './inspections.ts'

/** The intervals of the closures. */
export const limits = {
  /** The interval and the duration of the search for the interface of a starting container. */
  searchMs: 2,
  startMs: 10_000,
  retryMs: 1_000,
  concurrency: 8,
} as const

/** The dependencies of the closures. */
export interface ClosuresDependencies extends ClosureDependencies {
  readonly directory: Pick<DockerDirectory, 'read'>
  readonly inspections: Pick<Inspections, 'update'>
}

/** Follows the running and starting containers, and keeps a `Closure` for each. */
export class Closures {
  readonly #scope: Scope
  readonly #dependencies: ClosuresDependencies
  readonly #closures = new Map<string, Closure>()
  readonly #loop: Loop

  constructor(scope: Scope, dependencies: ClosuresDependencies) {
    const { docker } = dependencies
    this.#scope = scope
    this.#dependencies = dependencies
    this.#loop = scope.loop({
      name: 'container-closures',
      firstMs: idle,
      triggers: [
        onEvent(docker.events, (event) => this.#follow(event)),
        onEvent(docker.updates, (update) => update === 'containers'),
      ],
      pass: () => this.#pass(),
    })
    scope.onCheck(() => this.#loop.run())
    scope.addProblems('the closed interfaces', () => this.problems)
  }

  get problems(): readonly Problem[] {
    return [...this.#closures.values()].flatMap(({ problems }) => problems)
  }

  /** Returns the problems of a container's interfaces on the networks of other drivers. */
  problemsOf(id: string): readonly Problem[] {
    return this.#closures.get(id)?.problems ?? []
  }

  /** Decides about all running containers again. Never rejects. */
  run(): Promise<void> {
    return this.#loop.run()
  }

  /** Starts the work for an event at once, because a pass may be waiting for another container. Schedules no pass. */
  #follow({ type, action, id = '', attributes }: DockerEvent): false {
    const container = attributes?.container
    // The missed events may include a restart, so the next listing starts again.
    if (type === 'any') this.#closures.clear()
    if (type === 'container' && action === 'die') this.#closures.delete(id)
    if (type !== 'network' || container === undefined) return false
    const isConnect = action === 'connect'
    if (!this.#closures.has(container) && (!isConnect || !this.#isForeign(id))) return false
    const closure = this.#closureOf(container)
    closure.noteEvent(id, isConnect ? (attributes?.name ?? id) : undefined)
    void this.#search(container, closure)
    return false
  }

  /** Before Docker 28, the namespace of a starting container does not exist yet, and no event announces it. */
  async #search(id: string, closure: Closure): Promise<void> {
    const { records, directory } = this.#dependencies
    const { clock, signal } = this.#scope
    const { connectedMs } = closure
    const record = directory.read(id) ?? records.get(id)
    if (record === undefined) return
    // The comparison with the image is stored only for a container that has a record.
    if (records.get(id) === undefined) records.put(record)
    const isCurrent = () =>
      this.#closures.get(id) === closure && closure.connectedMs === connectedMs
    while (isCurrent() && !signal.aborted) {
      const isStarting = clock.now() < connectedMs + limits.startMs
      if ((await closure.apply(record, isStarting)) !== 'waiting') break
      // The pause rejects only when the agent stops, which also ends this loop.
      await pause(this.#scope, limits.searchMs).catch(() => {})
    }
    this.#loop.within(limits.retryMs)
  }

  async #pass(): Promise<number> {
    const { docker, records, inspections } = this.#dependencies
    const listed = docker.containers
    if (listed === undefined) return idle
    if (!records.isLoaded) return limits.retryMs
    await inspections.update(listed)
    records.noteRunning(listed.flatMap(({ id }) => records.get(id) ?? []))
    const outside = listed.filter(({ endpoints }) =>
      endpoints.some(({ network }) => this.#isForeign(network)),
    )
    const ids = new Set(outside.map(({ id }) => id))
    const oldestMs = this.#scope.clock.now() - limits.startMs
    for (const [id, { connectedMs }] of this.#closures)
      if (!ids.has(id) && connectedMs <= oldestMs) this.#closures.delete(id)
    const results = await pMap(outside, (container) => this.#visit(container), {
      concurrency: limits.concurrency,
    })
    const isSettled =
      results.every((result) => result === 'done') && this.#closures.size <= ids.size
    return isSettled ? idle : limits.retryMs
  }

  async #visit({ id, endpoints }: DockerContainer): ReturnType<Closure['apply']> {
    const record = this.#dependencies.records.get(id)
    if (record === undefined) return 'waiting'
    const closure = this.#closureOf(id)
    closure.noteEndpoints(endpoints.map((endpoint) => endpoint.id))
    // A listing that began before a restart shows the previous run.
    return closure.apply(record, this.#scope.clock.now() < closure.connectedMs + limits.startMs)
  }

  /** Docker adds its gateway bridge to a MidoNet network that has no gateway of its own. */
  #isForeign(network: string): boolean {
    const stored = this.#dependencies.store.get('network', network)
    return stored === undefined || stored.gatewayMode === 'docker'
  }

  #closureOf(id: string): Closure {
    const closure = this.#closures.get(id) ?? new Closure(this.#scope.clock, this.#dependencies)
    this.#closures.set(id, closure)
    return closure
  }
}
