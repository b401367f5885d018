/**
 * A watcher that writes Swarm services and tasks into the topology. It runs only on the current Swarm leader,
 * and only while MidoNet networks exist that could have services.
 */

import createDebug from 'debug'
import { errorMessage } from '../../text/error.ts'
import type { Problem } from '../../text/problem/index.ts'
import type { DriverContext } from '../context.ts'
import type { DockerView } from '../engine/docker.ts'
import type { KnownEngine } from '../engine/known-engine.ts'
import {
  type Absent,
  findAbsent,
  needsServices,
  networksServed,
  planServices,
} from '../model/swarm/service.ts'
import { Poller } from '../poller.ts'

const log = createDebug('midonet:driver')

/** Intervals and size limits of the service watcher. */
export const limits = {
  /** The polling interval. Docker has no events for tasks. */
  passMs: 1_000,
  /** The delay between a service or node event and the next pass. */
  eventMs: 50,
  /** After such an event, tasks change. Polling then uses `changeMs` for the duration of `changingMs`. */
  changeMs: 250,
  changingMs: 3_000,
  /** The polling interval while this host is not the leader or has no Swarm networks. */
  idleMs: 5_000,
  /** The maximum number of services and tasks that a pass inspects individually. */
  inspectionsPerPass: 64,
} as const

/** Keeps the load balancers of Swarm services up to date. */
export class ServiceWatch {
  readonly #ready: Promise<DriverContext>
  readonly #docker: DockerView
  readonly #engine: KnownEngine | undefined
  readonly #poller = new Poller(async () => {
    if (!(await this.pass())) return limits.idleMs
    return performance.now() < this.#changingUntil ? limits.changeMs : limits.passMs
  })
  #changingUntil = 0
  #stopWatch: (() => void) | undefined
  #problem: Problem | undefined

  /** `engine` identifies the engine that created the networks. Only that engine can prove that a service is gone. */
  constructor(ready: Promise<DriverContext>, docker: DockerView, engine?: KnownEngine) {
    this.#ready = ready
    this.#docker = docker
    this.#engine = engine
  }

  /** The reason why services cannot currently be synchronized, if any. */
  get problem(): Problem | undefined {
    return this.#problem
  }

  start(): void {
    if (this.#poller.isStarted) return
    this.#poller.start()
    if (this.#docker.services === undefined) return
    this.#stopWatch = this.#docker.watch(() => {
      this.#changingUntil = performance.now() + limits.changingMs
      this.#poller.within(limits.eventMs)
    }, ['service', 'node'])
  }

  stop(): void {
    this.#poller.stop()
    this.#stopWatch?.()
  }

  /** Runs a pass. Returns whether this host is responsible for services. Never rejects. */
  async pass(): Promise<boolean> {
    try {
      const { store } = await this.#ready
      if (networksServed(store).length === 0 && !hasServiceObjects(store)) return false
      const services = await this.#docker.services?.()
      this.#problem = undefined
      if (services === undefined) return false
      const kept = await this.#kept(findAbsent(store, services))
      if (needsServices(store, services, kept))
        await store.transact((draft) => planServices(draft, services, kept))
      return true
    } catch (error) {
      this.#problem = { code: 'docker-sync-failed', reason: errorMessage(error) }
      log('services: %s', errorMessage(error))
      return false
    }
  }

  /**
   * Returns the unlisted services and tasks that Docker does not individually confirm as deleted. Those
   * beyond the limit of a pass are kept until the next pass.
   */
  async #kept({ services, tasks }: Absent): Promise<ReadonlySet<string>> {
    const { isGone, engine } = this.#docker
    const kept = new Set([...services, ...tasks])
    if (kept.size === 0) return kept
    const all = [
      ...services.map((id) => ['service', id] as const),
      ...tasks.map((id) => ['task', id] as const),
    ]
    for (const [kind, id] of all.slice(0, limits.inspectionsPerPass))
      if ((await isGone?.(kind, id)) !== false) kept.delete(id)
    // The engine is identified last, to verify that the expected engine gave the responses above.
    const responder = await engine?.()
    const isSure = responder === undefined || (this.#engine?.is(responder.id) ?? true)
    return isSure ? kept : new Set(all.map(([, id]) => id))
  }
}

/** Returns whether the store still has objects of Swarm services. */
function hasServiceObjects(store: DriverContext['store']): boolean {
  return store.list('balancerPool').some(({ id }) => id.startsWith('swarm:'))
}
