/**
 * The reconciler, which compares Docker, the store and the kernel's links at startup, after Docker events,
 * and every 30 seconds. It repairs a difference that two passes some seconds apart have found, unless a
 * driver call has just touched the object. Docker's objects are not checked while Docker is unreachable.
 */

import createDebug from 'debug'
import { errorMessage } from '../../text/error.ts'
import type { Problem } from '../../text/problem/index.ts'
import { type Repair, recordRepair } from '../../text/repair.ts'
import { HeldRemovals } from '../../topology/deletion-guard.ts'
import type { Draft } from '../../topology/store/store.ts'
import { removeAttachment, removeNetwork } from '../cni/network.ts'
import type { DriverContext } from '../context.ts'
import type { DockerNetwork, DockerView } from '../engine/docker.ts'
import type { DockerEngine } from '../engine/docker-swarm.ts'
import { isRecognized, KnownEngine, madeHere } from '../engine/known-engine.ts'
import { freeNetwork, regainNetwork } from '../model/network.ts'
import type { Aside } from '../pending-deletion.ts'
import { Poller } from '../poller.ts'
import { findAttachments } from './cni.ts'
import { shareOfDocker, shareOfLinks } from './deletion-ratio.ts'
import { findDifferences } from './diff.ts'
import type { Finding, HasEnd, Snapshot } from './finding.ts'
import { withContainers } from './inventory.ts'

const log = createDebug('midonet:driver')

export const limits = {
  passMs: 30_000,
  /** From an event to the pass; events come in swarms. */
  eventMs: 2_000,
  /** A disagreement must last this long, seen at its beginning and its end. */
  confirmMs: 3_000,
  /** The grace period for an orphaned object that may still carry traffic. */
  gracePeriodMs: 180_000,
  /** Repairs in one pass; the rest waits for the next. */
  repairsPerPass: 1_000,
  /** Repairs remembered. */
  repairsKept: 200,
} as const

/** What Docker says; nothing of it where there is none. */
type DockerState = { -readonly [K in 'docker' | 'swarm']?: Snapshot[K] }

/** A disagreement since it was first seen. */
interface Seen {
  readonly since: number
  /** The finding has been reported. */
  isReported: boolean
  /** The finding has persisted, and awaits only the end of its grace period or a confirmation. */
  isWaiting: boolean
}

/** What people call those who lack something, in `midonet repair --confirm`. */
const sources = { docker: 'docker', store: 'links' } as const

/** Periods in milliseconds that replace `passMs`, `confirmMs` and `gracePeriodMs` of `limits`. */
export interface ReconcilerTimers {
  readonly reconcile?: number
  readonly confirm?: number
  readonly pendingDeletion?: number
}

export interface ReconcilerSettings {
  readonly ready: Promise<DriverContext>
  readonly docker: DockerView | undefined
  /** Our name among Docker's drivers. */
  readonly driver: string
  /** Whether the container of an attachment still has its end of a link. */
  readonly hasEnd?: HasEnd | undefined
  /** The agent's own, which people confirm; tests may do without. */
  readonly held?: HeldRemovals | undefined
  /** Which engine made what is here. */
  readonly engine?: KnownEngine | undefined
  /** Milliseconds of any steady clock. */
  readonly now?: () => number
  readonly timers?: ReconcilerTimers | undefined
}

export class Reconciler {
  readonly #settings: ReconcilerSettings
  readonly #now: () => number
  readonly #repairs: Repair[] = []
  /** What is wrong, by kind and id, and since when it has been seen. */
  #seen = new Map<string, Seen>()
  #problem: Problem | undefined
  #known: readonly DockerNetwork[] | undefined
  #managesSwarm = true
  #pending: Aside | undefined
  readonly #engine: KnownEngine
  readonly #held: HeldRemovals
  #stopWatch: (() => void) | undefined
  readonly #poller: Poller
  readonly #timers: Required<ReconcilerTimers>
  #completed = 0

