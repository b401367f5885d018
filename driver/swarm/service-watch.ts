/**
 * A watcher that writes Swarm services and tasks into the topology. It runs on every Swarm manager while MidoNet
 * networks exist that could have services, so that no update waits for a failed agent to be detected. All managers
 * derive the same objects, and the first one writes them.
 */

import { isDeepStrictEqual } from 'node:util'
import type { Problem } from '../../problems/index.ts'
import type { Findings } from '../../runtime/health.ts'
import { idle, type Loop } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent, onStore } from '../../runtime/trigger.ts'
import { isOfSwarm } from '../../topology/generated.ts'
import type { Change, Reader, Store } from '../../topology/store/store.ts'
import { errorMessage } from '../../values/error.ts'
import { isMidonetLabel } from '../container/label-keys.ts'
import type { DockerEvent } from '../engine/docker-events.ts'
import type { DockerService } from '../engine/docker-swarm.ts'
import type { KnownEngine } from '../engine/known-engine.ts'
import { type DockerMirror, dockerProblem } from '../engine/mirror.ts'
import {
  type Absent,
  findAbsent,
  needsServices,
  networksServed,
  planServices,
} from '../model/swarm/service.ts'

/** Intervals and size limits of the service watcher. */
export const limits = {
  /** The polling interval. Docker has no events for tasks. */
  passMs: 1_000,
  /** The delay between a service or node event and the next pass. */
  eventMs: 50,
  /** After such an event, tasks change. Polling then uses `changeMs` for the duration of `changingMs`. */
  changeMs: 250,
  changingMs: 3_000,
  /** The polling interval while this host is not a manager. */
  idleMs: 5_000,
  /** The maximum number of services and tasks that a pass inspects individually. */
  inspectionsPerPass: 64,
} as const

/** The dependencies of the service watcher. */
export interface ServiceWatchDependencies {
  readonly store: Store
  readonly docker: DockerMirror
  /** Only the engine that created the networks can prove that a service is gone. */
  readonly engine: KnownEngine
}

/** Keeps the load balancers of Swarm services up to date. */
export class ServiceWatch {
  readonly loop: Loop
  readonly #scope: Scope
  readonly #dependencies: ServiceWatchDependencies
  readonly #findings: Findings
  readonly #ignoredLabels: Findings
  #changingUntilMs = 0

  constructor(scope: Scope, dependencies: ServiceWatchDependencies) {
    const { store, docker } = dependencies
    this.#scope = scope
    this.#dependencies = dependencies
    this.#findings = scope.findings()
    this.#ignoredLabels = scope.findings()
    this.loop = scope.loop({
      name: 'swarm-services',
      triggers: [
        onEvent(docker.events, (event) => this.#follow(event), limits.eventMs),
        onStore(store, mayNeedServices, limits.eventMs),
      ],
      retry: { firstMs: limits.passMs, mostMs: limits.idleMs },
      problem: dockerProblem,
      pass: () => this.#pass(),
    })
  }

  /** Returns whether an event may have changed the services. */
  #follow({ type }: DockerEvent): boolean {
    if (type === 'network' || type === 'container') return false
    this.#changingUntilMs = this.#scope.clock.now() + limits.changingMs
    return true
  }

  async #pass(): Promise<number> {
    const { store, docker } = this.#dependencies
    const isNeeded = networksServed(store).length > 0 || hasServiceObjects(store)
    const before = serviceObjects(store)
    const services = isNeeded && docker.isExpected() ? await docker.client.services() : undefined
    this.#ignoredLabels.set((services ?? []).map(findIgnoredLabel))
    if (services === undefined) {
      this.#findings.set([])
      return isNeeded ? limits.idleMs : idle
    }
    const kept = await this.#kept(findAbsent(store, services))
    if (needsServices(store, services, kept)) {
      const { value: isCurrent } = await store.transact((draft) => {
        // Another agent that has written since the listing began may have had a later listing.
        if (!isDeepStrictEqual(serviceObjects(draft), before)) return false
        planServices(draft, services, kept)
        return true
      })
      if (!isCurrent) return limits.eventMs
    }
    return this.#scope.clock.now() < this.#changingUntilMs ? limits.changeMs : limits.passMs
  }

  /**
   * Returns the unlisted services and tasks that Docker does not individually confirm as deleted. Those
   * beyond the limit of a pass are kept until the next pass.
   */
  async #kept({ services, tasks }: Absent): Promise<ReadonlySet<string>> {
    const { docker, engine } = this.#dependencies
    const kept = new Set([...services, ...tasks])
    if (kept.size === 0) {
      this.#findings.set([])
      return kept
    }
    const all = [
      ...services.map((id) => ['service', id] as const),
      ...tasks.map((id) => ['task', id] as const),
    ]
    // An object that cannot be inspected stays, and must not keep the others from being updated.
    const inspected = all.slice(0, limits.inspectionsPerPass)
    const results = await Promise.allSettled(
      inspected.map(([kind, id]) => docker.client.isGone(kind, id)),
    )
    const failures: Problem[] = []
    for (const [at, [kind, id]] of inspected.entries()) {
      const result = results[at]
      if (result?.status === 'rejected')
        failures.push({
          code: 'docker-inspection-failed',
          object: `${kind} ${id}`,
          reason: errorMessage(result.reason),
        })
      else if (result?.value === true) kept.delete(id)
    }
    this.#findings.set(failures)
    // The engine is identified last, to verify that the expected engine gave the responses above.
    const responder = await docker.client.engine()
    return engine.is(responder.id) ? kept : new Set(all.map(([, id]) => id))
  }
}

/** The labels under `deploy` in a stack file belong to the service, and never reach its tasks. */
function findIgnoredLabel({ name: service, ownLabels }: DockerService): Problem | undefined {
  const label = ownLabels?.find(isMidonetLabel)?.slice(0, 80)
  return label === undefined ? undefined : { code: 'service-label-ignored', service, label }
}

/** Returns whether the store still has objects of Swarm services. */
function hasServiceObjects(store: Store): boolean {
  return store.list('balancerPool').some(({ id }) => isOfSwarm(id))
}

function serviceObjects(reader: Reader): readonly object[] {
  return (['balancerPool', 'vip', 'poolMember'] as const).flatMap((kind) =>
    reader.list(kind).filter(({ id }) => isOfSwarm(id)),
  )
}

function mayNeedServices({ kind, value }: Change): boolean {
  return kind === 'network' || (kind === 'balancerPool' && value !== undefined)
}
