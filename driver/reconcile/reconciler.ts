/**
 * The reconciler, which compares Docker, the store and the kernel's links at startup, after events of
 * Docker or of a bound link, and every 50 seconds. A pass after an event inspects only the networks that events
 * have named, and a difference makes the next pass a full one.
 *
 * It repairs a difference that two passes some seconds apart have found, unless a
 * driver call has just touched the object. A difference that it cannot repair becomes a problem under the same
 * conditions. Docker's objects are not checked while Docker is unreachable.
 */

import { setTimeout as sleep } from 'node:timers/promises'
import createDebug from 'debug'
import type { HostEvent } from '../../datapath/link.ts'
import { errorMessage } from '../../text/error.ts'
import type { Problem } from '../../text/problem/index.ts'
import { type Repair, recordRepair } from '../../text/repair.ts'
import { DeletionGuard } from '../../topology/deletion-guard.ts'
import { referenceMark } from '../../topology/references.ts'
import type { Draft } from '../../topology/store/store.ts'
import { removeAttachment, removeNetwork } from '../cni/network.ts'
import type { DriverContext } from '../context.ts'
import type { DockerNetwork, DockerView } from '../engine/docker.ts'
import type { DockerEngine } from '../engine/docker-swarm.ts'
import { isRecognized, KnownEngine, localObjects } from '../engine/known-engine.ts'
import { freeNetwork, restoreNetwork } from '../model/network/network.ts'
import type { PendingDeletions } from '../pending-deletion.ts'
import { Poller } from '../poller.ts'
import { findAttachmentProblems, findAttachments } from './cni.ts'
import { findContainerProblems } from './container-problems.ts'
import { shareOfDocker, shareOfLinks } from './deletion-ratio.ts'
import { findDifferences } from './diff.ts'
import type { Finding, HasEnd, ReadSandbox, Snapshot } from './finding.ts'
import { findFullNetworks } from './full-networks.ts'
import { Inventory } from './inventory.ts'
import { followSubnets, syncSubnets } from './reserved-subnets.ts'
import { findSandboxProblems } from './sandbox-problems.ts'
import { Symptoms } from './symptoms.ts'

const log = createDebug('midonet:driver')

/** Intervals and size limits of reconciliation. */
export const limits = {
  /** With `confirmMs`, a difference that causes no event is found within a minute. */
  passMs: 50_000,
  /** The interval while there is a problem, so that its end is noticed soon. */
  problemMs: 10_000,
  /** The delay between an event and the next pass. Events arrive in bursts. */
  eventMs: 2_000,
  /** The minimum time between two observations of a difference before it is repaired. */
  confirmMs: 3_000,
  /** The grace period for an orphaned object that may still carry traffic. */
  gracePeriodMs: 180_000,
  /** The maximum number of repairs in a pass. The rest wait for the next pass. */
  repairsPerPass: 1_000,
  /** The length of the repair history. */
  repairsKept: 200,
} as const

/** Docker's part of a snapshot. It is empty if the agent runs without Docker. */
type DockerState = Partial<Pick<Snapshot, 'docker' | 'containers' | 'stale' | 'swarm'>>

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
export interface ReconcilerSettings {
  readonly ready: Promise<DriverContext>
  readonly docker: DockerView | undefined
  /** The name under which Docker uses this driver. */
  readonly driver: string
  /** Checks whether the container of a CNI attachment still has its end of the veth pair. */
  readonly hasEnd?: HasEnd | undefined
  readonly readSandbox?: ReadSandbox | undefined
  /** The agent's guard against mass deletion. Tests may omit it. */
  readonly held?: DeletionGuard | undefined
  /** The engine that created this host's networks. */
  readonly engine?: KnownEngine | undefined
  /** Returns monotonic time in milliseconds. */
  readonly now?: () => number
  readonly timers?: ReconcilerTimers | undefined
  /** Called when `known` has been replaced. */
  readonly onListing?: () => void
}

