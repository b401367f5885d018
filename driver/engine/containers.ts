/**
 * A watcher for the names and policy labels of Docker's containers. It runs outside of driver calls. Events
 * only signal a change, so they are coalesced into one listing request at a time.
 */

import { setTimeout as sleep } from 'node:timers/promises'
import createDebug from 'debug'
import { errorMessage } from '../../text/error.ts'
import { displayName, type Names } from '../../text/names.ts'
import type { Problem } from '../../text/problem/index.ts'
import type { Endpoint } from '../../topology/model.ts'
import { hasLists } from '../../topology/policy/list.ts'
import type { Store } from '../../topology/store/store.ts'
import type { DriverContext } from '../context.ts'
import { bypassesGroups } from '../model/endpoint/endpoint.ts'
import { groupsKey, readGroupsLabel, unknownLabels } from '../model/options/options.ts'
import { isHeld, liftHold } from '../model/policy/label-hold.ts'
import { type GroupsLabel, labelGroups, missingGroups } from '../model/policy/security-group.ts'
import { Poller } from '../poller.ts'
import { ContainerNames } from './container-names.ts'
import type { DockerContainer, DockerView } from './docker.ts'

const log = createDebug('midonet:driver')

/** Intervals and size limits of the container watcher. */
export const limits = {
  /** The delay between an event and the listing request. */
  eventMs: 50,
  /** The delay of the second listing after a network event. Docker updates its list after it has sent the event. */
  confirmMs: 1_000,
  /** The interval of periodic listings, which catch missed events. */
  passMs: 60_000,
  /** How long a new endpoint waits for Docker to report whether any container has the label. */
  labelMs: 1_500,
  /** The interval of listings while an endpoint is held. */
  heldMs: 250,
  /** A longer hold is reported as a problem. */
  longHoldMs: 15_000,
} as const

/** The dependencies of the container watcher. */
export interface ContainersSettings {
  readonly ready: Promise<DriverContext>
  readonly docker: DockerView | undefined
  /** Receives all running containers after each listing. */
  readonly onList?: (containers: readonly DockerContainer[]) => void
  /** Replaces `limits.passMs`. */
  readonly passMs?: number | undefined
}

/** Tracks the names of Docker's containers and applies their security group labels. */
export class Containers {
  readonly #settings: ContainersSettings
  readonly #stops: (() => void)[] = []
  readonly #names = new ContainerNames()
  #problems: readonly Problem[] = []
  /** The time at which each held endpoint was first observed. */
  #held: ReadonlyMap<string, number> = new Map()
  /** A label query that has exceeded `limits.labelMs` and is still pending. */
  #overdue: Promise<boolean> | undefined
  /** The failure of the last label query, if any. */
  #labelProblem: Problem | undefined
  /** A listing that begins before this time may still lack the last change of a MidoNet network. */
  #reliableFromMs = 0
  readonly #poller = new Poller(async () => {
    const isEarly = performance.now() < this.#reliableFromMs
    await this.#pass()
    if (this.#held.size > 0) return limits.heldMs
    return isEarly ? limits.confirmMs : (this.#settings.passMs ?? limits.passMs)
  })

  constructor(settings: ContainersSettings) {
    this.#settings = settings
  }

  /** The names of running and recently stopped containers. The table is empty before the first listing. */
  get names(): Names {
    return this.#names.table
  }

  /** Resolves when `names` has the containers that are starting now. The wait is bounded. */
  namesSettled(): Promise<void> {
    return this.#names.settled()
  }

