/**
 * The multi-host store engine. etcd is authoritative, and each host has a full copy in memory and in a
 * LevelDB replica.
 *
 *   transact ──> draft ──> validate ──> etcd: "if its reads are current" ──> watch ──> objects
 *                  ^                        └─ no: catch up, then retry ─┐              ├──> watchers
 *                  └─────────────────────────────────────────────────────┘              └──> replica
 *
 * Commits that can affect another host's validation are serializable (conflict.ts). Other commits compare only their
 * keys and the keys that they reference (commit.ts).
 */

import debug from 'debug'
import type { Problem } from '../../../problems/index.ts'
import { type Clock, realClock } from '../../../runtime/clock.ts'
import { DeletionGuard } from '../../deletion-guard.ts'
import { StoreError } from '../../error.ts'
import type { Kind, ObjectOf } from '../../model.ts'
import { nameOf, Overlay } from '../draft.ts'
import { Objects } from '../objects.ts'
import { type Committer, TransactionQueue } from '../queue.ts'
import type {
  Change,
  ChangeBatch,
  Draft,
  Entry,
  Reader,
  Revision,
  Store,
  TransactSettings,
} from '../store.ts'
import { type Group, Watchers } from '../transaction.ts'
import type { EtcdCalls } from './client.ts'
import { ObjectDecoder } from './decode.ts'
import { EphemeralRestorer } from './ephemeral.ts'
import { unreachable } from './error.ts'
import { type Basis, type Follower, ReplicationLoop } from './follow.ts'
import { headKey, type Origin } from './history.ts'
import type { Lease } from './lease.ts'
import { checkLoss, endLoss, isRewound } from './loss.ts'
import { type KeyValue, operationsMax, type WatchEvent } from './message.ts'
import { ReplicaFile } from './replica.ts'
import { EtcdTransactions } from './transact.ts'
import { Head } from './turn.ts'

const log = debug('midonet:etcd')

/** How long after a disconnection transactions still wait for etcd to return. */
const graceMs = 2_000

/** The codes of failures that have written nothing and may end soon, and the interval between attempts. */
const transientErrors: ReadonlySet<string> = new Set(['UNREACHABLE', 'BUSY', 'RECOVERING'])
const retryMs = 100

/** The codes of authentication errors, which waiting does not resolve. */
const authErrors: ReadonlySet<string> = new Set(['PERMISSION_DENIED', 'UNAUTHENTICATED'])

/** How long a write-back waits for its copy of etcd's content. */
const openMs = 30_000

/** The kinds that the start of a container writes, without those of its rules. */
const attachmentKinds: ReadonlySet<Kind> = new Set([
  'pool',
  'address',
  'port',
  'binding',
  'endpoint',
  'dockerName',
  'portActive',
])

/** The repair of etcd's content from the replica, after etcd has lost changes. */
export interface WriteBack {
  /** Decides before `snapshot` replaces the replica. `hasChanged` is true if it is certainly of another history. */
  isNeeded(replica: Reader, snapshot: Reader, hasChanged: boolean): boolean
  /** Writes to `store`, which has etcd's content. The replica does not change in the meantime. @throws StoreError */
  run(replica: Reader, store: Store): Promise<void>
}

/** The dependencies and initial state of an etcd store. */
export interface EtcdStoreDependencies {
  readonly client: EtcdCalls
  readonly replica: ReplicaFile
  readonly lease: Lease
  readonly host: string
  readonly objects: Objects
  readonly revision: Revision
  readonly origin: Origin | undefined
  readonly clock?: Clock | undefined
  /** Replaces `Math.random` in the backoff after a conflict, so that a simulation can be repeated. */
  readonly random?: (() => number) | undefined
  /** The guard that pauses mass deletions from etcd. */
  readonly deletionGuard?: DeletionGuard | undefined
  readonly writeBack?: WriteBack | undefined
  /** The client and the lease belong to another store, and stay open. */
  readonly isBorrowed?: boolean
}

