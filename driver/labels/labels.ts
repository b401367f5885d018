/**
 * The security group label of Docker's containers. A driver call cannot identify its container, so a new endpoint is
 * held (model/policy/label-hold.ts) until a listing shows its container. Each unknown keeps the endpoint closed.
 */

import type { Findings } from '../../runtime/health.ts'
import { idle, type Loop } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent, onStore } from '../../runtime/trigger.ts'
import { orAfter } from '../../runtime/wait.ts'
import { errorMessage } from '../../text/error.ts'
import { displayName } from '../../text/names.ts'
import type { Problem } from '../../text/problem/index.ts'
import type { Endpoint } from '../../topology/model.ts'
import { hasLists } from '../../topology/policy/list.ts'
import { referrers } from '../../topology/referrers.ts'
import type { DriverState } from '../context.ts'
import type { DockerContainer } from '../engine/docker.ts'
import type { KnownEngine } from '../engine/known-engine.ts'
import type { DockerMirror } from '../engine/mirror.ts'
import { bypassesGroups } from '../model/endpoint/endpoint.ts'
import { groupsKey, readGroupsLabel, unknownLabels } from '../model/options/options.ts'
import { hasOnlyHostDefault } from '../model/policy/effective.ts'
import { isHeld, liftHold, openForLabel } from '../model/policy/label-hold.ts'
import { type GroupsLabel, labelGroups, missingGroups } from '../model/policy/security-group.ts'
import { LabelOrigins } from './origins.ts'

/** The intervals of the label watcher. */
export const limits = {
  /** How long a new endpoint waits for Docker to report whether any container has the label. */
  labelMs: 1_500,
  /** The interval of listings while an endpoint is held. */
  heldMs: 250,
  retryMs: 1_000,
} as const

/** The dependencies of the label watcher. */
export interface LabelsDependencies {
  readonly state: DriverState
  readonly docker: DockerMirror
  readonly engine: Pick<KnownEngine, 'mayExist'>
  /** The file of `LabelOrigins`. */
  readonly originsFile: string
}

type LabelRead = GroupsLabel & { readonly problem?: Problem }

/** Applies the security group labels of this host's containers. */
export class Labels {
  readonly loop: Loop
  readonly #scope: Scope
  readonly #dependencies: LabelsDependencies
  readonly #origins: LabelOrigins
  readonly #findings: Findings
  /** The number of label queries that have exceeded `limits.labelMs` and are still pending. */
  #overdue = 0
  /** The failure of the last label query on a host that has never had Docker. */
  #unavailable: Problem | undefined
  #isRetryDue = false

