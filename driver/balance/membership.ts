/**
 * The pool members of this host's running containers. Join stores most members by label. This loop adds those that it
 * could not, follows the names of manual members, and deletes the pools that have stayed empty.
 */
import { displayName } from '../../names/names.ts'
import { vipLabels } from '../../names/option-names.ts'
import type { Problem } from '../../problems/index.ts'
import type { Findings } from '../../runtime/health.ts'
import { idle } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent, onStore } from '../../runtime/trigger.ts'
import { TopologyError } from '../../topology/error.ts'
import { isOfSwarm } from '../../topology/generated.ts'
import { groupBy } from '../../topology/group-by.ts'
import type { Endpoint } from '../../topology/model.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Change, Draft, Reader } from '../../topology/store/store.ts'
import { valueAt } from '../../values/lookup.ts'
import type { Containers } from '../container/containers.ts'
import { reasonOf } from '../container/filters.ts'
import { type Container, provenServiceOf } from '../container/record.ts'
import { hasVipLabel, readVipLabel } from '../container/vip-label.ts'
import type { DriverState } from '../context.ts'
import type { DockerContainer } from '../engine/docker.ts'
import type { DockerMirror } from '../engine/mirror.ts'
import { DriverError } from '../error.ts'
import { type Candidate, followContainers, renewCopy } from '../model/balance/followers.ts'
import { leavePool, renewPorts } from '../model/balance/label-pool.ts'
import { canPublish, deleteServicePool, wouldWrite } from '../model/balance/service-pool.ts'
import { gatewaysFor } from '../model/network/network.ts'
import { joinPool, soleGatewayOf, unpublished } from './join.ts'

/** The limits of the loop. */
export const limits = {
  /** How long an empty pool keeps its name and address, for the clients of a service that is being replaced. */
  emptyMs: 600_000,
  /** The number of empty pools. Beyond it, the oldest go sooner. */
  emptyPools: 64,
  /** The interval of passes while a label waits for Docker. */
  retryMs: 1_000,
} as const

/** The dependencies of the loop. */
export interface MembershipDependencies {
  readonly state: Pick<DriverState, 'store' | 'host'>
  readonly docker: DockerMirror
  readonly containers: Pick<Containers, 'records' | 'inspections' | 'examiner'>
  /** Reads the IPv4 next hop of the default route in a container's namespace. */
  readonly readSandbox: (
    sandbox: string,
  ) => { readonly defaultGateway: string | undefined } | 'gone' | 'inaccessible'
}

/** A running container with its endpoints in the store. */
interface Running {
  readonly record: Container
  readonly endpoints: readonly Endpoint[]
}

/** Keeps the members of this host's containers. */
export class Membership {
  readonly #scope: Scope
  readonly #dependencies: MembershipDependencies
  readonly #findings: Findings
  /** The time at which this agent has first seen each empty pool, in that order. */
  readonly #emptySince = new Map<string, number>()

  constructor(scope: Scope, dependencies: MembershipDependencies) {
    const { state, docker, containers } = dependencies
    this.#scope = scope
    this.#dependencies = dependencies
    this.#findings = scope.findings()
    const loop = scope.loop({
      name: 'pool-members',
      triggers: [
        onEvent(docker.updates, (update) => update === 'containers'),
        onEvent(containers.records.serviceChanges),
        onStore(state.store, (change) => isRelevant(state.store, change)),
      ],
      pass: () => this.#pass(),
    })
    scope.onCheck(() => loop.run())
  }

