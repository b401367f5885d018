/**
 * The filters of running containers. Join closes an endpoint whose container it cannot identify (model/policy/hold.ts).
 * This loop decides about each endpoint again when a listing shows its container, opens the closed ones, and reports
 * the labels that have no effect. An endpoint whose filters prove invalid is closed.
 */

import pMap from 'p-map'
import { displayName } from '../../names/names.ts'
import { policyOptionNames } from '../../names/option-names.ts'
import type { Problem } from '../../problems/index.ts'
import type { Findings } from '../../runtime/health.ts'
import { idle, type Loop } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent, onStore } from '../../runtime/trigger.ts'
import { isHoldChain } from '../../topology/generated.ts'
import type { Endpoint } from '../../topology/model.ts'
import { type Direction, directions } from '../../topology/policy/entry.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Change, Reader } from '../../topology/store/store.ts'
import type { DriverState } from '../context.ts'
import type { DockerContainer } from '../engine/docker.ts'
import type { DockerMirror } from '../engine/mirror.ts'
import { DriverError } from '../error.ts'
import { requireNetwork } from '../model/endpoint/endpoint.ts'
import { groupsKey } from '../model/options/options.ts'
import { isHeld } from '../model/policy/hold.ts'
import { checkProxyUse } from '../model/policy/proxy-use.ts'
import {
  addsFilters,
  applyDecision,
  decide,
  holdEndpoints,
  isApplied,
  LostOptionsError,
  repairOf,
} from './decide.ts'
import type { Examiner } from './examine.ts'
import { BypassError } from './exposure.ts'
import { type KnownOwner, reasonOf } from './filters.ts'
import type { Identifier } from './identify.ts'
import type { Inspections } from './inspections.ts'
import { putNameScope } from './name-scopes.ts'
import { labelsOf, type Options } from './record.ts'
import type { ContainerRecords } from './records.ts'

/** The intervals of the loop. */
export const limits = {
  /** The interval of listings while a closed endpoint has no container. */
  listingMs: 250,
  /** The interval of passes while an endpoint waits for Docker. */
  retryMs: 1_000,
  /** The delay after a change of the objects that a label can name. */
  changeMs: 50,
  concurrency: 8,
} as const

/** The dependencies of the loop. */
export interface PendingDependencies {
  readonly state: DriverState
  readonly docker: DockerMirror
  readonly records: ContainerRecords
  readonly inspections: Inspections
  readonly identifier: Identifier
  readonly examiner: Examiner
}

/** The result for one endpoint. */
interface Outcome {
  readonly problems: readonly Problem[]
  /** What may change the result: nothing, a response of Docker, or an edit of the topology. */
  readonly awaits?: 'docker' | 'topology'
  /** Set if the endpoint's options are unknown, so that there is no decision. */
  readonly isUndecided?: boolean
  /** The endpoints and the amended lists that the container had at the time. */
  readonly among?: string
}

/** An endpoint in a listing. */
interface Listed {
  readonly id: string
  readonly network: string
  readonly container: DockerContainer
}

/** Keeps the filters of this host's running containers. */
export class PendingEndpoints {
  readonly #dependencies: PendingDependencies
  readonly #findings: Findings
  readonly #loop: Loop
  /** The last results by endpoint id. An endpoint is decided again only for another network or an amendment. */
  readonly #outcomes = new Map<string, Outcome>()

  constructor(scope: Scope, dependencies: PendingDependencies) {
    const { state, docker } = dependencies
    this.#dependencies = dependencies
    this.#findings = scope.findings()
    this.#loop = scope.loop({
      name: 'container-filters',
      triggers: [
        onEvent(docker.updates, (update) => update !== 'networks'),
        onStore(state.store, (change) => this.#concerns(change), limits.changeMs),
      ],
      retry: { firstMs: limits.listingMs, mostMs: limits.retryMs },
      pass: () => this.#pass(),
    })
    scope.onCheck(() => this.#loop.run())
  }

  /** Decides about the closed and the amended endpoints again. Never rejects. */
  run(): Promise<void> {
    return this.#loop.run()
  }