  constructor(settings: ReconcilerSettings) {
    this.#settings = settings
    this.#now = settings.now ?? (() => performance.now())
    this.#engine = settings.engine ?? new KnownEngine()
    this.#held = settings.held ?? new HeldRemovals(this.#now)
    this.#timers = {
      reconcile: limits.passMs,
      confirm: limits.confirmMs,
      pendingDeletion: limits.gracePeriodMs,
      ...settings.timers,
    }
    this.#poller = new Poller(async () => {
      await this.#pass()
      this.#completed++
      const isNew = [...this.#seen.values()].some(({ isWaiting }) => !isWaiting)
      return isNew ? this.#timers.confirm : this.#timers.reconcile
    }, this.#now)
  }

  /** The number of completed passes, including those in which Docker did not respond. */
  get passes(): number {
    return this.#completed
  }

  /** Oldest first; bounded. */
  get repairs(): readonly Repair[] {
    return this.#repairs
  }

  /** Why nothing is compared at present, if so. */
  get problem(): Problem | undefined {
    return this.#problem
  }

  /** What is put aside and will be removed, in sentences. */
  get pendingProblems(): readonly Problem[] {
    return this.#pending?.problems ?? []
  }

  /** What Docker said last; undefined until it has said something. */
  get known(): readonly DockerNetwork[] | undefined {
    return this.#known
  }

  /** Adds to the repairs. */
  report(what: string): void {
    log('repair: %s', what)
    recordRepair(this.#repairs, limits.repairsKept, what)
  }

  start(): void {
    if (this.#poller.isStarted) return
    this.#stopWatch = this.#settings.docker?.watch(() => this.#poller.within(limits.eventMs))
    this.#poller.start()
  }

  stop(): void {
    this.#poller.stop()
    this.#stopWatch?.()
  }

  /** Compares again in a moment. */
  soon(): void {
    this.#poller.within(0)
  }

  /** Compares once; resolves when the repairs are done. Never rejects. */
  pass(): Promise<void> {
    return this.#poller.run()
  }

  async #pass(): Promise<void> {
    try {
      const context = await this.#settings.ready
      const isCompared = this.#settings.docker !== undefined
      const asked: DockerState | undefined = isCompared ? await this.#queryDocker(context) : {}
      const picture: Snapshot = {
        store: context.store,
        links: context.links.list(),
        docker: asked?.docker,
        swarm: asked?.swarm,
        host: context.host,
        driver: this.#settings.driver,
        hasEnd: this.#settings.hasEnd,
      }
      // While Docker cannot be asked nothing is judged but what is none of its business. What was
      // wrong before the gap must be seen twice again.
      const findings = asked === undefined ? findAttachments(picture) : findDifferences(picture)
      const lasting = this.#persistent(context, findings)
      const allowed = asked === undefined ? lasting : this.#allowed(picture, lasting)
      const due = this.#due(context, allowed)
      for (const finding of due.slice(0, limits.repairsPerPass))
        await this.#repair(context, finding)
    } catch (error) {
      this.#problem = { code: 'docker-sync-failed', reason: errorMessage(error) }
      log('reconciliation failed: %s', errorMessage(error))
      // What was wrong before the gap must be seen twice again.
      this.#seen.clear()
    }
  }

  /** Undefined when Docker does not answer, or another engine does. */
  async #queryDocker(context: DriverContext): Promise<DockerState | undefined> {
    try {
      const { docker: view, driver } = this.#settings
      const made = madeHere(context)
      const tasks = new Set(made.endpoints.map(({ network }) => network))
      const ofSwarm = made.swarm.filter(({ id }) => this.#managesSwarm || tasks.has(id))
      // Other drivers' networks, too, may have their addresses from us.
      const all = [...made.local, ...ofSwarm, ...(this.#known ?? [])]
      const expected = [...new Set(all.map(({ id }) => id))]
      const listed = await view?.networks(driver, expected)
      const docker = view && listed && (await withContainers(view, listed, context))
      const engine = await view?.engine?.()
      this.#problem = undefined
      if (engine !== undefined && !this.#isKnownEngine(made, engine, docker ?? [])) return undefined
      this.#managesSwarm = engine === undefined || engine.swarm === 'all'
      this.#known = docker ?? this.#known
      return { docker, swarm: engine?.swarm }
    } catch (error) {
      this.#problem = { code: 'docker-sync-failed', reason: errorMessage(error) }
      log('cannot reconcile with Docker: %s', errorMessage(error))
      return undefined
    }
  }

  /** Returns whether the engine created this host's networks, or an operator has confirmed it as a replacement. */
  #isKnownEngine(
    made: ReturnType<typeof madeHere>,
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

  /** Those that have lasted; remembers the others. */
  #persistent(context: DriverContext, findings: readonly Finding[]): readonly Finding[] {
    const now = this.#now()
    const seen = new Map<string, Seen>()
    const lasting: Finding[] = []
    for (const finding of findings) {
      if (context.recent.has(finding.id)) continue
      const key = keyOf(finding)
      const entry = this.#seen.get(key) ?? { since: now, isReported: false, isWaiting: false }
      seen.set(key, entry)
      entry.isWaiting = entry.isReported || now - entry.since >= this.#timers.confirm
      if (entry.isReported || !entry.isWaiting) continue
      entry.isReported = finding.kind === 'report'
      lasting.push(finding)
    }
    this.#seen = seen
    return lasting
  }

  /** Without those of a list that lacks so much that it is the likelier mistake. */
  #allowed(picture: Snapshot, findings: readonly Finding[]): readonly Finding[] {
    const shares = { docker: shareOfDocker, store: shareOfLinks } as const
    const isHeld = (by: keyof typeof shares) => {
      if (by === 'docker' && picture.docker === undefined) return false
      const lacked = findings.filter(({ lackedBy }) => lackedBy === by)
      return !this.#held.allows(sources[by], shares[by](picture, lacked))
    }
    const held = { docker: isHeld('docker'), store: isHeld('store') }
    return findings.filter(
      ({ kind, lackedBy }) => kind === 'report' || lackedBy === undefined || !held[lackedBy],
    )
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
      if (left <= 0 || kind === 'report' || kind === 'freed') return []
      return [{ kind, id, what, leftMs: left }]
    })
    context.aside.replace(waiting)
    this.#pending = context.aside
    const due = findings.filter((finding) => leftMs(finding) <= 0)
    for (const finding of due) {
      const seen = this.#seen.get(keyOf(finding))
      // What is not done in this pass is not to wait for long.
      if (seen?.isReported === false) seen.isWaiting = false
    }
    return due
  }

  async #repair(context: DriverContext, finding: Finding): Promise<void> {
    try {
      await context.turns.take(finding.id, () => remove(context, finding))
      // A finding is reported once for as long as it lasts.
      if (finding.kind !== 'report') this.#seen.delete(keyOf(finding))
      this.report(`${finding.what}${outcomes[finding.kind] ?? '; removed'}`)
    } catch (error) {
      log('%s: %s', finding.what, error)
    }
  }
}

/** Where something else is done than removing. */
const outcomes: Partial<Record<Finding['kind'], string>> = {
  report: '',
  freed: '; no longer marked as freed',
}

function keyOf({ kind, id }: Pick<Finding, 'kind' | 'id'>): string {
  return `${kind} ${id}`
}

async function remove({ store, links }: DriverContext, { kind, id }: Finding): Promise<void> {
  switch (kind) {
    case 'report':
      return
    case 'link':
      links.remove(id)
      return
    case 'freed':
      await store.transact((draft) => regainNetwork(draft, id))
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

/** Returns the links that are left without a use. */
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