  async #pass(): Promise<number> {
    const { state, docker, containers } = this.#dependencies
    const followers = state.store.list('poolMember').filter(({ container }) => container)
    const listed = (containers.records.isLoaded ? (docker.containers ?? []) : []).filter(
      ({ labels }) => followers.length > 0 || Object.values(vipLabels).some((key) => key in labels),
    )
    const running = await this.#describe(listed)
    const outcomes: (Problem | 'unknown' | undefined)[] = []
    for (const container of running.filter(({ record }) => hasVipLabel(record)))
      outcomes.push(await this.#followLabel(container))
    this.#findings.set(outcomes.filter((outcome) => outcome !== 'unknown'))
    const candidates = running.flatMap((container) => this.#candidateOf(container) ?? [])
    const attached = followers.length === 0 ? [] : this.#findAttached()
    const expired = this.#findExpired()
    await this.#write((draft) => {
      repair(draft, expired)
      for (const { id } of followers) followContainers(draft, id, [...candidates, ...attached])
    })
    if (outcomes.includes('unknown') || candidates.length < running.length) return limits.retryMs
    const [firstMs = idle] = this.#emptySince.values()
    return firstMs + limits.emptyMs - this.#scope.clock.now()
  }

  async #describe(listed: readonly DockerContainer[]): Promise<readonly Running[]> {
    const { state, containers } = this.#dependencies
    const { records, inspections, examiner } = containers
    const endpointsOf = ({ endpoints }: DockerContainer) =>
      endpoints
        .flatMap(({ id }) => state.store.get('endpoint', id) ?? [])
        .filter(({ host, sandbox }) => host === state.host && sandbox !== undefined)
    const own = listed.filter((container) => endpointsOf(container).length > 0)
    await inspections.update(own)
    const recorded = own.flatMap(({ id }) => records.get(id) ?? [])
    await Promise.all(recorded.flatMap((one) => [examiner.compare(one), examiner.prove(one)]))
    return own.flatMap((container) => {
      const record = records.get(container.id)
      return record === undefined ? [] : { record, endpoints: endpointsOf(container) }
    })
  }

  /** Returns undefined while a container's service is unknown, which must not end its membership. */
  #candidateOf({ record, endpoints }: Running): Candidate | undefined {
    if (this.#dependencies.containers.records.isOfCompose(record) === undefined) return undefined
    const isReplica = record.hook === undefined && record.compose?.isOneOff !== true
    const service = isReplica ? provenServiceOf(record) : undefined
    return { name: record.name, service, endpoints }
  }

  /** Returns the containers of CNI runtimes. */
  #findAttached(): readonly Candidate[] {
    const { state, docker } = this.#dependencies
    const own = referrers(state.store, 'endpoint', 'host', state.host).filter(({ cni }) => cni)
    return [...groupBy(own, ({ cni }) => cni?.container ?? '')].map(([id, endpoints]) => ({
      name: valueAt(docker.names, endpoints[0]?.id) ?? id,
      service: undefined,
      endpoints,
    }))
  }

  async #followLabel(running: Running): Promise<Problem | 'unknown' | undefined> {
    const { docker, containers } = this.#dependencies
    const { record, endpoints } = running
    try {
      const label = readVipLabel(record, containers.records)
      if (label === undefined || label === 'unknown') return label
      const gateway = label.ports.length === 0 ? undefined : this.#gatewayOf(running)
      if (gateway === 'unknown') return gateway
      await this.#write((draft) => {
        for (const { id } of endpoints)
          joinPool(draft, id, { ...label, isPublishing: id === gateway })
      })
      if (label.ports.length > 0 && gateway === undefined) throw unpublished()
      return undefined
    } catch (error) {
      if (!(error instanceof DriverError || error instanceof TopologyError)) throw error
      const container = displayName(endpoints[0]?.id ?? record.name, docker.names)
      return { code: 'vip-label-ignored', container, reason: reasonOf(error) }
    }
  }

  /** Only Docker's choice of the default route shows through which of several networks a container replies. */
  #gatewayOf({ record, endpoints }: Running): string | 'unknown' | undefined {
    const { state, readSandbox } = this.#dependencies
    const sole = soleGatewayOf(state.store, record)
    if (sole !== undefined) return sole
    const sandbox = readSandbox(endpoints[0]?.sandbox ?? '')
    if (sandbox === 'gone') return 'unknown'
    if (sandbox === 'inaccessible')
      throw new DriverError(
        'NOT_READY',
        `midonet: label ${vipLabels.publish}: the agent cannot read the container's routes; give it only one ` +
          'network that is not internal',
      )
    const nextHop = sandbox.defaultGateway
    return endpoints.find((endpoint) => {
      const network = state.store.get('network', endpoint.network)
      return network && canPublish(network) && gatewaysFor(network, endpoint).ipv4 === nextHop
    })?.id
  }

  #findExpired(): readonly string[] {
    const { store } = this.#dependencies.state
    const nowMs = this.#scope.clock.now()
    const empty = store
      .list('balancerPool')
      .filter(({ id, label }) => label && isEmpty(store, id))
      .map(({ id }) => id)
    for (const id of this.#emptySince.keys()) if (!empty.includes(id)) this.#emptySince.delete(id)
    for (const id of empty) if (!this.#emptySince.has(id)) this.#emptySince.set(id, nowMs)
    if (empty.length > limits.emptyPools)
      this.#scope.warn(
        `more than ${limits.emptyPools} VIPs have no member, so the oldest of them lose their names early`,
      )
    return [...this.#emptySince].flatMap(([id, sinceMs], at) =>
      nowMs - sinceMs >= limits.emptyMs || at < empty.length - limits.emptyPools ? id : [],
    )
  }

  async #write(plan: (draft: Draft) => void): Promise<void> {
    const { store } = this.#dependencies.state
    if (wouldWrite(store, plan)) await store.transact(plan)
  }
}

function isRelevant(reader: Reader, { kind, id }: Change): boolean {
  if (kind === 'endpoint' || kind === 'dockerName') return !!reader.get('endpoint', id)?.cni
  if (kind === 'hostFormat' || kind === 'hostAlive' || kind === 'loadBalancer') return true
  return ['balancerPool', 'poolMember', 'vip'].includes(kind) && !isOfSwarm(id)
}

function isEmpty(reader: Reader, pool: string): boolean {
  return referrers(reader, 'poolMember', 'balancerPool', pool).length === 0
}

/** Corrects what follows from the store alone. Any host may do so, because a member's own agent may be down. */
function repair(draft: Draft, expired: readonly string[]): void {
  // A restored backup can have members without their endpoints.
  for (const member of draft.list('poolMember'))
    if (member.endpoint && draft.get('endpoint', member.endpoint) === undefined)
      leavePool(draft, member)
    else if (member.copyOf !== undefined) renewCopy(draft, member)
  for (const { id, label } of draft.list('balancerPool'))
    if (expired.includes(id) && isEmpty(draft, id)) deleteServicePool(draft, id)
    else if (label !== undefined) renewPorts(draft, id)
}