  #concerns({ kind, id, value, before }: Change): boolean {
    if (kind === 'chain' && isHoldChain(id)) return value !== undefined
    const isNamed = kind === 'chain' && (value ?? before)?.name !== undefined
    if (!isNamed && kind !== 'policyList') return false
    return [...this.#outcomes.values()].some(({ awaits }) => awaits === 'topology')
  }

  async #pass(): Promise<number> {
    const { state, docker, records, inspections } = this.#dependencies
    const { store, host } = state
    const containers = records.isLoaded ? (docker.containers ?? []) : []
    await inspections.update(containers)
    const listed = containers
      .flatMap((container) =>
        container.endpoints.map(({ id, networkName: network }) => ({ id, network, container })),
      )
      .filter(({ id }) => store.get('endpoint', id)?.host === host)
    const failures: unknown[] = []
    await pMap(
      listed.filter((endpoint) => this.#isDue(endpoint)),
      (endpoint) => this.#follow(endpoint).catch((error) => failures.push(error)),
      { concurrency: limits.concurrency },
    )
    const ids = new Set(listed.map(({ id }) => id))
    for (const id of this.#outcomes.keys()) if (!ids.has(id)) this.#outcomes.delete(id)
    const unidentified = referrers(store, 'endpoint', 'host', host).filter(
      ({ id }) => isHeld(store, id) && this.#outcomes.get(id)?.isUndecided !== false,
    )
    const outcomes = [...this.#outcomes.values()]
    this.#findings.set([
      ...outcomes.flatMap(({ problems }) => problems),
      ...unidentified.map((endpoint) => this.#pendingProblem(endpoint)),
    ])
    if (unidentified.some(({ id }) => !ids.has(id))) docker.listWithin(limits.listingMs)
    if (failures.length > 0) throw failures[0]
    const isWaiting = unidentified.length > 0 || outcomes.some(({ awaits }) => awaits === 'docker')
    return isWaiting || !records.isLoaded ? limits.retryMs : idle
  }

  #isDue({ id, container }: Listed): boolean {
    const outcome = this.#outcomes.get(id)
    const isCurrent = outcome?.among === this.#stateOf(container) && outcome.awaits === undefined
    return !isCurrent || isHeld(this.#dependencies.state.store, id)
  }

  #stateOf({ id, endpoints }: DockerContainer): string {
    const amended = this.#dependencies.records.amendedOf(id)
    return JSON.stringify([endpoints.map((endpoint) => endpoint.id).sort(), amended])
  }

