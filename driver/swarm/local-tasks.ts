/**
 * The pool members of this host's Swarm tasks, for the time in which no manager's agent runs. A worker cannot list
 * services, but it sees its own tasks start and end. It stores such a change if no manager has done so in time.
 *
 * A manager knows more, for example that Swarm has given up this node. Each start and each end is therefore stored at
 * most once, so that a manager has the last word, whatever its version.
 */
import { idle, type Loop } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent, onStore } from '../../runtime/trigger.ts'
import { addressesOfEndpoint } from '../../topology/endpoint.ts'
import { isOfSwarm } from '../../topology/generated.ts'
import type { PoolMember } from '../../topology/model.ts'
import { endpointOfMember } from '../../topology/pool-member.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Change, Draft, Reader, Store } from '../../topology/store/store.ts'
import type { DockerContainer } from '../engine/docker.ts'
import type { DockerMirror } from '../engine/mirror.ts'
import { memberOf, poolId } from '../model/swarm/service.ts'

/** The intervals of the watcher. */
export const limits = {
  /** The time that the managers get. It exceeds their polling interval, and the delay of Swarm's task states. */
  managerMs: 2_000,
  /** The interval of listings while a task is not healthy yet. */
  healthMs: 1_000,
} as const

/** The dependencies of the watcher. */
export interface LocalTasksDependencies {
  readonly store: Store
  readonly host: string
  readonly docker: DockerMirror
}

/** Stores the starts and ends of local tasks that the managers have missed. */
export class LocalTasks {
  readonly loop: Loop
  readonly #scope: Scope
  readonly #dependencies: LocalTasksDependencies
  /** The endpoints of the local members that have been active, by member id. */
  readonly #activated = new Map<string, string>()
  /** The members whose start or end is not stored, each with the time at which this host stores it. */
  #dueMs: ReadonlyMap<string, number> = new Map()

  constructor(scope: Scope, dependencies: LocalTasksDependencies) {
    const { store, docker } = dependencies
    this.#scope = scope
    this.#dependencies = dependencies
    const isRelevant = ({ kind, id }: Change) =>
      isOfSwarm(id) || (kind === 'endpoint' && this.#activated.size > 0)
    this.loop = scope.loop({
      name: 'swarm-tasks',
      triggers: [
        onEvent(docker.updates, (what) => what === 'containers'),
        onStore(store, isRelevant),
      ],
      pass: () => this.#pass(),
    })
  }

  async #pass(): Promise<number> {
    const { store, docker } = this.#dependencies
    this.#noteActive()
    const waiting = (docker.containers ?? [])
      .flatMap((container) => membersOf(store, container))
      .filter(({ id }) => !this.#activated.has(id))
    const started = waiting.filter(({ status }) => status === 'active')
    if (started.length < waiting.length) docker.listWithin(limits.healthMs)
    const ended = this.#findEnded()
    const nowMs = this.#scope.clock.now()
    const dueOf = (id: string) => this.#dueMs.get(id) ?? nowMs + limits.managerMs
    const changed = [...started.map(({ id }) => id), ...ended]
    this.#dueMs = new Map(changed.map((id) => [id, dueOf(id)]))
    const isDue = (id: string) => dueOf(id) <= nowMs
    if (!changed.some(isDue)) return Math.min(idle, ...this.#dueMs.values()) - nowMs
    await store.transact((draft) => {
      for (const id of ended) if (isDue(id)) draft.delete('poolMember', id)
      for (const member of started) if (isDue(member.id)) activate(draft, member)
    })
    this.#noteActive()
    return 0
  }

  #noteActive(): void {
    const { store, host } = this.#dependencies
    for (const member of store.list('poolMember')) {
      if (!isOfSwarm(member.id) || member.status !== 'active') continue
      const endpoint = endpointOfMember(store, member)
      if (endpoint?.host === host && !this.#activated.has(member.id))
        this.#activated.set(member.id, endpoint.id)
    }
  }

  /** Returns the stored members whose endpoint is deleted. A listing can be incomplete, so it proves no end. */
  #findEnded(): readonly string[] {
    const { store } = this.#dependencies
    const ended: string[] = []
    for (const [id, endpoint] of this.#activated) {
      if (store.get('endpoint', endpoint) !== undefined) continue
      if (store.get('poolMember', id) === undefined) this.#activated.delete(id)
      else ended.push(id)
    }
    return ended
  }
}

/** Returns the members that a container should be in the stored pools. */
function membersOf(reader: Reader, container: DockerContainer): readonly PoolMember[] {
  const { name, labels, endpoints, unready } = container
  const service = labels['com.docker.swarm.service.id'] ?? ''
  const id = labels['com.docker.swarm.task.id'] ?? ''
  // An image can set any label, but not the name of its container.
  if (!/^[0-9a-z]{25}$/.test(id) || !name.endsWith(`.${id}`)) return []
  return endpoints.flatMap(({ id: endpointId, network }) => {
    const pool = reader.get('balancerPool', poolId(service, network))
    const endpoint = reader.get('endpoint', endpointId)
    if (pool === undefined || endpoint === undefined) return []
    const addresses = addressesOfEndpoint(endpoint).map((address) => ({ network, address }))
    const task = { id, running: !unready, ending: false, addresses }
    // Without the address on its port, the member would never count as activated.
    return memberOf(task, pool.id, network).filter(
      (member) => endpointOfMember(reader, member)?.id === endpointId,
    )
  })
}

function activate(draft: Draft, member: PoolMember): void {
  if (draft.get('balancerPool', member.pool) === undefined) return
  // Swarm reuses the address of an ended task, whose host may have been unable to remove its member.
  for (const { id, address } of referrers(draft, 'poolMember', 'balancerPool', member.pool))
    if (address === member.address && id !== member.id) draft.delete('poolMember', id)
  const adminUp = draft.get('poolMember', member.id)?.adminUp ?? true
  draft.put('poolMember', { ...member, adminUp })
}
