/**
 * The core of the local store engines: all objects in memory, and serialized transactions.
 *
 *   transact ──> queue ──> run on a draft ──> validate ──> journal ──> objects ──> watchers
 *                          └────── all waiting jobs in one write ─────┘
 *
 * A transaction sees the earlier transactions of its group before they are durable. Readers and watchers see
 * only durable transactions. The exception is an unwritable journal: cleanups and changes of ephemeral objects are
 * then applied in memory, and the rewrite of the journal stores them before any other change is accepted.
 */

import type { Problem } from '../../problems/index.ts'
import { errorMessage } from '../../values/error.ts'
import { StoreError } from '../error.ts'
import type { Kind, ObjectOf } from '../model.ts'
import { isEphemeral } from '../schema/host.ts'
import type { Objects } from './objects.ts'
import { TransactionQueue } from './queue.ts'
import type {
  Change,
  ChangeBatch,
  Draft,
  Entry,
  Revision,
  Store,
  TransactSettings,
} from './store.ts'
import { type Job, type Staged, stageAlone, stageJobs, Watchers } from './transaction.ts'

/** The interval between attempts to rewrite the journal after a failure. */
const rewriteMs = 1_000

/** The durable storage of an engine. */
export interface Journal {
  /** Writes changes atomically. They are durable when the promise resolves. */
  write(revision: Revision, changes: readonly Change[]): Promise<void>
  /** Rewrites the journal from the snapshot that `now` returns, after a failed write. */
  rewrite(now: () => Snapshot): Promise<void>
  close(): Promise<void>
}

/** The objects of a store at a revision. */
export interface Snapshot {
  readonly revision: Revision
  readonly objects: Objects
}

/** A store whose objects are all in memory and whose commits go through a journal. */
export class ReplicaStore implements Store {
  readonly #journal: Journal
  readonly #objects: Objects
  readonly #watchers = new Watchers()
  readonly #queue: TransactionQueue
  #revision: Revision
  #closed: Promise<void> | undefined
  /** The write error that blocks commits until the journal is rewritten. */
  #failure: StoreError | undefined
  #timer: NodeJS.Timeout | undefined
  #rewriting: Promise<void> | undefined

  /** `failure` is the reason why the journal needs a rewrite from the start. */
  constructor(journal: Journal, { revision, objects }: Snapshot, failure?: unknown) {
    this.#journal = journal
    this.#revision = revision
    this.#objects = objects
    const store = this
    this.#queue = new TransactionQueue({
      get revision() {
        return store.#revision
      },
      commit: (jobs) => this.#commitGroup(jobs),
    })
    if (failure !== undefined) this.#fail(failure)
  }

  get revision(): Revision {
    return this.#revision
  }

  get problem(): Problem | undefined {
    return this.#failure?.problem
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
    return this.#queue.transact(work, options)
  }

  async check(work: (draft: Draft) => void): Promise<void> {
    if (this.#failure !== undefined) throw this.#failure
    stageAlone(this.#objects, work)
  }

  watch(listener: (batch: ChangeBatch) => void): () => void {
    return this.#watchers.add(listener)
  }

  close(): Promise<void> {
    this.#closed ??= (async () => {
      await this.#queue.close()
      clearTimeout(this.#timer)
      await this.#rewriting
      if (this.#failure !== undefined) await this.#rewrite()
      this.#watchers.clear()
      await this.#journal.close()
    })()
    return this.#closed
  }

  async #commitGroup(jobs: readonly Job[]): Promise<void> {
    // A rewrite that has already read the objects would miss a change in memory.
    if (this.#failure !== undefined) await this.#rewriting
    for (const job of this.#failure === undefined ? await this.#write(jobs) : jobs)
      this.#commitInMemory(job)
  }

  /** Commits a group durably. Returns the jobs that are still open, because the write has failed. */
  async #write(jobs: readonly Job[]): Promise<readonly Job[]> {
    const { staged: ran, changes } = stageJobs(this.#objects, jobs)
    for (const { job, failure } of ran) if (failure !== undefined) job.reject(failure.reason)
    const staged = ran.filter(({ failure }) => failure === undefined)
    try {
      const commits = staged.filter((transaction) => transaction.changes.length > 0).length
      if (commits > 0) await this.#journal.write(this.#revision + commits, changes)
    } catch (cause) {
      this.#fail(cause)
      return staged.map(({ job }) => job)
    }
    for (const transaction of staged) this.#publish(transaction)
    return []
  }

  /** Runs a job alone, because it must not see the changes of one that is rejected. */
  #commitInMemory(job: Job): void {
    try {
      const changes = stageAlone(this.#objects, job.run)
      if (job.isCleanup || changes.every(({ kind }) => isEphemeral(kind)))
        this.#publish({ job, changes })
      else job.reject(this.#failure)
    } catch (error) {
      job.reject(error)
    }
  }

  /** After a failure the disk's content is unknown, so nothing is written until it is rewritten. */
  #fail(cause: unknown): void {
    const problem = { code: 'store-write-failed', reason: errorMessage(cause) } as const
    this.#failure = new StoreError('WRITE_FAILED', problem, { cause })
    if (this.#closed !== undefined) return
    this.#timer = setTimeout(() => {
      this.#rewriting = this.#rewrite()
    }, rewriteMs)
    this.#timer.unref()
  }

  async #rewrite(): Promise<void> {
    try {
      await this.#journal.rewrite(() => ({ revision: this.#revision, objects: this.#objects }))
      this.#failure = undefined
    } catch (cause) {
      this.#fail(cause)
    }
  }

  #publish({ job, changes }: Pick<Staged, 'job' | 'changes'>): void {
    if (changes.length > 0) {
      this.#revision += 1
      this.#objects.apply(changes)
      this.#watchers.notify(Object.freeze({ revision: this.#revision, changes }))
    }
    job.resolve()
  }
}
