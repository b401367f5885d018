/**
 * Whether the members of this host's containers get new connections. A container serves while it runs and its health
 * check passes. Its stop signal drains it until its stop timeout has passed. The loop waits for no request to Docker,
 * because a stopping server accepts connections only for a moment.
 */

import { constants } from 'node:os'
import { idle } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent, onStore } from '../../runtime/trigger.ts'
import { isHoldChain } from '../../topology/generated.ts'
import type { Endpoint, PoolMember } from '../../topology/model.ts'
import { servedMark } from '../../topology/references.ts'
import { marked } from '../../topology/referrers.ts'
import type { Change } from '../../topology/store/store.ts'
import { indexed } from '../../values/cache.ts'
import type { Container } from '../container/record.ts'
import type { ContainerRecords } from '../container/records.ts'
import type { DriverState } from '../context.ts'
import type { DockerContainer } from '../engine/docker.ts'
import type { DockerEvent } from '../engine/docker-events.ts'
import type { DockerMirror } from '../engine/mirror.ts'
import { isHeld } from '../model/policy/hold.ts'

/** Docker's default stop timeout. */
const defaultStopSeconds = 10

/** The dependencies of the loop. */
export interface ReadinessDependencies {
  readonly state: Pick<DriverState, 'store' | 'host' | 'links'>
  readonly docker: Pick<
    DockerMirror,
    'containers' | 'conditions' | 'events' | 'updates' | 'listAfterEvent'
  >
  readonly records: Pick<ContainerRecords, 'get' | 'ofEndpoint'>
}

/** Keeps `unready` of the local members up to date. */
export class Readiness {
  readonly #scope: Scope
  readonly #dependencies: ReadinessDependencies
  /** The end of each drain, by endpoint id. */
  readonly #drains = new Map<string, number>()
  #isFirstPass = true

  constructor(scope: Scope, dependencies: ReadinessDependencies) {
    const { state, docker } = dependencies
    this.#scope = scope
    this.#dependencies = dependencies
    scope.loop({
      name: 'pool-member-readiness',
      hasCooldown: false,
      triggers: [
        onEvent(docker.conditions, (event) => this.#follow(event)),
        onEvent(docker.events, (event) => event.action === 'start' && this.#follow(event)),
        onEvent(docker.updates, (update) => update === 'containers'),
        onStore(state.store, isRelevant),
      ],
      pass: () => this.#pass(),
    })
  }

  /** Returns whether an event begins a drain. The listing that any other one causes starts the next pass. */
  #follow({ action, id = '', attributes }: DockerEvent): boolean {
    const { state, docker, records } = this.#dependencies
    const container = records.get(id)
    const served = (container?.networks ?? [])
      .map(({ endpoint }) => endpoint)
      .filter((endpoint) => marked(state.store, 'poolMember', servedMark(endpoint)).length > 0)
    if (served.length === 0) return false
    const signal = Number(attributes?.signal)
    if (action !== 'kill') docker.listAfterEvent()
    else if (signal === constants.signals.SIGKILL || signal === stopSignalOf(container)) {
      for (const endpoint of served) this.#drain(endpoint)
      return true
    }
    return false
  }

  #drain(endpoint: string): void {
    const { stopSeconds = defaultStopSeconds } =
      this.#dependencies.records.ofEndpoint(endpoint)?.config ?? {}
    this.#drains.set(
      endpoint,
      stopSeconds < 0 ? idle : this.#scope.clock.now() + stopSeconds * 1000,
    )
  }

  async #pass(): Promise<number> {
    const { store, host } = this.#dependencies.state
    const local = store.list('poolMember').flatMap((member) => {
      const endpoint = store.get('endpoint', member.endpoint)
      return endpoint?.host === host ? { member, endpoint } : []
    })
    // The previous agent has seen the stop signal.
    for (const { member, endpoint } of this.#isFirstPass ? local : [])
      if (member.unready === 'stopping') this.#drain(endpoint.id)
    this.#isFirstPass = false
    const nowMs = this.#scope.clock.now()
    for (const [id, endMs] of this.#drains)
      if (store.get('endpoint', id) === undefined || endMs + killMs <= nowMs)
        this.#drains.delete(id)
    const changed = local
      .map(({ member, endpoint }) => ({ member, unready: this.#unreadyOf(member, endpoint) }))
      .filter(({ member, unready }) => member.unready !== unready)
    if (changed.length === 0) return Math.min(idle, ...this.#drains.values()) + killMs - nowMs
    await store.transact((draft) => {
      for (const { member, unready } of changed) {
        const current = draft.get('poolMember', member.id)
        if (current === undefined || current.endpoint !== member.endpoint) continue
        const { unready: _, ...rest } = current
        draft.put('poolMember', { ...rest, ...(unready && { unready }) })
      }
    })
    return 0
  }

  #unreadyOf({ unready: before }: PoolMember, endpoint: Endpoint): PoolMember['unready'] {
    const { state, docker, records } = this.#dependencies
    const { id, interface: link } = endpoint
    // After a reboot, the links are gone long before Docker lists anything.
    if (link === undefined || state.links.find(link) === undefined) return 'stopped'
    // A CNI runtime reports nothing but the end of a container.
    if (endpoint.cni !== undefined) return undefined
    if (before !== 'starting' && this.#drains.has(id)) return 'stopping'
    if (isHeld(state.store, id)) return 'starting'
    if (docker.containers === undefined) return before
    // A listing may lack the endpoints of a running container, but one from before a start must not count for it.
    const owner = before === 'starting' ? undefined : records.ofEndpoint(id)?.id
    const [listed] = [id, owner ?? ''].flatMap((key) => withId(docker.containers ?? [], key))
    if (listed !== undefined && !this.#drains.has(id)) return listed.unready
    return before ?? 'stopping'
  }
}

/** Finds a container by its id or by that of an endpoint. */
const withId = indexed<DockerContainer>(({ id, endpoints }) => [
  id,
  ...endpoints.map((one) => one.id),
])

/** After the stop timeout, Docker needs a moment to kill the container. */
const killMs = 1_000

function isRelevant({ kind, id, value, before }: Change): boolean {
  if (kind === 'chain') return isHoldChain(id)
  if (kind === 'endpoint') return value !== undefined && value.interface !== before?.interface
  return kind === 'poolMember' && value?.endpoint !== undefined
}

/** Docker accepts a number, or a name in either case with or without `SIG`. It numbers from glibc's SIGRTMIN. */
function stopSignalOf(container: Container | undefined): number {
  const name = (container?.config?.stopSignal ?? 'TERM').toUpperCase().replace(/^SIG/, '')
  const [, end, offset = 0] = /^RT(MIN|MAX)([+-]\d+)?$/.exec(name) ?? []
  if (end !== undefined) return (end === 'MIN' ? 34 : 64) + Number(offset)
  const signals: Readonly<Record<string, number>> = constants.signals
  return signals[`SIG${name}`] ?? Number(name)
}