/** Finds and repairs differences between Docker, the store and the kernel's links. */
export class Reconciler {
  readonly #settings: ReconcilerSettings
  readonly #now: () => number
  readonly #repairs: Repair[] = []
  /** The current findings by kind and id. */
  #seen = new Map<string, Seen>()
  #problem: Problem | undefined
  #known: readonly DockerNetwork[] | undefined
  /** Docker's last listing without the additions of the inventory. It is empty after a failure. */
  #listed: readonly DockerNetwork[] = []
  /** The networks that events have named since the last listing began. Undefined if any may have changed. */
  #changed: Set<string> | undefined
  #fullDueMs = 0
  #managesSwarm = true
  #pending: PendingDeletions | undefined
  readonly #engine: KnownEngine
  readonly #held: DeletionGuard
  #stopWatch: (() => void) | undefined
  #stopFollowing: Promise<(() => void) | undefined> | undefined
  readonly #poller: Poller
  readonly #timers: Required<ReconcilerTimers>
  readonly #inventory: Inventory | undefined
  readonly #symptoms: Symptoms
  /** The time from which the next pass reads the namespaces of all containers. */
  #sandboxesDueMs = 0
  #completed = 0

  constructor(settings: ReconcilerSettings) {
    this.#settings = settings
    this.#now = settings.now ?? (() => performance.now())
    this.#engine = settings.engine ?? new KnownEngine()
    this.#held = settings.held ?? new DeletionGuard(this.#now)
    this.#timers = {
      reconcile: limits.passMs,
      confirm: limits.confirmMs,
      pendingDeletion: limits.gracePeriodMs,
      ...settings.timers,
    }
    this.#inventory = settings.docker && new Inventory(settings.docker)
    this.#symptoms = new Symptoms(this.#timers.confirm)
    this.#poller = new Poller(async () => {
      await this.#pass()
      this.#completed++
      const isNew = [...this.#seen.values()].some(({ isWaiting }) => !isWaiting)
      const { confirm, reconcile } = this.#timers
      if (isNew || this.#symptoms.hasUnconfirmed) return confirm
      // A pass after an event must not postpone the full one.
      const leftMs = this.#fullDueMs - this.#now()
      const nextMs = leftMs > 0 ? leftMs + 10 : reconcile
      return this.problems.length > 0 ? Math.min(nextMs, limits.problemMs) : nextMs
    }, this.#now)
  }

  /** The number of completed passes, including those in which Docker did not respond. */
  get passes(): number {
    return this.#completed
  }

  /** The most recent repairs, oldest first. */
  get repairs(): readonly Repair[] {
    return this.#repairs
  }

  /** The reason why reconciliation is currently failing, if any. */
  get problem(): Problem | undefined {
    return this.#problem
  }

