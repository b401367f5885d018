/**
 * The repetition of starts that have failed in this driver. Docker tries each start once, also at boot and after a
 * crash, so a temporary refusal would leave a container down for good.
 *
 * The stopped containers are searched only when a start may have failed: after the agent or Docker has started, and
 * after a failed call. No timer runs while none is found.
 */

import pMap from 'p-map'
import type { StoppedContainer } from '../driver/engine/docker.ts'
import type { DockerEvent } from '../driver/engine/docker-events.ts'
import { type DockerMirror, dockerProblem } from '../driver/engine/mirror.ts'
import type { TimedCall } from '../driver/plugin/server.ts'
import type { Problem } from '../problems/index.ts'
import { idle, type Loop } from '../runtime/loop.ts'
import type { Scope } from '../runtime/scope.ts'
import { onEvent, type Source } from '../runtime/trigger.ts'
import { awaitedHosts } from '../topology/recovery.ts'
import type { Store } from '../topology/store/store.ts'
import { errorMessage } from '../values/error.ts'
import { fieldsOf } from '../values/fields.ts'
import { contains, valueAt } from '../values/lookup.ts'
import { type RestartDecision, RestartDecisions } from './decisions.ts'
import { type FailedStart, isWanted, readFailedStart } from './failed-start.ts'

/** The limits of the starter. */
export const limits = {
  /** The attempts for one container. One that fails during an outage of the store does not count. */
  attempts: 30,
  /**
   * The pause after a failed attempt. The first ones are short, because the endpoint that Docker could not delete
   * during the outage keeps the container's fixed address and ports until the reconciler has removed it.
   */
  pause: { shortMs: 3_000, shortAttempts: 12, longMs: 20_000 },
  /** The interval of passes while a container waits. Such a pass sends no request. */
  waitingMs: 1_000,
  /** Docker undoes a failed start before it records the failure. */
  searchMs: 500,
  /** How long a container is reported that its restart policy does not want to run. */
  reportMs: 3_600_000,
  retry: { firstMs: 1_000, mostMs: 5_000 },
  concurrency: 8,
} as const

/** The dependencies of the starter. */
export interface StarterDependencies {
  readonly store: Store
  readonly docker: DockerMirror
  readonly driverCalls: Source<TimedCall>
  readonly driver: string
  readonly file: string
}

/** A container that is down because of this driver. */
interface Down {
  failed: FailedStart
  readonly sinceMs: number
  attempts: number
  nextMs: number
}

/** Starts or reports the containers of this host whose start has failed in the driver. */
export class Starter {
  readonly #scope: Scope
  readonly #dependencies: StarterDependencies
  readonly #decisions: RestartDecisions
  readonly #loop: Loop
  readonly #down = new Map<string, Down>()
  /** The containers that the next pass inspects. */
  readonly #suspects = new Set<string>()
  #mustSearch = true

