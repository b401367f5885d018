/** The transaction queue. All waiting transactions are committed as one group. */
import assert from 'node:assert/strict'
import { StoreError } from '../error.ts'
import type { Draft, Revision } from './store.ts'
import type { Job } from './transaction.ts'

/** Bounds of the queue. */
export const limits = {
  /** The maximum number of waiting transactions. Further transactions fail with `BUSY`. */
  waiting: 1024,
  /** The maximum number of transactions in one commit. */
  group: 128,
} as const

/** The engine that commits the queue's groups. */
export interface Committer {
  /** The store's current revision. */
  readonly revision: Revision
  /** The reason why commits are currently impossible, if any. */
  readonly failure?: StoreError | undefined
  /** Settles each job of a group. If it throws, the remaining jobs are rejected with that error. */
  commit(jobs: readonly Job[]): Promise<void>
}

/** Serializes transactions and batches them into groups. */
export class TransactionQueue {
  readonly #committer: Committer
  readonly #jobs: Job[] = []
  #pump: Promise<void> | undefined
  #isClosed = false

  constructor(committer: Committer) {
    this.#committer = committer
  }

  /** See `Store.transact`. */
  transact<T>(
    work: (draft: Draft) => T,
  ): Promise<{ readonly value: T; readonly revision: Revision }> {
    return new Promise((resolve, reject) => {
      let outcome: { readonly value: T } | undefined
      this.#enqueue({
        run: (draft) => {
          outcome = { value: work(draft) }
        },
        resolve: () => {
          assert(outcome, 'a transaction is resolved after its work ran')
          resolve({ value: outcome.value, revision: this.#committer.revision })
        },
        reject,
      })
    })
  }

  /** Stops accepting transactions, and resolves when the queued ones are done. */
  async close(): Promise<void> {
    this.#isClosed = true
    await this.#pump
  }

  #enqueue(job: Job): void {
    const rejection = this.#rejection()
    if (rejection !== undefined) {
      job.reject(rejection)
      return
    }
    this.#jobs.push(job)
    this.#pump ??= this.#work()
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
    while (this.#jobs.length > 0) {
      const jobs = this.#jobs.splice(0, limits.group)
      await this.#committer.commit(jobs).catch((error) => {
        for (const job of jobs) job.reject(error)
      })
    }
    this.#pump = undefined
  }
}
