/**
 * The reconciler, which compares Docker, the store and the kernel's links at startup, after events of
 * Docker or of a bound link, and every 50 seconds. A pass after an event inspects only the networks that events
 * have named, and a difference makes the next pass a full one.
 *
 * It repairs a difference that two passes some seconds apart have found, unless a
 * driver call has just touched the object. A difference that it cannot repair becomes a problem under the same
 * conditions. Docker's objects are not checked while Docker is unreachable.
 */

import type { HostEvent } from '../../datapath/link.ts'
import type { Problem } from '../../problems/index.ts'
import type { Loop } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent, onLinks, type Source } from '../../runtime/trigger.ts'
import type { DeletionGuard } from '../../topology/deletion-guard.ts'
import { referrers } from '../../topology/referrers.ts'
import { cleanup, type Draft } from '../../topology/store/store.ts'
import { errorMessage } from '../../values/error.ts'
import { removeAttachment, removeNetwork } from '../cni/network.ts'
import type { Containers } from '../container/containers.ts'
import type { DriverState } from '../context.ts'
import type { DockerNetwork } from '../engine/docker.ts'
import type { DockerEvent } from '../engine/docker-events.ts'
import type { DockerEngine } from '../engine/docker-swarm.ts'
import { isRecognized, type KnownEngine, localObjects } from '../engine/known-engine.ts'
import { type DockerMirror, dockerProblem } from '../engine/mirror.ts'
import { freeNetwork, restoreNetwork } from '../model/network/network.ts'
import { findAttachmentProblems, findAttachments } from './cni.ts'
import { findContainerProblems } from './container-problems.ts'
import { shareOfDocker, shareOfLinks } from './deletion-ratio.ts'
import { findDifferences } from './diff.ts'
import type { Finding, HasEnd, ReadSandbox, Snapshot } from './finding.ts'
import { findFullNetworks } from './full-networks.ts'
import { readContainers } from './inventory.ts'
import { findSandboxProblems } from './sandbox-problems.ts'
import { Symptoms } from './symptoms.ts'

/** Intervals and size limits of reconciliation. */
export const limits = {
  /** With `confirmMs`, a difference that causes no event is found within a minute. */
  passMs: 50_000,
  /** The interval while there is a problem or a skipped difference, or while other drivers' containers change. */
  problemMs: 10_000,
  /** The delay between an event and the next pass. Events arrive in bursts. */
  eventMs: 2_000,
  /** The minimum time between two observations of a difference before it is repaired. */
  confirmMs: 3_000,
  /** The grace period for an orphaned object that may still carry traffic. */
  gracePeriodMs: 180_000,
  /** The maximum number of repairs in a pass. The rest wait for the next pass. */
  repairsPerPass: 1_000,
} as const

/** Docker's part of a snapshot. */
type DockerState = Pick<Snapshot, 'docker' | 'containers' | 'stale' | 'uninspected' | 'swarm'>

/** The state of a finding across passes. */
interface Seen {
  readonly since: number
  /** The finding has persisted, and awaits only the end of its grace period or a confirmation. */
  isWaiting: boolean
  /** The failure of the last attempt to repair the finding. */
  failure?: Problem
}

/** The source names that `midonet repair --confirm` accepts. */
const sources = { docker: 'docker', store: 'links' } as const

/** Periods in milliseconds that replace `passMs`, `confirmMs` and `gracePeriodMs` of `limits`. */
export interface ReconcilerTimers {
  readonly reconcile?: number
  readonly confirm?: number
  readonly pendingDeletion?: number
}

/** The dependencies of the reconciler. */
export interface ReconcilerDependencies {
  readonly state: DriverState
  readonly docker: DockerMirror
  readonly containers: Pick<Containers, 'records' | 'inspections' | 'selector'>
  readonly linkEvents: Source<readonly HostEvent[]>
  /** The name under which Docker uses this driver. */
  readonly driver: string
  /** Checks whether the container of a CNI attachment still has its end of the veth pair. */
  readonly hasEnd?: HasEnd | undefined
  readonly readSandbox?: ReadSandbox | undefined
  readonly hasRemovedSandbox?: Snapshot['hasRemovedSandbox']
  readonly deletionGuard: DeletionGuard
  /** The engine that created this host's networks. */
  readonly engine: KnownEngine
  readonly timers?: ReconcilerTimers | undefined
}

/** Docker lists a container only after its start, which follows the events of its networks. */
function isRelevant({ type, action }: DockerEvent): boolean {
  return type === 'network' || type === 'any' || (type === 'container' && action === 'start')
}