  constructor(scope: Scope, dependencies: StarterDependencies) {
    const { docker, driverCalls, file } = dependencies
    this.#scope = scope
    this.#dependencies = dependencies
    this.#decisions = new RestartDecisions(scope, file)
    this.#loop = scope.loop({
      name: 'failed-starts',
      triggers: [
        onEvent(docker.events, (event) => this.#noteEvent(event)),
        onEvent(driverCalls, (call) => this.#noteCall(call), limits.searchMs),
      ],
      retry: limits.retry,
      problem: dockerProblem,
      pass: () => this.#pass(),
    })
    scope.addProblems('the start of containers', () =>
      [...this.#down.values()].map((container) => this.#problemOf(container)),
    )
  }

  #noteEvent({ type, action, id }: DockerEvent): boolean {
    if (type === 'any') this.#mustSearch = true
    else if (type !== 'container' || id === undefined) return false
    else if (this.#decisions.get(id) !== undefined) this.#suspects.add(id)
    // The restart of a container fails without a call if it needs the namespace of one that is down.
    else if (action === 'die' && this.#down.size > 0) this.#suspects.add(id)
    else return false
    return true
  }

  #noteCall({ outcome }: TimedCall): boolean {
    this.#mustSearch ||= outcome === 'error'
    return outcome === 'error'
  }

  async #pass(): Promise<number> {
    if (this.#mustSearch) await this.#search()
    // One container that Docker cannot inspect must not keep the others down.
    const failures = await this.#inspect([...this.#suspects])
    const nowMs = this.#scope.clock.now()
    for (const { failed, sinceMs } of this.#down.values())
      if (this.#actionOf(failed) === 'report-briefly' && nowMs - sinceMs >= limits.reportMs)
        this.#decide(failed, 'ignore')
    const due = [...this.#down.values()].filter((container) => this.#isDue(container))
    await pMap(due, (container) => this.#start(container), { concurrency: limits.concurrency })
    if (failures.length > 0) throw failures[0]
    return this.#nextPassMs()
  }

  #nextPassMs(): number {
    const all = [...this.#down.values()]
    if (this.#suspects.size > 0 || all.some((container) => this.#isPending(container)))
      return limits.waitingMs
    const reported = all.filter(({ failed }) => this.#actionOf(failed) === 'report-briefly')
    const firstMs = reported.reduce((least, { sinceMs }) => Math.min(least, sinceMs), idle)
    return firstMs + limits.reportMs - this.#scope.clock.now()
  }

  async #search(): Promise<void> {
    const { docker } = this.#dependencies
    this.#mustSearch = false
    try {
      const stopped = docker.isExpected() ? await docker.client.stopped() : []
      for (const container of stopped)
        if (this.#mayUseDriver(container)) this.#suspects.add(container.id)
      for (const id of this.#decisions.ids) this.#suspects.add(id)
    } catch (error) {
      this.#mustSearch = true
      throw error
    }
  }

  #mayUseDriver({ sharesNamespace, networks }: StoppedContainer): boolean {
    const { store, docker } = this.#dependencies
    const isOwn = ({ id, name }: StoppedContainer['networks'][number]) =>
      id === ''
        ? !['bridge', 'host', 'none'].includes(name)
        : store.get('network', id) !== undefined || docker.isOwnNetwork(id)
    return sharesNamespace || networks.some(isOwn)
  }

  /** Updates the containers from Docker, and returns the errors. Docker responds after a start that is in progress. */
  async #inspect(ids: readonly string[]): Promise<readonly unknown[]> {
    const { docker, driver } = this.#dependencies
    const failures: unknown[] = []
    const guarded = async (id: string, work: () => Promise<void> | void) => {
      try {
        await work()
      } catch (error) {
        this.#suspects.add(id)
        failures.push(error)
      }
    }
    const found: FailedStart[] = []
    await pMap(
      ids,
      (id) =>
        guarded(id, async () => {
          this.#suspects.delete(id)
          const description = await docker.client.describe(id)
          const failed = readFailedStart(id, description, driver)
          if (failed !== undefined) return void found.push(failed)
          this.#forget(id)
          if (this.#awaitsOwner(description)) this.#suspects.add(id)
        }),
      { concurrency: limits.concurrency },
    )
    for (const failed of ownersFirst(found)) await guarded(failed.id, () => this.#judge(failed))
    return failures
  }

  /** Returns whether Docker is about to restart a container in the namespace of one that is down. */
  #awaitsOwner(description: unknown): boolean {
    const { State, HostConfig } = fieldsOf(description)
    const owner = String(fieldsOf(HostConfig).NetworkMode).replace('container:', '')
    return fieldsOf(State).Restarting === true && this.#down.has(owner)
  }

  #judge(failed: FailedStart): void {
    if (failed.isRestarting) return void this.#suspects.add(failed.id)
    const before = this.#actionOf(failed)
    if (before === undefined) this.#forget(failed.id)
    const action = before === undefined ? this.#firstAction(failed) : nextAction(failed, before)
    if (action !== undefined) this.#decide(failed, action)
  }

  #firstAction(failed: FailedStart): RestartDecision['action'] | undefined {
    const { cause, owner = '' } = failed
    if (cause === 'foreign' || (cause === 'owner' && !this.#down.has(owner))) return undefined
    if (cause !== 'permanent') return isWanted(failed) ? 'start' : 'report-briefly'
    // Without a policy that wants the container, a user has received the refusal of a mistake, with its remedy.
    return isWanted(failed) ? 'report' : undefined
  }

  #decide(failed: FailedStart, action: RestartDecision['action']): void {
    const { id } = failed
    const down = this.#down.get(id)
    this.#decisions.set(failed, action)
    if (action === 'ignore') this.#down.delete(id)
    else if (down !== undefined) down.failed = failed
    else this.#down.set(id, { failed, sinceMs: this.#scope.clock.now(), attempts: 0, nextMs: 0 })
  }

  #forget(id: string): void {
    this.#down.delete(id)
    this.#decisions.delete(id)
  }

  #actionOf({ id, startedAt }: FailedStart): RestartDecision['action'] | undefined {
    const decision = this.#decisions.get(id)
    return decision?.startedAt === startedAt ? decision.action : undefined
  }

  #isPending({ failed, attempts }: Down): boolean {
    return this.#actionOf(failed) === 'start' && attempts < limits.attempts
  }

  #isDue(down: Down): boolean {
    const { failed, nextMs } = down
    if (!this.#isPending(down) || this.#scope.clock.now() < nextMs) return false
    return (
      !this.#suspects.has(failed.id) && !contains(this.#down, failed.owner) && !this.#isOutage()
    )
  }

  /** Returns whether the store would refuse a start. */
  #isOutage(): boolean {
    const { store } = this.#dependencies
    const isWritable = store.problem === undefined || store.problem.code === 'replica-write-failed'
    return !isWritable || awaitedHosts(store).length > 0
  }

  async #start(down: Down): Promise<void> {
    const { id, name, reason } = down.failed
    // The user may have run and stopped the container, or changed its policy, while events were lost.
    await this.#inspect([id])
    if (this.#down.get(id) !== down || !this.#isDue(down) || this.#scope.signal.aborted) return
    try {
      await this.#dependencies.docker.client.start(id)
      this.#forget(id)
      this.#scope.health.recordRepair(
        `started container ${name}, which Docker could not start (${reason})`,
      )
    } catch (error) {
      this.#scope.warn(`container ${name} did not start: ${errorMessage(error)}`)
      if (!this.#isOutage()) down.attempts++
      const { shortMs, shortAttempts, longMs } = limits.pause
      down.nextMs = this.#scope.clock.now() + (down.attempts < shortAttempts ? shortMs : longMs)
      this.#suspects.add(id)
      this.#loop.within(0)
    }
  }

  #problemOf(down: Down): Problem {
    const { name: container, owner = '', reason: own } = down.failed
    const other = this.#down.get(owner)?.failed.name
    const cause = other === undefined ? own : `it uses the network of container ${other}`
    if (this.#isPending(down)) return { code: 'container-start-pending', container, reason: cause }
    const reason = down.attempts < limits.attempts ? cause : `${cause}; ${down.attempts} attempts`
    return { code: 'container-start-failed', container, reason }
  }
}

/** Returns the action for a container that has not run since the last decision. Its policy may have changed. */
function nextAction(
  failed: FailedStart,
  before: RestartDecision['action'],
): RestartDecision['action'] {
  if (failed.cause === 'temporary' && isWanted(failed)) return 'start'
  // Docker does not record `docker stop` for a container that is down, so a user removes the policy instead.
  return before !== 'report-briefly' && failed.policy === 'no' ? 'ignore' : before
}

/** Orders containers so that each follows the container whose network namespace it uses. */
function ownersFirst(all: readonly FailedStart[]): readonly FailedStart[] {
  const byId = new Map(all.map((failed) => [failed.id, failed]))
  const ordered: FailedStart[] = []
  const add = (failed: FailedStart | undefined) => {
    if (failed === undefined || !byId.delete(failed.id)) return
    add(valueAt(byId, failed.owner))
    ordered.push(failed)
  }
  for (const failed of all) add(failed)
  return ordered
}