/** A store that is replicated from etcd and commits to etcd. */
export class EtcdStore implements Store {
  readonly changesMax = operationsMax
  readonly #dependencies: EtcdStoreDependencies
  readonly #clock: Clock
  readonly #objects: Objects
  readonly #watchers = new Watchers()
  readonly #queue: TransactionQueue
  readonly #waits = new Set<() => void>()
  readonly #replication: ReplicationLoop
  readonly #restorer: EphemeralRestorer
  readonly #transactions: EtcdTransactions
  readonly #guard: DeletionGuard
  readonly #decoder: ObjectDecoder
  readonly #head: Head
  #origin: Origin | undefined
  #revision: Revision
  #online = false
  #offlineSince: number
  #why: StoreError = unreachable('not connected yet')
  /** The time at which the last page of a snapshot arrived. */
  #progressMs = Number.NEGATIVE_INFINITY
  #closed: Promise<void> | undefined
  /** The store through which a write-back is running. */
  #restored: EtcdStore | undefined

  constructor(dependencies: EtcdStoreDependencies) {
    this.#dependencies = dependencies
    this.#clock = dependencies.clock ?? realClock
    this.#offlineSince = this.#clock.now()
    this.#head = new Head(this.#clock)
    this.#objects = dependencies.objects
    this.#decoder = new ObjectDecoder(this.#objects)
    this.#revision = dependencies.revision
    this.#origin = dependencies.origin
    this.#guard = dependencies.deletionGuard ?? new DeletionGuard(() => this.#clock.now())
    this.#transactions = new EtcdTransactions(
      { ...dependencies, clock: this.#clock },
      this.#localState(),
    )
    const store = this
    const committer: Committer = {
      get revision() {
        return store.#revision
      },
      commit: (jobs, admit) => this.#transactions.run(jobs, admit),
    }
    this.#queue = new TransactionQueue(committer, this.#clock)
    this.#restorer = new EphemeralRestorer(this, { ...dependencies, clock: this.#clock })
    this.#replication = new ReplicationLoop(dependencies.client, this.#follower(), this.#clock)
  }

  get revision(): Revision {
    return this.#revision
  }

  /** The current problem with etcd or the replica, if any. */
  get problem(): Problem | undefined {
    if (!this.#online) return this.#why.problem
    return this.#transactions.problem ?? this.#dependencies.replica.problem
  }

  get warnings(): readonly Problem[] {
    const { client, lease } = this.#dependencies
    const own = [lease.problem, this.#decoder.problem].filter((problem) => problem !== undefined)
    return [...(client.warnings ?? []), ...own]
  }

  /** The etcd revision that the objects reflect. */
  get etcdRevision(): number {
    return this.#origin?.revision ?? 0
  }

  get<K extends Kind>(kind: K, id: string | undefined): ObjectOf<K> | undefined {
    return this.#objects.get(kind, id)
  }

  list<K extends Kind>(kind: K): readonly ObjectOf<K>[] {
    return this.#objects.list(kind)
  }

  holders(mark: string): Iterable<Entry> {
    return this.#objects.holders(mark)
  }

  transact<T>(
    work: (draft: Draft) => T,
    options?: TransactSettings,
  ): Promise<{ readonly value: T; readonly revision: Revision }> {
    const waitMs = options?.waitMs
    if (waitMs === undefined) return this.#queue.transact(work, options)
    return this.#persist(waitMs, (left) => this.#queue.transact(work, { ...options, waitMs: left }))
  }

  check(work: (draft: Draft) => void, options?: Pick<TransactSettings, 'waitMs'>): Promise<void> {
    const check = () => this.#transactions.check(work)
    return options?.waitMs === undefined ? check() : this.#persist(options.waitMs, check)
  }

  watch(listener: (batch: ChangeBatch) => void): () => void {
    return this.#watchers.add(listener)
  }

  close(): Promise<void> {
    this.#closed ??= (async () => {
      this.#restorer.close()
      await this.#queue.close()
      this.#transactions.close()
      this.#watchers.clear()
      const followed = this.#replication.close()
      const stopped = this.#restored?.close()
      this.#wake()
      if (this.#dependencies.isBorrowed !== true) {
        this.#dependencies.lease.close()
        // Closing the client cancels the calls that the replication loop is waiting for.
        this.#dependencies.client.close()
      }
      await stopped
      await followed
      await this.#dependencies.replica.close()
    })()
    return this.#closed
  }