  /** The wait for labels and the wait for lost options have separate codes. */
  #pendingProblem({ id, network }: Endpoint): Problem {
    const { docker, records } = this.#dependencies
    const name = docker.names.get(network)
    const hasOptions = records.stored.some(({ remembered }) =>
      remembered.some((entry) => entry.network === (name ?? entry.network)),
    )
    const code = hasOptions ? 'options-pending' : 'label-pending'
    return { code, endpoint: displayName(id, docker.names) }
  }

  async #follow({ id, network, container }: Listed): Promise<void> {
    const { state, identifier, examiner } = this.#dependencies
    const { store, locks } = state
    const before = store.get('endpoint', id)
    const among = this.#stateOf(container)
    const owner = before && (await identifier.ofListed(before, container, network))
    await locks.take(id, async () => {
      const endpoint = store.get('endpoint', id)
      // An amendment has outdated the owner. It runs the loop again.
      if (owner === undefined || endpoint === undefined || among !== this.#stateOf(container))
        return
      const { options } = owner
      // The options of any other endpoint were applied by the agent that has created it.
      const isInDoubt =
        addsFilters(owner) ||
        examiner.notedOptions(id) !== undefined ||
        isHeld(store, id) ||
        mayHaveInherited(store, endpoint, options)
      const outcome: Outcome = !isInDoubt
        ? { problems: [] }
        : options === undefined
          ? { problems: [], awaits: 'docker', isUndecided: true }
          : await this.#apply(endpoint, { ...owner, options })
      const awaits = owner.isUncertain && ({ awaits: 'docker' } as const)
      this.#outcomes.set(id, { isUndecided: false, among, ...awaits, ...outcome })
    })
  }

  async #apply(endpoint: Endpoint, owner: KnownOwner): Promise<Outcome> {
    const { state, records } = this.#dependencies
    const { store, report } = state
    const network = requireNetwork(store, endpoint.network)
    const isClosed = isHeld(store, endpoint.id)
    const isExempt = !isClosed && records.isExempt(owner.container)
    const notice = (reason: string): Outcome => ({
      problems: [{ code: 'policy-after-upgrade', container: owner.container.name, reason }],
    })
    try {
      const decision = decide(state, { endpoint, isRunning: true }, owner, (planned) =>
        checkProxyUse(store, planned, network, owner.container),
      )
      const { problems, filters } = decision
      const awaits = owner.imageFailure?.isTemporary
        ? ({ awaits: 'docker' } as const)
        : filters.groupsLabel !== undefined && ({ awaits: 'topology' } as const)
      // The loss of the records must not disconnect a container that already has the filters of its labels.
      if (
        decision.isClosed &&
        !isClosed &&
        owner.imageFailure &&
        hasLabelledFilters(endpoint, owner)
      )
        return { problems: problems.map(notBlocked), ...awaits }
      if (isApplied(store, endpoint, decision)) return { problems, ...awaits }
      if (isExempt && decision.inherits)
        return notice(
          `network ${owner.network} then gets the lists that it has on its other networks`,
        )
      await store.transact((draft) => {
        const current = draft.get('endpoint', endpoint.id)
        if (current !== undefined) applyDecision(draft, state, current, decision)
        putNameScope(draft, records, endpoint.id, !isExempt)
      })
      const repair = repairOf(owner, decision)
      if (repair !== undefined) report(repair)
      return { problems, ...awaits }
    } catch (error) {
      if (!(error instanceof DriverError)) throw error
      if (isExempt && error instanceof BypassError) return notice(reasonOf(error))
      if (!isClosed && !addsFilters(owner)) return { problems: [], awaits: 'topology' }
      if (!isClosed) await holdEndpoints(store, [endpoint.id])
      return { problems: [refusalOf(owner, error)], awaits: 'topology' }
    }
  }
}

/** Returns whether an endpoint has a filter that neither its options nor the defaults explain. */
function mayHaveInherited(
  reader: Reader,
  endpoint: Endpoint,
  options: Options | undefined,
): boolean {
  const { policy, writtenPolicy, securityGroups } = endpoint
  const given = { ...reader.get('network', endpoint.network)?.options, ...options }
  const isUnexplained = (direction: Direction) =>
    policy?.[direction] !== undefined &&
    !(policyOptionNames[direction] in given) &&
    !(direction === 'egress' && writtenPolicy?.isHostDefault)
  return directions.some(isUnexplained) || (securityGroups !== undefined && !(groupsKey in given))
}

/** Returns whether an endpoint has a filter of each kind that its container has a label for. */
function hasLabelledFilters(endpoint: Endpoint, { container }: KnownOwner): boolean {
  const { policy, securityGroups, groupsLabel } = endpoint
  const labels = labelsOf(container)
  const hasList = (direction: Direction) =>
    !(policyOptionNames[direction] in labels) || policy?.[direction] !== undefined
  const hasGroups = (policy ?? securityGroups ?? groupsLabel) !== undefined
  return directions.every(hasList) && (!(groupsKey in labels) || hasGroups)
}

function notBlocked(problem: Problem): Problem {
  return problem.code === 'label-origin-unknown' ? { ...problem, isBlocked: false } : problem
}

/** Returns the problem of a running container that Join would have refused. */
function refusalOf(owner: KnownOwner, error: DriverError): Problem {
  const { network } = owner
  const container = owner.container.name
  if (error instanceof BypassError) return error.problem
  if (error instanceof LostOptionsError)
    return { code: 'options-lost', container, network, reason: error.reason }
  return { code: 'label-invalid', container, reason: reasonOf(error) }
}
