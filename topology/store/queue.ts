/** The transaction queue. All waiting transactions are committed as one group. */
import assert from 'node:assert/strict'
import { type Clock, realClock } from '../../runtime/clock.ts'
import { StoreError } from '../error.ts'
import type { Draft, Revision, TransactSettings } from './store.ts'
import type { Job } from './transaction.ts'

/** Bounds of the queue. */
export const limits = {
  /** The maximum number of waiting transactions. Further transactions fail with `BUSY`. */
  waiting: 1024,
  /** The maximum number of transactions in one commit. */
  group: 128,
} as const

/** Takes the jobs that have been queued in the meantime, as far as they fit into a group of `size` jobs. */
export type Admit = (size: number) => readonly Job[]

/** The engine that commits the queue's groups. */
export interface Committer {
  /** The store's current revision. */
  readonly revision: Revision
  /** The reason why commits are currently impossible, if any. */
  readonly failure?: StoreError | undefined
  /** Settles each job of a group, and each admitted job. If it throws, the rest are rejected with that error. */
  commit(jobs: readonly Job[], admit: Admit): Promise<void>
}

/** Serializes transactions and batches them into groups. */
export class TransactionQueue {
  readonly #committer: Committer
  readonly #clock: Clock
  readonly #jobs: Job[] = []
  /** The deferred jobs, each with the function that cancels its timer. They are always the last of `#jobs`. */
  readonly #deferred = new Map<Job, () => void>()
  #pump: Promise<void> | undefined
  #isClosed = false

  constructor(committer: Committer, clock: Clock = realClock) {
    this.#clock = clock
    this.#committer = committer
  }

  /** See `Store.transact`. */
  transact<T>(
    work: (draft: Draft) => T,
    { deferMs, waitMs, isCleanup }: TransactSettings = {},
  ): Promise<{ readonly value: T; readonly revision: Revision }> {
    return new Promise((resolve, reject) => {
      let outcome: { readonly value: T } | undefined
      const job: Job = {
        run: (draft) => {
          outcome = { value: work(draft) }
        },
        resolve: () => {
          assert(outcome, 'a transaction is resolved after its work ran')
          resolve({ value: outcome.value, revision: this.#committer.revision })
        },
        reject,
        waitMs,
        isCleanup,
      }
      this.#enqueue(job, deferMs)
    })
  }

  /** Stops accepting transactions, and resolves when the queued ones are done. */
  async close(): Promise<void> {
    this.#isClosed = true
    this.#flush()
    await this.#pump
  }

  #enqueue(job: Job, deferMs: number | undefined): void {
    const rejection = this.#rejection()
    if (rejection !== undefined) {
      job.reject(rejection)
      return
    }
    this.#jobs.push(job)
    // Deferred jobs must not fill the queue.
    if (deferMs === undefined || this.#jobs.length >= limits.group) this.#flush()
    else
      this.#deferred.set(
        job,
        this.#clock.after(deferMs, () => this.#flush()),
      )
  }

  /** Makes all waiting jobs due. */
  #flush(): void {
    for (const stop of this.#deferred.values()) stop()
    this.#deferred.clear()
    this.#pump ??= this.#work()
  }

  /** Removes jobs from the queue, for a group that already has `size` jobs. */
  #take(size: number): Job[] {
    const due = this.#jobs.length - this.#deferred.size
    return this.#jobs.splice(0, Math.min(due, limits.group - size))
  }

  #rejection(): StoreError | undefined {
    if (this.#isClosed) return new StoreError('CLOSED', 'the store is closed')
    if (this.#committer.failure !== undefined) return this.#committer.failure
    if (this.#jobs.length < limits.waiting) return undefined
    return new StoreError(
      'BUSY',
      `${limits.waiting} transactions are already waiting; try again later`,
    )
  }

  async #work(): Promise<void> {
    // Transactions that are queued in the same tick join the first group.
    await Promise.resolve()
    for (let jobs = this.#take(0); jobs.length > 0; jobs = this.#take(0)) {
      const taken = [...jobs]
      const admit: Admit = (size) => {
        const more = this.#take(size)
        taken.push(...more)
        return more
      }
      await this.#committer.commit(jobs, admit).catch((error) => {
        for (const job of taken) job.reject(error)
      })
    }
    this.#pump = undefined
  }
}