  /**
   * Waits until the store is online, authentication fails, or `ms` have passed. Returns whether it is online. A store
   * without a replica has nothing else to offer, so for that one the time counts from the last page that it has read.
   */
  async reached(ms: number): Promise<boolean> {
    const isOver = () =>
      this.#online || authErrors.has(this.#why.code) || this.#closed !== undefined
    for (let sinceMs = this.#clock.now(); ; sinceMs = this.#progressMs) {
      await this.#until(isOver, sinceMs + ms)
      if (isOver() || this.#progressMs <= sinceMs) return this.#online
    }
  }

  /** The reason why the store was last offline. */
  get failure(): StoreError {
    return this.#why
  }

  /** Repeats a transaction outside the queue, where it delays no other. It does not wait for a long outage. */
  async #persist<T>(waitMs: number, attempt: (leftMs: number) => Promise<T>): Promise<T> {
    const began = this.#clock.now()
    for (;;) {
      try {
        return await attempt(Math.max(began + waitMs - this.#clock.now(), graceMs))
      } catch (error) {
        if (!(error instanceof StoreError) || !transientErrors.has(error.code)) throw error
        const isDown = !this.#online && error.code !== 'RECOVERING'
        const since = isDown ? Math.min(began, this.#offlineSince) : began
        if (this.#clock.now() >= since + waitMs) throw error
      }
      await this.#clock.sleep(retryMs)
    }
  }

  #localState() {
    const store = this
    return {
      objects: this.#objects,
      head: this.#head,
      get etcdRevision() {
        return store.etcdRevision
      },
      get failure() {
        return store.failure
      },
      waitOnline: () => this.#waitOnline(),
      until: (condition: () => boolean, deadline: number) => this.#until(condition, deadline),
      cancelRestore: (names: readonly string[]) => this.#restorer.cancel(names),
    }
  }

  #follower(): Follower {
    const store = this
    return {
      get origin() {
        return store.#origin
      },
      progress: () => {
        if (this.#origin === undefined) this.#progressMs = this.#clock.now()
      },
      replace: (entries, origin, basis) => this.#replace(entries, origin, basis),
      writeBack: () => this.#writeBack(),
      apply: (events, origin) => this.#apply(events, origin),
      online: (isOnline, why) => this.#setOnline(isOnline, why),
    }
  }

  #setOnline(isOnline: boolean, why: StoreError | undefined): void {
    if (this.#online && !isOnline) this.#offlineSince = this.#clock.now()
    if (this.#online !== isOnline) log(isOnline ? 'watching etcd' : 'etcd is unreachable')
    this.#online = isOnline
    if (isOnline) endLoss(this.#guard)
    if (why !== undefined) this.#why = why
    this.#wake()
  }

  /** @throws StoreError code `HELD` or `RECOVERING` if a snapshot must not replace the objects yet */
  #checkSnapshot(entries: readonly KeyValue[], changes: readonly Change[], basis: Basis): void {
    if (basis === 'writtenBack' || this.#objects.count === 0) return
    const { host, writeBack } = this.#dependencies
    // A removed host must stop at once, although its objects may be most of the topology.
    if (changes.some(({ kind, id, value }) => kind === 'removedHost' && id === host && value))
      return
    const hasHead = entries.some(({ key }) => key === headKey)
    checkLoss(this.#guard, this.#objects, changes, hasHead)
    if (writeBack === undefined) return
    const snapshot = new Overlay(this.#objects)
    snapshot.absorb(changes)
    const hasChanged = basis === 'otherHistory' || isRewound(entries, changes, this.etcdRevision)
    if (writeBack.isNeeded(this.#objects, snapshot, hasChanged))
      throw new StoreError('RECOVERING', { code: 'store-writing-back' })
  }

  /** Runs the write-back on a second store, so that the readers of this one keep seeing the replica. */
  async #writeBack(): Promise<void> {
    if (this.#closed !== undefined) return
    const { client, lease, host, clock, writeBack } = this.#dependencies
    const restored = new EtcdStore({
      client,
      lease,
      host,
      clock,
      isBorrowed: true,
      replica: new ReplicaFile(),
      objects: new Objects(),
      revision: 0,
      origin: undefined,
    })
    this.#restored = restored
    try {
      if (!(await restored.reached(openMs))) throw restored.failure
      await writeBack?.run(this.#objects, restored)
    } finally {
      await restored.close()
      this.#restored = undefined
    }
  }

  /** See `Follower.replace`. */
  #replace(entries: readonly KeyValue[], origin: Origin, basis: Basis): void {
    const isFirst = this.#origin === undefined
    const changes = this.#decoder.differences(entries)
    this.#checkSnapshot(entries, changes, basis)
    log('read revision %d: %d keys, %d changes', origin.revision, entries.length, changes.length)
    this.#origin = origin
    this.#head.set(entries.find(({ key }) => key === headKey)?.value)
    const commit = this.#transactions.inProgress
    if (commit !== undefined && entries.some(({ value }) => value === commit.id))
      commit.isApplied = true
    this.#publish(changes)
    if (isFirst) this.#progressMs = this.#clock.now()
    this.#dependencies.replica.write(this.#revision, changes, this.#origin)
    this.#wake()
    this.#restorer.handleChanges(changes)
    if (commit?.isApplied) this.#restorer.cancel(deletedBy(commit.group))
  }

  #apply(events: readonly WatchEvent[], origin: Origin): void {
    this.#origin = origin
    for (const { key, value } of events) if (key === headKey) this.#head.set(value)
    const commit = this.#transactions.inProgress
    let changes: readonly Change[]
    if (commit !== undefined && events.some(({ value }) => value === commit.id)) {
      commit.isApplied = true
      const forgotten = this.#decoder.forget(events)
      changes = [...commit.written, ...forgotten]
      // The deleted objects may have expired with the lease, and must not be restored.
      this.#restorer.cancel(deletedBy(commit.group))
      for (const transaction of commit.group.staged) {
        this.#publish(transaction.changes)
        if (transaction.failure === undefined) transaction.job.resolve()
      }
      this.#publish(forgotten)
    } else {
      changes = this.#decoder.decode(events)
      this.#publish(changes)
      this.#restorer.handleChanges(changes)
    }
    const isForeign =
      commit?.isApplied !== true && changes.every(({ kind }) => attachmentKinds.has(kind))
    this.#dependencies.replica.write(this.#revision, changes, this.#origin, isForeign)
    this.#wake()
  }

  #publish(changes: readonly Change[]): void {
    if (changes.length === 0) return
    this.#revision += 1
    this.#objects.apply(changes)
    const isExpiryAfterStall =
      this.#dependencies.lease.hasStalled &&
      changes.some(({ kind, value }) => kind === 'hostAlive' && value === undefined)
    const batch = { revision: this.#revision, changes }
    this.#watchers.notify(
      Object.freeze(isExpiryAfterStall ? { ...batch, isExpiryAfterStall } : batch),
    )
  }

  async #waitOnline(): Promise<boolean> {
    if (this.#online) return true
    await this.#until(() => this.#online, this.#offlineSince + graceMs)
    return this.#online
  }

  async #until(condition: () => boolean, deadline: number): Promise<void> {
    while (!condition()) {
      const left = deadline - this.#clock.now()
      if (left <= 0) return
      await new Promise<void>((resolve) => {
        const done = () => {
          stop()
          this.#waits.delete(done)
          resolve()
        }
        const stop = this.#clock.after(left, done)
        this.#waits.add(done)
      })
    }
  }

  #wake(): void {
    for (const done of [...this.#waits]) done()
  }
}

function deletedBy({ changes }: Group): readonly string[] {
  return changes.filter(({ value }) => value === undefined).map(nameOf)
}
