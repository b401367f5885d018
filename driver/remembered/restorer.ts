/**
 * The restoration of endpoint options that a tool has dropped, as Compose does when it recreates a network. Join
 * restores them if Docker names the endpoint's container. Otherwise, as at boot, an endpoint that may have lost a
 * filter is closed until a listing shows its container.
 */

import { readdirSync } from 'node:fs'
import { LRUCache } from 'lru-cache'
import type { Findings } from '../../runtime/health.ts'
import { idle, type Loop } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent } from '../../runtime/trigger.ts'
import { mapConcurrently, orAfter } from '../../runtime/wait.ts'
import { errorMessage, hasCode } from '../../text/error.ts'
import { displayName } from '../../text/names.ts'
import type { Problem } from '../../text/problem/index.ts'
import type { Endpoint } from '../../topology/model.ts'
import { hasLists } from '../../topology/policy/list.ts'
import type { Draft } from '../../topology/store/store.ts'
import type { DriverState } from '../context.ts'
import type { DockerContainer } from '../engine/docker.ts'
import type { DockerEvent } from '../engine/docker-events.ts'
import { type DockerMirror, dockerProblem } from '../engine/mirror.ts'
import {
  findStarting,
  type ModificationTimes,
  type NamedContainer,
  readContainer,
  readStoredContainer,
} from '../engine/named-container.ts'
import { DriverError } from '../error.ts'
import { requireNetwork } from '../model/endpoint/endpoint.ts'
import { refilter } from '../model/endpoint/refilter.ts'
import { groupsKey, readEndpointOptions } from '../model/options/options.ts'
import { checkOwnList, requiresOwnList } from '../model/policy/effective.ts'
import { hostAddressesOf } from '../model/policy/host-peers.ts'
import { readPolicy } from '../model/policy/options.ts'
import { checkProxyUse } from '../model/policy/proxy-use.ts'
import { OptionMemory, type Remembered } from './memory.ts'
import { closing, isEmpty, lostOptions, type Options, protectionsOf } from './options.ts'

const limits = {
  /** How long Join waits for Docker to name the container. */
  waitMs: 1_500,
  /** The interval of listings while an endpoint waits. */
  waitingMs: 250,
  retryMs: 1_000,
  /** The interval of passes while there is a problem. Some problems show only when a later pass confirms them. */
  problemMs: 5_500,
  /** The number of endpoints between CreateEndpoint and Join. */
  joining: 4_096,
  concurrency: 8,
} as const

const projectLabel = 'com.docker.compose.project'

/** The dependencies of the restorer. */
export interface RestorerDependencies {
  readonly state: DriverState
  readonly docker: DockerMirror
  readonly file: string
  /** Returns Docker's container directory, which is readable while its API is not. */
  readonly folder: () => string
}