  constructor(scope: Scope, dependencies: LabelsDependencies) {
    const { state, docker, originsFile } = dependencies
    this.#scope = scope
    this.#dependencies = dependencies
    this.#origins = new LabelOrigins(scope, docker, originsFile)
    this.#findings = scope.findings()
    this.loop = scope.loop({
      name: 'container-labels',
      hasCooldown: false,
      triggers: [
        onEvent(docker.updates, (update) => update === 'containers'),
        // A missing group may just have been created.
        onStore(
          state.store,
          ({ kind }) => kind === 'chain' && this.#findings.observed.length > 0,
          limits.heldMs / 5,
        ),
      ],
      retry: { firstMs: limits.heldMs, mostMs: limits.retryMs },
      pass: () => this.#pass(),
    })
    scope.addProblems('the labels', () => [docker.hasResponded ? undefined : this.#unavailable])
  }

  /** Returns whether a new endpoint must be held. It must unless Docker confirms that no container has the label. */
  async expectsLabel(): Promise<boolean> {
    if (!this.#dependencies.state.store.list('chain').some(({ name }) => name !== undefined))
      return false
    const isExpected = this.#overdue > 0 || (await this.#queryLabel())
    if (isExpected) this.loop.within(limits.heldMs)
    return isExpected
  }

  async #queryLabel(): Promise<boolean> {
    const { docker, engine } = this.#dependencies
    const response = docker.client.withLabel(groupsKey).then(
      (containers) => containers.length > 0,
      (error: unknown) => {
        if (docker.client.hasSocket() || docker.hasResponded || engine.mayExist) return true
        // The agent has never had access to Docker, so nothing could ever lift a hold.
        this.#unavailable = { code: 'label-unavailable', reason: errorMessage(error) }
        return false
      },
    )
    const hasLabel = await orAfter(limits.labelMs, response, undefined, this.#scope.clock)
    if (hasLabel !== undefined) return hasLabel
    // At boot, Docker starts containers before it serves requests.
    this.#overdue++
    void response.then(() => this.#overdue--)
    return true
  }

  async #pass(): Promise<number> {
    const { state, docker } = this.#dependencies
    const { store, host } = state
    this.#isRetryDue = false
    const results = await Promise.allSettled(
      (docker.containers ?? []).map((one) => this.#apply(one)),
    )
    const held = referrers(store, 'endpoint', 'host', host).filter(({ id }) => isHeld(store, id))
    this.#findings.set([
      ...results.flatMap((result) => (result.status === 'fulfilled' ? result.value : [])),
      ...held.map(
        ({ id }): Problem => ({ code: 'label-pending', endpoint: displayName(id, docker.names) }),
      ),
    ])
    if (held.length > 0) docker.listWithin(limits.heldMs)
    for (const result of results) if (result.status === 'rejected') throw result.reason
    return held.length > 0 || this.#isRetryDue ? limits.retryMs : idle
  }

  /** Adds a container's ports to the groups that its label names. Returns the problems found. */
  async #apply(container: DockerContainer): Promise<readonly Problem[]> {
    const { state } = this.#dependencies
    const { store, host, locks } = state
    const { name, labels } = container
    const endpoints = container.endpoints.flatMap(({ id }) => store.get('endpoint', id) ?? [])
    const problems: Problem[] = (endpoints.length === 0 ? [] : unknownLabels(labels)).map(
      (label) => ({
        code: 'label-unknown',
        container: name,
        label,
      }),
    )
    for (const endpoint of endpoints) {
      const { id } = endpoint
      // An endpoint option takes precedence over the label.
      const hasOption = endpoint.securityGroups !== undefined && endpoint.groupsLabel === undefined
      if (endpoint.host !== host || hasOption) continue
      if (labels[groupsKey] === undefined) {
        if (isHeld(store, id))
          await locks.take(id, () => store.transact((draft) => liftHold(draft, id)))
      } else if (hasLists(endpoint.policy) && !hasOnlyHostDefault(endpoint))
        problems.push({ code: 'label-with-policy', container: name })
      else {
        const label = await this.#readLabel(container, endpoint)
        problems.push(...problemsOf(state, name, label))
        const network = store.get('network', endpoint.network)
        if (network !== undefined && bypassesGroups(network))
          problems.push({ code: 'security-groups-bypassed', container: name })
        await locks.take(id, () => applyLabel(state, id, label))
      }
    }
    return problems
  }

  async #readLabel(listed: DockerContainer, endpoint: Endpoint): Promise<LabelRead> {
    const { name: container, labels } = listed
    const text = labels[groupsKey]?.slice(0, 4096) ?? ''
    const origin = await this.#origins.of(listed)
    // An image must not choose its groups. The user may have meant the same ones, so this fails closed.
    if (origin === 'image')
      return { text, names: [], problem: { code: 'label-from-image', container } }
    if (origin !== 'user') {
      this.#isRetryDue ||= origin.isTemporary
      // The groups that an earlier agent has assigned to a running container stay as they are.
      const names = endpoint.securityGroups ?? []
      const { reason } = origin
      return {
        text,
        names,
        problem: { code: 'label-origin-unknown', container, reason, isBlocked: names.length === 0 },
      }
    }
    try {
      return readGroupsLabel(labels) ?? { text, names: [] }
    } catch (error) {
      const reason = errorMessage(error).replace(/^midonet: /, '')
      return { text, names: [], problem: { code: 'label-invalid', container, reason } }
    }
  }
}

function problemsOf({ store }: DriverState, name: string, label: LabelRead): readonly Problem[] {
  if (label.problem !== undefined) return [label.problem]
  return missingGroups(store, label.names).map((group) => ({
    code: 'security-group-missing',
    container: name,
    group,
  }))
}

async function applyLabel({ store }: DriverState, id: string, label: LabelRead): Promise<void> {
  const isCurrent = (endpoint: Endpoint) => {
    const missing = missingGroups(store, label.names)
    const wanted = label.names.filter((name) => !missing.includes(name))
    const given = endpoint.securityGroups ?? []
    return endpoint.groupsLabel === label.text && wanted.join() === given.join()
  }
  const current = store.get('endpoint', id)
  if (current === undefined || isCurrent(current)) return
  await store.transact((draft) => {
    const endpoint = openForLabel(draft, id, label.problem === undefined)
    if (endpoint !== undefined) labelGroups(draft, endpoint, label)
  })
}