  /** The differences that the agent cannot repair, or has not repaired yet. */
  get problems(): readonly Problem[] {
    const failures = [...this.#seen.values()].flatMap(({ failure }) => failure ?? [])
    return [...this.#symptoms.problems, ...failures, ...(this.#pending?.problems ?? [])]
  }

  /** The networks from Docker's last listing, or undefined before the first listing. */
  get known(): readonly DockerNetwork[] | undefined {
    return this.#known
  }

  /** Records a repair. */
  report(what: string): void {
    log('repair: %s', what)
    recordRepair(this.#repairs, limits.repairsKept, what)
  }

  start(): void {
    if (this.#poller.isStarted) return
    this.#stopWatch = this.#settings.docker?.watch((id) => {
      if (id === undefined) this.#changed = undefined
      else this.#changed?.add(id)
      this.#poller.within(limits.eventMs)
    })
    this.#stopFollowing = this.#settings.ready.then(followSubnets, () => undefined)
    this.#poller.start()
  }

  stop(): void {
    this.#poller.stop()
    this.#stopWatch?.()
    void this.#stopFollowing?.then((stop) => stop?.())
  }

  /** Schedules a pass as soon as possible. */
  soon(): void {
    this.#changed = undefined
    this.#poller.within(0)
  }

  /** Schedules a pass if a link that still has a binding was removed, renamed or set down. Never rejects. */
  async followLinks(events: readonly HostEvent[]): Promise<void> {
    const names = new Set(
      events.flatMap((event) => {
        if (event.kind !== 'link' || event.before?.up !== true) return []
        const { before, link } = event
        return link?.up === true && link.name === before.name ? [] : [before.name]
      }),
    )
    const context = names.size === 0 ? undefined : await this.#settings.ready.catch(() => undefined)
    for (const { kind, value } of context?.store.holders(referenceMark('host', context.host)) ?? [])
      if (kind === 'binding' && names.has(value.interface)) this.#poller.within(limits.eventMs)
  }

  /** Runs a pass and resolves when its repairs are done. Never rejects. */
  pass(): Promise<void> {
    this.#changed = undefined
    return this.#poller.run()
  }

  /** Brings `problems` up to date. This takes the confirmation time if there is a new symptom. Never rejects. */
  async refresh(): Promise<void> {
    this.#sandboxesDueMs = 0
    await this.pass()
    if (!this.#symptoms.hasUnconfirmed) return
    // A timer may fire slightly early.
    await sleep(this.#timers.confirm + 10, undefined, { ref: false })
    await this.pass()
  }

  async #pass(): Promise<void> {
    try {
      const context = await this.#settings.ready
      syncSubnets(context)
      const isCompared = this.#settings.docker !== undefined
      const state: DockerState | undefined = isCompared ? await this.#queryDocker(context) : {}
      const snapshot: Snapshot = {
        store: context.store,
        links: context.links.list(),
        docker: undefined,
        ...state,
        host: context.host,
        driver: this.#settings.driver,
        hasEnd: this.#settings.hasEnd,
      }
      // While Docker is unreachable, only CNI attachments are checked. Other findings must be observed twice
      // again afterwards.
      const findings = state === undefined ? findAttachments(snapshot) : findDifferences(snapshot)
      const persistent = this.#persistent(context, findings)
      const allowed = state === undefined ? persistent : this.#allowed(snapshot, persistent)
      const due = this.#due(context, allowed)
      for (const finding of due.slice(0, limits.repairsPerPass))
        await this.#repair(context, finding)
      await this.#findSymptoms(context, snapshot)
    } catch (error) {
      this.#problem = { code: 'docker-sync-failed', reason: errorMessage(error) }
      log('reconciliation failed: %s', errorMessage(error))
      // Findings from before the failure must be observed twice again.
      this.#seen.clear()
    }
  }

  async #findSymptoms({ recent }: DriverContext, snapshot: Snapshot): Promise<void> {
    const found = [
      ...findContainerProblems(snapshot),
      ...findAttachmentProblems(snapshot),
      ...findFullNetworks(snapshot),
    ]
    const { readSandbox } = this.#settings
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
      ({ id, others = [] }) => ![id, ...others].some((one) => recent.has(one)),
    )
    this.#symptoms.update(settled, this.#now())
  }

  /** Returns Docker's state, or undefined if Docker does not respond or is a different engine. */
  async #queryDocker(context: DriverContext): Promise<DockerState | undefined> {
    try {
      const { docker: view, driver } = this.#settings
      const made = localObjects(context)
      const tasks = new Set(made.endpoints.map(({ network }) => network))
      const ofSwarm = made.swarm.filter(({ id }) => this.#managesSwarm || tasks.has(id))
      // The last listing is included because networks of other drivers may use MidoNet's IPAM driver.
      const all = [...made.local, ...ofSwarm, ...(this.#known ?? [])]
      const expected = [...new Set(all.map(({ id }) => id))]
      const listed = await view?.networks(driver, expected, this.#takeUnchanged())
      this.#listed = listed ?? []
      const inventory = listed && (await this.#inventory?.read(listed, context))
      const docker = inventory?.networks
      const engine = await view?.engine?.()
      this.#problem = undefined
      if (engine !== undefined && !this.#isKnownEngine(made, engine, docker ?? [])) return undefined
      this.#managesSwarm = engine === undefined || engine.swarm === 'all'
      this.#known = docker ?? this.#known
      this.#settings.onListing?.()
      const { containers, stale } = inventory ?? {}
      return { docker, containers, stale, swarm: engine?.swarm }
    } catch (error) {
      this.#problem = { code: 'docker-sync-failed', reason: errorMessage(error) }
      log('cannot reconcile with Docker: %s', errorMessage(error))
      return undefined
    }
  }

  /** Returns the networks that this pass need not inspect again. */
  #takeUnchanged(): readonly DockerNetwork[] {
    const listed = this.#listed
    const changed = this.#changed
    this.#listed = []
    this.#changed = new Set()
    const isSuspicious = this.#seen.size > 0 || this.#symptoms.ids.size > 0
    if (changed !== undefined && !isSuspicious && this.#now() < this.#fullDueMs)
      return listed.filter(({ id }) => !changed.has(id))
    this.#fullDueMs = this.#now() + this.#timers.reconcile
    return []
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
    if (!this.#engine.mayBe(engine.id) && !isRecognized(made, engine, networks)) {
      const cause = {
        code: 'docker-engine-changed',
        networks: local.length + swarm.length,
        endpoints: endpoints.length,
      } as const
      const removal = { gone: all, all, doubtful: true, cause }
      if (!this.#held.allows(sources.docker, removal)) return false
    }
    this.#engine.remember(engine.id)
    return true
  }

  /** Returns the findings that have persisted long enough, and tracks the others. */
  #persistent(context: DriverContext, findings: readonly Finding[]): readonly Finding[] {
    const now = this.#now()
    const seen = new Map<string, Seen>()
    const persistent: Finding[] = []
    for (const finding of findings) {
      if (context.recent.has(finding.id)) continue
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
    const isHeld = (by: keyof typeof shares) => {
      if (by === 'docker' && snapshot.docker === undefined) return false
      const lacked = findings.filter(({ lackedBy }) => lackedBy === by)
      return !this.#held.allows(sources[by], shares[by](snapshot, lacked))
    }
    const held = { docker: isHeld('docker'), store: isHeld('store') }
    return findings.filter(({ lackedBy }) => lackedBy === undefined || !held[lackedBy])
  }

  /** Returns the findings that are due for repair. Objects that may carry traffic get a grace period first. */
  #due(context: DriverContext, findings: readonly Finding[]): readonly Finding[] {
    const now = this.#now()
    const leftMs = ({ inUse, lackedBy, ...finding }: Finding) => {
      if (inUse !== true || (lackedBy && this.#held.isConfirmed(sources[lackedBy]))) return 0
      return this.#timers.pendingDeletion - (now - (this.#seen.get(keyOf(finding))?.since ?? now))
    }
    const waiting = findings.flatMap((finding) => {
      const { kind, id, what } = finding
      const left = leftMs(finding)
      if (left <= 0 || kind === 'freed') return []
      return [{ kind, id, what, leftMs: left }]
    })
    context.pending.replace(waiting)
    this.#pending = context.pending
    const due = findings.filter((finding) => leftMs(finding) <= 0)
    for (const finding of due) {
      const seen = this.#seen.get(keyOf(finding))
      // If this pass does not repair the finding, the next pass must follow soon.
      if (seen !== undefined) seen.isWaiting = false
    }
    return due
  }

  async #repair(context: DriverContext, finding: Finding): Promise<void> {
    try {
      await context.locks.take(finding.id, () => remove(context, finding))
      this.#seen.delete(keyOf(finding))
      const outcome = finding.kind === 'freed' ? 'no longer marked as freed' : 'removed'
      this.report(`${finding.what}; ${outcome}`)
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

async function remove({ store, links }: DriverContext, { kind, id }: Finding): Promise<void> {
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
      const { value } = await store.transact((draft) => removeObject(draft, kind, id))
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
