/**
 * Optimistic transactions on etcd. A transaction runs on the local copy, commits if that copy is still
 * current, and is retried otherwise. Queued transactions share a commit but fail independently. Each retry
 * also takes along the transactions that were queued in the meantime, so groups grow when hosts contend.
 */

import debug from 'debug'
import type { Problem } from '../../../problems/index.ts'
import type { Clock } from '../../../runtime/clock.ts'
import { errorMessage } from '../../../values/error.ts'
import { StoreError } from '../../error.ts'
import type { Written } from '../leveldb.ts'
import type { Objects } from '../objects.ts'
import type { Admit } from '../queue.ts'
import type { Change } from '../store.ts'
import { type Group, type Job, type Staged, stageAlone, stageJobs } from '../transaction.ts'
import type { EtcdCalls } from './client.ts'
import { type CommitPlan, describeLargest, isIndependent, never, planCommit } from './commit.ts'
import { Reads } from './conflict.ts'
import { headKey, writerKey } from './history.ts'
import type { Lease } from './lease.ts'
import type { Comparison, Operation } from './message.ts'
import type { Head } from './turn.ts'

const log = debug('midonet:etcd')

const limits = {
  /** How long a transaction waits for its outcome. */
  outcomeMs: 10_000,
  backoffMs: 4,
  backoffMsMax: 200,
  /** The conflicts after which a commit that compares the head claims a turn. */
  conflictsBeforeTurn: 2,
  /** The interval between checks whether a full etcd accepts writes again. */
  spaceMs: 5_000,
} as const

/** The codes of rejections that depend on the current state of other objects. */
const doubtful: ReadonlySet<string> = new Set(['CONFLICT', 'IN_USE', 'PRECONDITION_FAILED'])

/** A commit in progress, which the store expects in the watch. */
export interface Commit {
  readonly id: string
  readonly group: Group
  /** The group's changes. */
  readonly written: readonly Written[]
  isApplied: boolean
}

/** The store's local state, and functions that wait for it to advance. */
export interface LocalState {
  readonly objects: Objects
  readonly etcdRevision: number
  readonly head: Head
  /** The reason why etcd is unreachable. */
  readonly failure: StoreError
  waitOnline(): Promise<boolean>
  until(condition: () => boolean, deadline: number): Promise<void>
  /** Cancels the restoration of ephemeral objects. Returns whether any was pending. */
  cancelRestore(names: readonly string[]): boolean
}

interface Dependencies {
  readonly client: EtcdCalls
  readonly lease: Lease
  readonly host: string
  readonly clock: Clock
  readonly random?: (() => number) | undefined
}

/** Commits groups of transactions to etcd, one group at a time. */
export class EtcdTransactions {
  readonly #dependencies: Dependencies
  readonly #local: LocalState
  readonly #clock: Clock
  #commit: Commit | undefined
  /** The consecutive conflicts of commits that have compared the head. */
  #overtaken = 0
  /** Set while etcd is out of space. `stop` cancels the periodic check. */
  #full: { readonly why: StoreError; readonly stop: () => void } | undefined

  constructor(dependencies: Dependencies, local: LocalState) {
    this.#dependencies = dependencies
    this.#local = local
    this.#clock = dependencies.clock
  }

  get inProgress(): Commit | undefined {
    return this.#commit
  }

  /** The reason why etcd rejects writes although it is reachable. */
  get problem(): Problem | undefined {
    return this.#full?.why.problem
  }

  close(): void {
    this.#full?.stop()
  }