/** Finds and repairs differences between Docker, the store and the kernel's links. */
export class Reconciler {
  readonly #scope: Scope
  readonly #dependencies: ReconcilerDependencies
  readonly #loop: Loop
  readonly #timers: Required<ReconcilerTimers>
  readonly #symptoms: Symptoms
  /** The current findings by kind and id. */
  #seen = new Map<string, Seen>()
  /** The networks that the known engine listed last. Those of other drivers may use MidoNet's IPAM driver. */
  #listed: readonly string[] = []
  #fullDueMs = 0
  #managesSwarm = true
  /** Docker's last response about itself, for which it runs several programs. Only a full pass asks again. */
  #engine: DockerEngine | undefined
  /** The time from which the next pass reads the namespaces of all containers. */
  #sandboxesDueMs = 0
  /** Whether the last pass has skipped a difference, because a driver call had just touched its object. */
  #hasSkipped = false

  constructor(scope: Scope, dependencies: ReconcilerDependencies) {
    const { docker, linkEvents } = dependencies
    this.#scope = scope
    this.#dependencies = dependencies
    this.#timers = {
      reconcile: limits.passMs,
      confirm: limits.confirmMs,
      pendingDeletion: limits.gracePeriodMs,
      ...dependencies.timers,
    }
    const { confirm, reconcile } = this.#timers
    this.#symptoms = new Symptoms(confirm)
    this.#loop = scope.loop({
      name: 'docker-reconciler',
      triggers: [
        onEvent(docker.events, (event) => this.#follow(event), limits.eventMs),
        onEvent(docker.events, isRelevant, limits.problemMs),
        onLinks(linkEvents, (event) => this.#isBoundLinkLost(event), limits.eventMs),
      ],
      retry: { firstMs: confirm, mostMs: Math.min(reconcile, limits.problemMs) },
      problem: dockerProblem,
      pass: () => this.#pass(),
    })
    scope.addProblems('the reconciler', () => this.#problems())
    scope.onCheck(() => this.#check())
  }

  /** The number of completed passes, including those in which Docker did not respond. */
  get passes(): number {
    return this.#loop.passes
  }

  /** Schedules a full pass as soon as possible. */
  soon(): void {
    this.#fullDueMs = 0
    this.#loop.within(0)
  }

  /** Runs a full pass and resolves when its repairs are done. Never rejects. */
  pass(): Promise<void> {
    this.#fullDueMs = 0
    return this.#loop.run()
  }

  #now(): number {
    return this.#scope.clock.now()
  }