  /** The labels that could not be applied. */
  get problems(): readonly Problem[] {
    const isLong = ([, sinceMs]: [string, number]) =>
      performance.now() - sinceMs > limits.longHoldMs
    const held = [...this.#held]
      .filter(isLong)
      .map(([id]): Problem => ({ code: 'label-pending', endpoint: displayName(id, this.names) }))
    return [...this.#problems, ...held, ...(this.#labelProblem ? [this.#labelProblem] : [])]
  }

  /**
   * Returns whether a new endpoint must be held (model/label-hold.ts). At boot, Docker starts containers
   * before it serves requests, so a timeout counts as true.
   */
  async expectsLabel({ store }: DriverContext): Promise<boolean> {
    const { docker } = this.#settings
    if (docker?.hasLabel === undefined) return false
    if (!store.list('chain').some(({ name }) => name !== undefined)) return false
    const isExpected =
      this.#overdue !== undefined || (await this.#checkLabel(docker.hasLabel(groupsKey)))
    if (isExpected) this.#poller.within(limits.heldMs)
    return isExpected
  }

  async #checkLabel(request: Promise<boolean>): Promise<boolean> {
    const response = request.then(
      (hasLabel) => ({ hasLabel, reason: undefined }),
      (error: unknown) => ({ hasLabel: false, reason: errorMessage(error) }),
    )
    const timely = await Promise.race([response, sleep(limits.labelMs, undefined, { ref: false })])
    if (timely === undefined) {
      this.#overdue = response.then(({ hasLabel }) => {
        this.#overdue = undefined
        return hasLabel
      })
      return true
    }
    // Without access to Docker nothing could ever lift a hold.
    const { reason } = timely
    this.#labelProblem = reason === undefined ? undefined : { code: 'label-unavailable', reason }
    return timely.hasLabel
  }

  start(): void {
    const { docker, ready } = this.#settings
    if (this.#poller.isStarted || docker?.containers === undefined) return
    this.#poller.start(limits.eventMs)
    const soon = () => this.#poller.within(limits.eventMs)
    let store: Store | undefined
    const changed = (id = '', joined?: string) => {
      if (store?.get('network', id) !== undefined) {
        this.#reliableFromMs = performance.now() + limits.confirmMs
        if (joined !== undefined) this.#names.inspect(docker, joined)
      }
      soon()
    }
    this.#stops.push(docker.watch(changed, ['network', 'container']))
    const watching = ready.then((context) => {
      store = context.store
      return store.watch((batch) => {
        // A missing group may just have been created.
        if (batch.changes.some(({ kind }) => kind === 'chain') && this.#problems.length > 0) soon()
      })
    })
    watching.then(
      (stop) => (this.#poller.isStarted ? this.#stops.push(stop) : stop()),
      () => undefined,
    )
  }

  stop(): void {
    this.#poller.stop()
    for (const stop of this.#stops.splice(0)) stop()
  }

  /** Lists the containers and applies the result. Changes nothing if Docker does not respond. Never rejects. */
  pass(): Promise<void> {
    return this.#poller.run()
  }

  async #pass(): Promise<void> {
    try {
      const context = await this.#settings.ready
      const containers = (await this.#settings.docker?.containers?.()) ?? []
      this.#names.setListing(containers)
      this.#settings.onList?.(containers)
      this.#labelProblem = undefined
      this.#problems = await applyLabels(context, containers)
    } catch (error) {
      log('cannot sync containers: %s', error)
    }
    await this.#settings.ready.then(
      (context) => this.#findHeld(context),
      () => undefined,
    )
  }

  #findHeld({ store, host }: DriverContext): void {
    const held = store.list('endpoint').filter((one) => one.host === host && isHeld(store, one.id))
    this.#held = new Map(held.map(({ id }) => [id, this.#held.get(id) ?? performance.now()]))
  }
}

/** Adds ports to the groups that their containers' labels name. Returns the problems found. */
async function applyLabels(
  context: DriverContext,
  containers: readonly DockerContainer[],
): Promise<readonly Problem[]> {
  const problems: Problem[] = []
  for (const container of containers) {
    const { name, labels, endpoints } = container
    if (endpoints.some(({ id }) => context.store.get('endpoint', id) !== undefined))
      for (const label of unknownLabels(labels))
        problems.push({ code: 'label-unknown', container: name, label })
    for (const { id } of endpoints) {
      const endpoint = context.store.get('endpoint', id)
      if (endpoint === undefined || endpoint.host !== context.host) continue
      // An endpoint option takes precedence over the label.
      if (endpoint.securityGroups !== undefined && endpoint.groupsLabel === undefined) continue
      const label = readLabel(container)
      if (label === undefined) {
        if (isHeld(context.store, id))
          await context.locks.take(id, () => context.store.transact((draft) => liftHold(draft, id)))
        continue
      }
      if (hasLists(endpoint.policy)) {
        problems.push({ code: 'label-with-policy', container: name })
        continue
      }
      problems.push(...problemsOf(context, name, label))
      const network = context.store.get('network', endpoint.network)
      if (network !== undefined && bypassesGroups(network))
        problems.push({ code: 'security-groups-bypassed', container: name })
      await context.locks.take(id, () => applyLabel(context, endpoint.id, label))
    }
  }
  return problems
}

function readLabel({
  name: container,
  labels,
  imageLabels,
}: DockerContainer): LabelRead | undefined {
  const text = labels[groupsKey]?.slice(0, 4096)
  // An image must not choose its groups. The user may have meant the same ones, so this fails closed.
  if (text !== undefined && labels[groupsKey] === imageLabels?.[groupsKey]) {
    return { text, names: [], problem: { code: 'label-from-image', container } }
  }
  try {
    return readGroupsLabel(labels)
  } catch (error) {
    const reason = errorMessage(error).replace(/^midonet: /, '')
    return { text: text ?? '', names: [], problem: { code: 'label-invalid', container, reason } }
  }
}

type LabelRead = GroupsLabel & { readonly problem?: Problem }

function problemsOf({ store }: DriverContext, name: string, label: LabelRead): readonly Problem[] {
  if (label.problem !== undefined) return [label.problem]
  return missingGroups(store, label.names).map((group) => ({
    code: 'security-group-missing',
    container: name,
    group,
  }))
}

async function applyLabel({ store }: DriverContext, id: string, label: GroupsLabel): Promise<void> {
  const isCurrent = (endpoint: Endpoint) => {
    const missing = missingGroups(store, label.names)
    const wanted = label.names.filter((name) => !missing.includes(name))
    const given = endpoint.securityGroups ?? []
    return endpoint.groupsLabel === label.text && wanted.join() === given.join()
  }
  const current = store.get('endpoint', id)
  if (current === undefined || isCurrent(current)) return
  await store.transact((draft) => {
    const endpoint = draft.get('endpoint', id)
    liftHold(draft, id)
    if (endpoint !== undefined) labelGroups(draft, endpoint, label)
  })
}