  /** Commits a group. After a conflict, each job is retried until its own deadline. */
  async run(first: readonly Job[], admit: Admit = () => []): Promise<void> {
    const { random = Math.random } = this.#dependencies
    const deadlines = new Map<Job, number>()
    for (let attempt = 0, added = first; ; attempt++) {
      for (const job of added)
        deadlines.set(job, this.#clock.now() + (job.waitMs ?? limits.outcomeMs))
      const last = Math.max(...deadlines.values())
      if (await this.#attempt([...deadlines.keys()], last)) return
      if (!(await this.#claimTurn(last)))
        await this.#clock.sleep(
          random() * Math.min(limits.backoffMs * 1.5 ** attempt, limits.backoffMsMax),
        )
      for (const [job, deadline] of deadlines)
        if (this.#clock.now() > deadline && deadlines.delete(job)) job.reject(busy())
      if (deadlines.size === 0) return
      added = admit(deadlines.size)
    }
  }

  /** Claims a turn if the other hosts keep overtaking this one. Returns whether it has tried to. */
  async #claimTurn(deadline: number): Promise<boolean> {
    if (this.#overtaken < limits.conflictsBeforeTurn) return false
    const revision = await this.#local.head.claim(this.#dependencies.client).catch((error) => {
      // The next attempt meets the same failure, and reports it.
      if (error instanceof StoreError) return 0
      throw error
    })
    await this.#local.until(() => this.#local.etcdRevision >= revision, deadline)
    return revision > 0
  }

  /** Runs the jobs and tries to commit them. Returns false, with no job settled, after a conflict. */
  async #attempt(jobs: readonly Job[], deadline: number): Promise<boolean> {
    for (let isCurrent = false; ; ) {
      if (!(await this.#local.waitOnline())) {
        this.#settleOffline(jobs)
        return true
      }
      const { objects, head } = this.#local
      const reads = new Reads()
      const group = objects.record(reads, () => stageJobs(objects, jobs))
      const turnEndMs = isSerialized(group) ? head.takenUntilMs : undefined
      if (turnEndMs !== undefined && turnEndMs < deadline) {
        await this.#local.until(() => head.takenUntilMs !== turnEndMs, turnEndMs)
        continue
      }
      // A group may both restore and delete an object. The deletion must win, so the group runs again.
      if (this.#local.cancelRestore(group.staged.flatMap(({ missed }) => [...missed]))) continue
      const writes = group.staged.filter(({ changes }) => changes.length > 0).length
      // A job that fails or changes nothing must have read current data. Only a serialized commit proves that.
      if (writes < jobs.length && !isCurrent && !isSerialized(group)) {
        await this.#catchUp(deadline)
        isCurrent = true
        continue
      }
      try {
        if (writes > 0 && !(await this.#try(group, reads, deadline))) return false
        settle(group)
      } catch (error) {
        if (codeOf(error) !== 'TOO_LARGE') throw error
        if (jobs.length === 1) throw tooLarge(group.changes, error)
        await this.#runSplit(jobs)
      }
      return true
    }
  }

  /** Validates a transaction on current data, and has etcd check its size and quota without writing it. */
  async check(run: Job['run']): Promise<void> {
    if (!(await this.#local.waitOnline())) throw this.#local.failure
    await this.#catchUp(this.#clock.now() + limits.outcomeMs)
    const changes = stageAlone(this.#local.objects, run)
    if (changes.length === 0) return
    try {
      await this.#dependencies.client.txn(
        [never],
        this.#plan(changes, new Reads(), true).operations,
      )
    } catch (error) {
      throw codeOf(error) === 'TOO_LARGE' ? tooLarge(changes, error) : error
    }
  }

  /** Splits a group that is too large for one request, and commits each half separately. */
  async #runSplit(jobs: readonly Job[]): Promise<void> {
    const middle = jobs.length >> 1
    for (const half of [jobs.slice(0, middle), jobs.slice(middle)])
      await this.run(half).catch((error) => {
        for (const job of half) job.reject(error)
      })
  }

  /**
   * Settles jobs while etcd is unreachable. Each job runs separately on the local copy and succeeds only if
   * it changes nothing. That copy may be stale, so it justifies neither a rejection nor the claim that an
   * object is already deleted.
   */
  #settleOffline(jobs: readonly Job[]): void {
    for (const job of jobs) {
      const { staged } = stageJobs(this.#local.objects, [job])
      const isDoubtful = staged.some(
        ({ changes, failure, missed }) =>
          changes.length > 0 || missed.size > 0 || doubtful.has(codeOf(failure?.reason)),
      )
      if (isDoubtful) job.reject(this.#local.failure)
      else settle({ staged })
    }
  }

  /** Waits for the watch to deliver the last change of the head key. @throws StoreError */
  async #catchUp(deadline: number): Promise<void> {
    const { entries } = await this.#dependencies.client.range({ key: headKey })
    await this.#seen(entries[0]?.modRevision ?? 0, deadline)
  }

  #plan(changes: readonly Change[], reads: Reads, isSerialized: boolean): CommitPlan {
    return planCommit(changes, {
      reads,
      head: this.#local.head.value,
      writer: writerKey(this.#dependencies.host),
      modifiedBy: this.#local.etcdRevision,
      lease: this.#dependencies.lease.id,
      reader: this.#local.objects,
      isSerialized,
    })
  }

  /** Attempts a commit. Returns false after a conflict. @throws StoreError */
  async #try(group: Group, reads: Reads, deadline: number): Promise<boolean> {
    const plan = this.#plan(group.changes, reads, isSerialized(group))
    const { id, compare, operations, needsLease, written } = plan
    const commit: Commit = { id, group, written, isApplied: false }
    if (needsLease) await this.#dependencies.lease.take()
    this.#commit = commit
    try {
      while (true) {
        const response = await this.#send(compare, operations, deadline)
        if (response !== undefined) {
          await this.#seen(response.succeeded ? response.revision : response.seen, deadline)
          this.#overtaken = commit.isApplied || !plan.comparesHead ? 0 : this.#overtaken + 1
          if (commit.isApplied || !response.succeeded) return commit.isApplied
        }
        if (this.#clock.now() > deadline) throw outcomeUnknown()
        await this.#clock.sleep(limits.backoffMs)
        // The reply was lost. Unless the watch has confirmed the commit, it is sent again, and its
        // comparisons prevent it from being applied twice.
        if (commit.isApplied) return true
      }
    } finally {
      this.#commit = undefined
    }
  }

  /** Sends a transaction. Returns undefined if it must be sent again. */
  async #send(compare: readonly Comparison[], operations: readonly Operation[], deadline: number) {
    try {
      return await this.#dependencies.client.txn(compare, operations)
    } catch (error) {
      if (!(error instanceof StoreError)) throw error
      if (error.code === 'NO_SPACE') this.#noteFull(error)
      if (error.code === 'NOT_FOUND') {
        // etcd rejected the transaction because the lease has expired, so it is safe to send it again.
        this.#dependencies.lease.lost()
        await this.#dependencies.lease.take()
        return undefined
      }
      if (error.code !== 'UNREACHABLE') throw error
      // The commit may have succeeded, so it must not be reported as failed.
      if (this.#clock.now() > deadline) throw outcomeUnknown()
      return undefined
    }
  }

  /** Reports that etcd is full until a periodic dry run succeeds. */
  #noteFull(why: StoreError): void {
    this.#full?.stop()
    log('%s', why.message)
    const stop = this.#clock.every(limits.spaceMs, async () => {
      try {
        await this.#dependencies.client.txn([never], [{ put: headKey, value: '' }])
        stop()
        this.#full = undefined
      } catch (error) {
        log('still no space: %s', error)
      }
    })
    this.#full = { why, stop }
  }

  async #seen(revision: number, deadline: number): Promise<void> {
    await this.#local.until(() => this.#local.etcdRevision >= revision, deadline)
    if (this.#local.etcdRevision < revision) throw outcomeUnknown()
  }
}

/** Each job counts, not only the net changes, because a job's result is reported even if a later job undoes it. */
function isSerialized({ staged }: Group): boolean {
  return staged.some(({ changes }) => !changes.every(isIndependent))
}

/** Settles the jobs that the watch has not already resolved. */
function settle({ staged }: { readonly staged: readonly Staged[] }): void {
  for (const { job, failure } of staged) {
    if (failure === undefined) job.resolve()
    else job.reject(failure.reason)
  }
}

function codeOf(reason: unknown): string {
  return reason instanceof Error && 'code' in reason ? String(reason.code) : ''
}

function tooLarge(changes: readonly Change[], cause: unknown): StoreError {
  const reason = errorMessage(cause)
  const message = `${describeLargest(changes)}; split it up (${reason})`
  return new StoreError('TOO_LARGE', message, { cause })
}

function busy(): StoreError {
  return new StoreError(
    'BUSY',
    'the transaction keeps conflicting with changes from other hosts; try again later',
  )
}

function outcomeUnknown(): StoreError {
  return new StoreError(
    'OUTCOME_UNKNOWN',
    'the connection to etcd was lost during the write; check whether the change was applied before trying again',
  )
}