  /** Returns whether an event needs an early pass. */
  #follow(event: DockerEvent): boolean {
    if (event.type === 'any' || event.type === 'node') this.#engine = undefined
    return isRelevant(event) && this.#dependencies.docker.concerns(event)
  }

  /** The differences that the agent cannot repair, or has not repaired yet. */
  #problems(): readonly Problem[] {
    const failures = [...this.#seen.values()].flatMap(({ failure }) => failure ?? [])
    return [...this.#symptoms.problems, ...failures, ...this.#dependencies.state.pending.problems]
  }

  /** Brings the problems up to date. This takes the confirmation time if there is a new symptom. */
  async #check(): Promise<void> {
    this.#sandboxesDueMs = 0
    await this.pass()
    if (!this.#symptoms.hasUnconfirmed) return
    // A timer may fire slightly early.
    await this.#scope.clock.sleep(this.#timers.confirm + 10, this.#scope.signal)
    await this.pass()
  }

  /** Returns whether a link that still has a binding was removed, renamed or set down. */
  #isBoundLinkLost(event: HostEvent): boolean {
    if (event.kind !== 'link' || event.before?.up !== true) return false
    const { before, link } = event
    if (link?.up === true && link.name === before.name) return false
    const { store, host } = this.#dependencies.state
    return referrers(store, 'binding', 'host', host).some(
      (binding) => binding.interface === before.name,
    )
  }

  /** Returns the delay until the next pass. */
  async #pass(): Promise<number> {
    const forgetFindings = (error: unknown): never => {
      // Findings from before the failure must be observed twice again.
      this.#seen.clear()
      throw error
    }
    const listing = await this.#queryDocker().catch(async (error: unknown) => {
      // The store and the kernel can be compared without Docker.
      await this.#compare(undefined).catch(forgetFindings)
      throw error
    })
    await this.#compare(listing).catch(forgetFindings)
    const isNew = [...this.#seen.values()].some(({ isWaiting }) => !isWaiting)
    const { confirm, reconcile } = this.#timers
    if (isNew || this.#symptoms.hasUnconfirmed) return confirm
    // A pass after an event must not postpone the full one.
    const leftMs = this.#fullDueMs - this.#now()
    const nextMs = leftMs > 0 ? leftMs + 10 : reconcile
    const isUnsettled = this.#hasSkipped || this.#problems().length > 0
    return isUnsettled ? Math.min(nextMs, limits.problemMs) : nextMs
  }

  /** `docker` is undefined if Docker does not respond or is a different engine. */
  async #compare(docker: DockerState | undefined): Promise<void> {
    const { state: context, driver, containers, hasEnd, hasRemovedSandbox } = this.#dependencies
    const { store, links, host } = context
    const snapshot: Snapshot = {
      store,
      links: links.list(),
      ...docker,
      docker: docker?.docker,
      host,
      driver,
      hasEnd,
      hasRemovedSandbox,
      selector: containers.selector,
    }
    // While Docker is unreachable, only CNI attachments are checked. Other findings must be observed twice
    // again afterwards.
    const findings = docker === undefined ? findAttachments(snapshot) : findDifferences(snapshot)
    const settled = findings.filter(({ id }) => !context.recent.has(id))
    this.#hasSkipped = settled.length < findings.length
    const persistent = this.#persistent(settled)
    const allowed = docker === undefined ? persistent : this.#allowed(snapshot, persistent)
    const due = this.#due(context, allowed)
    for (const finding of due.slice(0, limits.repairsPerPass)) await this.#repair(context, finding)
    await this.#findSymptoms(context, snapshot)
  }

  async #findSymptoms({ recent }: DriverState, snapshot: Snapshot): Promise<void> {
    const found = [
      ...findContainerProblems(snapshot),
      ...findAttachmentProblems(snapshot),
      ...findFullNetworks(snapshot),
    ]
    const { readSandbox } = this.#dependencies
    if (readSandbox !== undefined) {
      // Events cause many passes, and most of them read only the namespaces that already have a symptom.
      const isDue = this.#now() >= this.#sandboxesDueMs
      if (isDue) this.#sandboxesDueMs = this.#now() + this.#timers.reconcile * 0.9
      const { ids } = this.#symptoms
      found.push(
        ...(await findSandboxProblems(snapshot, readSandbox, (id) => isDue || ids.has(id))),
      )
    }
    const settled = found.filter(
      ({ id, others = [] }) => ![id, ...others].some((objectId) => recent.has(objectId)),
    )
    this.#hasSkipped ||= settled.length < found.length
    this.#symptoms.update(settled, this.#now())
  }

  /** Returns Docker's state, or undefined if it is missing or a different engine. @throws DockerError */
  async #queryDocker(): Promise<DockerState | undefined> {
    const { docker, containers, state } = this.#dependencies
    if (!docker.isExpected()) return undefined
    const made = localObjects(state)
    const tasks = new Set(made.endpoints.map(({ network }) => network))
    const ofSwarm = made.swarm.filter(({ id }) => this.#managesSwarm || tasks.has(id))
    const stored = [...made.local, ...ofSwarm].map(({ id }) => id)
    const expected = [...new Set([...stored, ...this.#listed])]
    // A finding is repaired only in a later pass than its first, and therefore only after a fresh listing.
    const isFull =
      this.#seen.size > 0 || this.#symptoms.ids.size > 0 || this.#now() >= this.#fullDueMs
    if (isFull) this.#fullDueMs = this.#now() + this.#timers.reconcile
    const listing = await (isFull ? docker.listFresh(expected) : docker.listChanged(expected))
    const details = await readContainers(docker, containers, listing, state)
    const engine = (isFull ? undefined : this.#engine) ?? (await docker.client.engine())
    this.#engine = engine
    if (!this.#isKnownEngine(made, engine, listing.networks)) return undefined
    this.#managesSwarm = engine.swarm === 'all'
    this.#listed = listing.networks.map(({ id }) => id)
    return { ...details, docker: listing.networks, swarm: engine.swarm }
  }

  /** Returns whether the engine created this host's networks, or an operator has confirmed it as a replacement. */
  #isKnownEngine(
    made: ReturnType<typeof localObjects>,
    engine: DockerEngine,
    networks: readonly DockerNetwork[],
  ): boolean {
    const { local, swarm, endpoints, pools } = made
    const all = local.length + swarm.length + endpoints.length + pools.length
    if (all === 0) return true
    if (!this.#dependencies.engine.mayBe(engine.id) && !isRecognized(made, engine, networks)) {
      const cause = {
        code: 'docker-engine-changed',
        networks: local.length + swarm.length,
        endpoints: endpoints.length,
      } as const
      const removal = { gone: all, all, doubtful: true, cause }
      if (!this.#dependencies.deletionGuard.allows(sources.docker, removal)) return false
    }
    this.#dependencies.engine.remember(engine.id)
    return true
  }

  /** Returns the findings that have persisted long enough, and tracks the others. */
  #persistent(findings: readonly Finding[]): readonly Finding[] {
    const now = this.#now()
    const seen = new Map<string, Seen>()
    const persistent: Finding[] = []
    for (const finding of findings) {
      const key = keyOf(finding)
      const entry = this.#seen.get(key) ?? { since: now, isWaiting: false }
      seen.set(key, entry)
      entry.isWaiting = now - entry.since >= this.#timers.confirm
      if (entry.isWaiting) persistent.push(finding)
    }
    this.#seen = seen
    return persistent
  }

  /** Drops the findings of a source that lacks so many objects that the source is more likely to be wrong. */
  #allowed(snapshot: Snapshot, findings: readonly Finding[]): readonly Finding[] {
    const shares = { docker: shareOfDocker, store: shareOfLinks } as const
    const isPaused = (by: keyof typeof shares) => {
      const lacked = findings.filter(({ lackedBy }) => lackedBy === by)
      return !this.#dependencies.deletionGuard.allows(sources[by], shares[by](snapshot, lacked))
    }
    const paused = { docker: isPaused('docker'), store: isPaused('store') }
    return findings.filter(({ lackedBy }) => lackedBy === undefined || !paused[lackedBy])
  }

  /** Returns the findings that are due for repair. Objects that may carry traffic get a grace period first. */
  #due(context: DriverState, findings: readonly Finding[]): readonly Finding[] {
    const now = this.#now()
    const leftMs = ({ inUse, lackedBy, ...finding }: Finding) => {
      if (
        inUse !== true ||
        (lackedBy && this.#dependencies.deletionGuard.isConfirmed(sources[lackedBy]))
      )
        return 0
      return this.#timers.pendingDeletion - (now - (this.#seen.get(keyOf(finding))?.since ?? now))
    }
    const waiting = findings.flatMap((finding) => {
      const { kind, id, what } = finding
      const left = leftMs(finding)
      if (left <= 0 || kind === 'freed') return []
      return [{ kind, id, what, leftMs: left }]
    })
    context.pending.replace(waiting)
    const due = findings.filter((finding) => leftMs(finding) <= 0)
    for (const finding of due) {
      const seen = this.#seen.get(keyOf(finding))
      // If this pass does not repair the finding, the next pass must follow soon.
      if (seen !== undefined) seen.isWaiting = false
    }
    return due
  }

  async #repair(context: DriverState, finding: Finding): Promise<void> {
    try {
      await context.locks.take(finding.id, () => remove(context, finding))
      this.#seen.delete(keyOf(finding))
      const outcome = finding.kind === 'freed' ? 'no longer marked as freed' : 'removed'
      context.report(`${finding.what}; ${outcome}`)
    } catch (error) {
      const seen = this.#seen.get(keyOf(finding))
      const failure = {
        code: 'cleanup-failed',
        object: finding.what,
        reason: errorMessage(error),
      } as const
      if (seen !== undefined) seen.failure = failure
    }
  }
}

function keyOf({ kind, id }: Pick<Finding, 'kind' | 'id'>): string {
  return `${kind} ${id}`
}

async function remove({ store, links }: DriverState, { kind, id }: Finding): Promise<void> {
  switch (kind) {
    case 'link':
      links.remove(id)
      return
    case 'freed':
      await store.transact((draft) => restoreNetwork(draft, id))
      return
    case 'endpoint':
    case 'network':
    case 'pool':
    case 'address': {
      const { value } = await store.transact((draft) => removeObject(draft, kind, id), cleanup)
      for (const name of value) links.remove(name)
    }
  }
}

/** Deletes a stored object. Returns the links that are now unused. */
function removeObject(
  draft: Draft,
  kind: 'endpoint' | 'network' | 'pool' | 'address',
  id: string,
): readonly string[] {
  switch (kind) {
    case 'endpoint':
      return removeAttachment(draft, id)
    case 'network':
      return draft.get('network', id)?.swarm === true
        ? freeNetwork(draft, id)
        : removeNetwork(draft, id)
    case 'address':
      draft.delete('address', id)
      return []
    case 'pool':
      for (const address of draft.list('address'))
        if (address.pool === id) draft.delete('address', address.id)
      draft.delete('pool', id)
      return []
  }
}