/** Remembers and restores the options of this host's containers. */
export class OptionRestorer {
  readonly #dependencies: RestorerDependencies
  readonly #memory: OptionMemory
  readonly #findings: Findings
  readonly #loop: Loop
  readonly #given = new LRUCache<string, Options>({
    maxSize: limits.joining,
    sizeCalculation: () => 1,
  })
  readonly #started: ModificationTimes = new Map()
  /** The endpoints whose options have been restored, so that each is reported once. */
  readonly #restored = new Set<string>()
  /** The containers that events have named. Without one, all may have changed. */
  #changed: Set<string> | undefined
  /** The number of questions that have exceeded `limits.waitMs` and are still pending. */
  #overdue = 0

  constructor(scope: Scope, dependencies: RestorerDependencies) {
    const { docker, file } = dependencies
    this.#dependencies = dependencies
    this.#memory = new OptionMemory(scope, file)
    this.#findings = scope.findings()
    this.#loop = scope.loop({
      name: 'container-options',
      triggers: [onEvent(docker.updates, (update) => update !== 'networks')],
      retry: { firstMs: limits.waitingMs, mostMs: limits.retryMs },
      pass: () => this.#pass(),
    })
    scope.loop({
      name: 'container-options-stored',
      triggers: [onEvent(docker.events, (event) => this.#note(event))],
      problem: dockerProblem,
      pass: () => this.#followStored(),
    })
  }

  /** The derived MAC addresses that containers have as a fixed setting. */
  get fixedMacs(): ReadonlySet<string> {
    return new Set(this.#memory.list().flatMap(({ mac }) => mac ?? []))
  }

  /** Notes the options of a new endpoint, which Join does not repeat. */
  noteOptions(endpoint: string, options: Readonly<Record<string, unknown>>): void {
    this.#given.set(endpoint, protectionsOf(options))
  }

  /** Restores the lost options of a joining endpoint, or closes it and returns true. @throws DriverError */
  async restore(endpoint: Endpoint): Promise<boolean> {
    const { state, docker } = this.#dependencies
    const given = this.#given.get(endpoint.id)
    const own = given ?? {}
    if (!isEmpty(own) || this.#memory.expectsCopies) this.#recordStarting()
    const suspects = this.#suspects(docker.names.get(endpoint.network), own)
    const network = requireNetwork(state.store, endpoint.network)
    const owner = suspects.length > 0 && given ? await this.#identify(endpoint) : undefined
    const lost = owner ? lostOptions(this.#memory.get(owner.container, owner.network), own) : {}
    if (suspects.length === 0 || (owner !== undefined && isEmpty(lost))) {
      // After a restart of the agent, the endpoint's own options are unknown.
      checkOwnList(given ? readPolicy(given) : endpoint.policy, network)
      return false
    }
    try {
      if (owner !== undefined) {
        await this.#apply(endpoint, { own, lost, ...owner }, false)
        return false
      }
      this.#memory.setWaiting(endpoint.id, own)
      this.#memory.save()
      const possible = suspects.map(({ options }) => lostOptions(options, own))
      const closed = closing(own, possible, requiresOwnList(network) && !hasLists(readPolicy(own)))
      await state.store.transact((draft) => this.#refilter(draft, endpoint.id, closed, false))
      this.#loop.within(limits.waitingMs)
      return true
    } catch (error) {
      if (!(error instanceof DriverError)) throw error
      throw new DriverError(
        'INVALID_OPTION',
        `midonet: the container has lost its options on this network, ` +
          `and they cannot be restored (${reasonOf(error)}); ` +
          'create it again, for example with: docker compose up -d --force-recreate',
      )
    }
  }

  /** Returns the entries of the containers that may be joining a network without one of their options. */
  #suspects(network: string | undefined, own: Options): readonly Remembered[] {
    return this.#memory.list().filter((one) => {
      if (one.network !== (network ?? one.network) || isEmpty(lostOptions(one.options, own)))
        return false
      const stored = this.#readStored(one.container)?.networks.find(
        ({ name }) => name === one.network,
      )
      return !isEmpty(lostOptions(one.options, protectionsOf(stored?.options)))
    })
  }

  /** Returns undefined if the file is unknown. That makes the container a suspect, which is the safe side. */
  #readStored(container: string): NamedContainer | undefined {
    try {
      return readStoredContainer(this.#dependencies.folder(), container)
    } catch {
      return undefined
    }
  }

  /** Records the starting containers without Docker's API. The inspections record those that this misses. */
  #recordStarting(): void {
    try {
      for (const one of findStarting(this.#dependencies.folder(), this.#started))
        this.#memory.record(one)
    } catch (error) {
      if (!hasCode(error, 'ENOENT')) throw error
    }
  }

  /** Returns undefined if Docker does not name the container in time. The endpoint is then closed. */
  async #identify({ id, network }: Endpoint) {
    if (this.#overdue > 0) return undefined
    const { state, docker } = this.#dependencies
    const asking = docker.client.owners(network, [id]).catch((error) => {
      state.warn(`endpoint ${id} is closed until Docker lists its container: ${reasonOf(error)}`)
      return null
    })
    const found = await orAfter(limits.waitMs, asking, undefined)
    if (found === undefined) {
      this.#overdue++
      void asking.then(() => this.#overdue--)
    }
    const { container, name = '' } = found?.owners[0] ?? {}
    return found && container ? { container, name, network: found.name } : undefined
  }

  async #apply(
    { id }: Endpoint,
    { own, lost, name, network }: { own: Options; lost: Options; name: string; network: string },
    isLabelled: boolean,
  ): Promise<void> {
    const { store, report } = this.#dependencies.state
    const { value: isChanged } = await store.transact((draft) => {
      const before = JSON.stringify([draft.get('endpoint', id), draft.get('port', id)])
      this.#refilter(draft, id, { ...lost, ...own }, isLabelled)
      const endpoint = draft.get('endpoint', id)
      const on = endpoint && draft.get('network', endpoint.network)
      // Join checks this itself, because the endpoint has no sandbox yet.
      if (endpoint?.sandbox !== undefined && on !== undefined) checkProxyUse(draft, endpoint, on)
      return before !== JSON.stringify([endpoint, draft.get('port', id)])
    })
    this.#restored.add(id)
    if (isChanged && !isEmpty(lost))
      report(
        `container ${name} joined ${network} without ${Object.keys(lost).join(', ')}, ` +
          'so its earlier values were restored',
      )
  }

  #refilter(draft: Draft, id: string, options: Options, isLabelled: boolean): void {
    const endpoint = draft.get('endpoint', id)
    const { links, defaultEgress } = this.#dependencies.state
    const more = { hostAddresses: hostAddressesOf(links), defaultEgress, isLabelled }
    if (endpoint !== undefined)
      refilter(draft, endpoint, { ...readEndpointOptions(options), ...more })
  }

  async #pass(): Promise<number> {
    const { state, docker } = this.#dependencies
    const containers = docker.containers ?? []
    await docker.inspections.update(containers)
    const problems: Problem[] = []
    for (const one of containers) problems.push(...(await this.#follow(one)))
    const isGone = (id: string) => state.store.get('endpoint', id) === undefined
    for (const id of this.#restored) if (isGone(id)) this.#restored.delete(id)
    for (const id of [...this.#memory.waiting.keys()])
      if (isGone(id)) this.#memory.setWaiting(id, undefined)
    const listed = new Set(containers.flatMap(({ endpoints }) => endpoints.map(({ id }) => id)))
    const unlisted = [...this.#memory.waiting.keys()].filter((id) => !listed.has(id))
    for (const id of unlisted)
      problems.push({ code: 'options-pending', endpoint: displayName(id, docker.names) })
    this.#findings.set(problems)
    if (unlisted.length > 0) docker.listWithin(limits.waitingMs)
    if (this.#memory.waiting.size > 0) return limits.retryMs
    return problems.length > 0 ? limits.problemMs : idle
  }

  /** Records a running container's options, restores those that it lacks, and returns its problems. */
  async #follow({
    id: container,
    name,
    labels,
    endpoints,
  }: DockerContainer): Promise<readonly Problem[]> {
    const { state, docker } = this.#dependencies
    const inspection = docker.inspections.get(container)
    if (inspection === undefined) return []
    this.#memory.record(inspection)
    const problems: Problem[] = []
    for (const { name: network, endpoint: endpointId, names, options } of inspection.networks) {
      if (!endpoints.some((one) => one.id === endpointId)) continue
      const endpoint = state.store.get('endpoint', endpointId)
      const waiting = this.#memory.waiting.get(endpointId)
      const own = { ...waiting?.options, ...protectionsOf(options) }
      const lost = lostOptions(this.#memory.get(container, network), own)
      if (endpoint === undefined) continue
      const service = serviceOf(labels, isEmpty(lost) ? network : undefined)
      if (service !== undefined && !names.includes(service))
        problems.push({ code: 'service-name-lost', container: name, network, service })
      if (isEmpty(lost) && waiting === undefined) continue
      if (this.#restored.has(endpointId) && waiting === undefined) continue
      try {
        await state.locks.take(endpointId, () =>
          this.#apply(endpoint, { own, lost, name, network }, groupsKey in labels),
        )
        if (waiting !== undefined) this.#memory.setWaiting(endpointId, undefined)
        if (groupsKey in labels) docker.listWithin(0)
      } catch (error) {
        if (!(error instanceof DriverError)) throw error
        problems.push({ code: 'options-lost', container: name, network, reason: reasonOf(error) })
      }
    }
    return problems
  }

  #note({ type, action, id }: DockerEvent): boolean {
    if (type === 'any') this.#changed = undefined
    else if (
      type === 'container' &&
      id !== undefined &&
      (action === 'create' || action === 'destroy')
    )
      this.#changed?.add(id)
    else return false
    return true
  }

  /** Records the containers that are not running, and forgets the deleted ones. */
  async #followStored(): Promise<void> {
    const changed = this.#changed
    const remembered = new Set(this.#memory.list().map(({ container }) => container))
    this.#changed = new Set()
    try {
      const ids = changed ?? new Set([...remembered, ...(await this.#listStored())])
      await mapConcurrently([...ids], limits.concurrency, async (id) => {
        const stored = this.#readStored(id) ?? (await this.#describe(id))
        if (stored === undefined) this.#memory.forget(id)
        else this.#memory.record(stored)
      })
    } catch (error) {
      this.#changed = undefined
      throw error
    }
  }

  async #describe(id: string): Promise<NamedContainer | undefined> {
    const description = await this.#dependencies.docker.client.describe(id)
    return description === undefined ? undefined : readContainer(id, description)
  }

  /** Without Docker's directory, it returns the containers of Compose, which reconnects also stopped ones. */
  async #listStored(): Promise<readonly string[]> {
    const { docker, folder } = this.#dependencies
    try {
      return readdirSync(folder())
    } catch (error) {
      if (!hasCode(error, 'ENOENT')) throw error
      const listed = docker.isExpected() ? await docker.client.withLabel(projectLabel) : []
      return listed.map(({ id }) => id)
    }
  }
}

/**
 * Returns the alias that Compose gives a container. Its lack also reveals options that were dropped before the agent
 * knew them. With `network`, only the project's own networks count, because the user may have connected others.
 */
function serviceOf(
  labels: DockerContainer['labels'],
  network: string | undefined,
): string | undefined {
  const isOfProject = network?.startsWith(`${labels[projectLabel]}_`) ?? true
  // An image that Compose has built carries the project and the service as labels, but not this one.
  const isService = labels['com.docker.compose.oneoff'] === 'False'
  return isOfProject && isService ? labels['com.docker.compose.service'] : undefined
}

function reasonOf(error: unknown): string {
  return errorMessage(error).replace(/^midonet: /, '')
}
