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
} from '../model/service.ts'
import { Poller } from '../poller.ts'

const log = createDebug('midonet:driver')

export const limits = {
  /** Between two looks; Docker has no events for tasks. */
  passMs: 1_000,
  /** After an event of a service or a node, whose tasks then change: from it to the first look … */
  eventMs: 50,
  /** … between looks, and for how long. */
  changeMs: 250,
  changingMs: 3_000,
  /** While this host does not lead, or nothing is to be looked after. */
  idleMs: 5_000,
  /** Services and tasks that are asked for one by one. */
  askedPerPass: 64,
} as const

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

  /** Why services are not looked after at present, if they should be. */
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

  /** Looks once. Says whether this host looks after services. Never rejects. */
  async pass(): Promise<boolean> {
    try {
      const { store } = await this.#ready
      if (networksServed(store).length === 0 && !hasLeft(store)) return false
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
   * Of what the list lacks, all but those that Docker, asked for each of them, says are gone. The rest
   * of many waits for the next look.
   */
  async #kept({ services, tasks }: Absent): Promise<ReadonlySet<string>> {
    const { isGone, engine } = this.#docker
    const kept = new Set([...services, ...tasks])
    if (kept.size === 0) return kept
    const all = [
      ...services.map((id) => ['service', id] as const),
      ...tasks.map((id) => ['task', id] as const),
    ]
    for (const [kind, id] of all.slice(0, limits.askedPerPass))
      if ((await isGone?.(kind, id)) !== false) kept.delete(id)
    // Asked after the answers that it is to weigh.
    const answered = await engine?.()
    const isSure = answered === undefined || (this.#engine?.is(answered.id) ?? true)
    return isSure ? kept : new Set(all.map(([, id]) => id))
  }
}

/** Whether something of services stands that have gone since. */
function hasLeft(store: DriverContext['store']): boolean {
  return store.list('balancerPool').some(({ id }) => id.startsWith('swarm:'))
}
