/**
 * Optimistic transactions on etcd. A transaction runs on the local copy, commits if that copy is still
 * current, and is retried otherwise. Queued transactions share a commit but fail independently.
 */

import { randomUUID } from 'node:crypto'
import debug from 'debug'
import { errorMessage } from '../../../text/error.ts'
import type { Problem } from '../../../text/problem/index.ts'
import { StoreError } from '../../error.ts'
import type { Written } from '../leveldb.ts'
import type { Objects } from '../objects.ts'
import { type Group, type Job, type Staged, stageJobs } from '../transaction.ts'
import type { EtcdCalls } from './client.ts'
import type { Clock } from './clock.ts'
import { describeLargest, never, planCommit } from './commit.ts'
import { headKey, writerKey } from './history.ts'
import type { Lease } from './lease.ts'
import type { Comparison, Operation } from './message.ts'

const log = debug('midonet:etcd')

const limits = {
  /** How long a transaction waits for its outcome. */
  outcomeMs: 10_000,
  attempts: 200,
  backoffMs: 4,
  backoffMsMax: 200,
  /** Between looks whether etcd without space takes changes again. */
  spaceMs: 5_000,
} as const

/** Codes of refusals for what other objects are now. */
const doubtful: ReadonlySet<string> = new Set(['CONFLICT', 'IN_USE', 'PRECONDITION_FAILED'])

/** A commit in progress, which the store expects in the watch. */
export interface Commit {
  readonly id: string
  readonly group: Group
  /** The group's changes. */
  readonly written: readonly Written[]
  landed: boolean
}

/** What the store knows, and how to wait for more. */
export interface Ground {
  readonly objects: Objects
  readonly etcdRevision: number
  /** Why etcd cannot be reached. */
  readonly failure: StoreError
  waitOnline(): Promise<boolean>
  until(holds: () => boolean, deadline: number): Promise<void>
  /** Facts that the host withdraws; whether one of them was to be written again. */
  forget(names: readonly string[]): boolean
}

interface Parts {
  readonly client: EtcdCalls
  readonly lease: Lease
  readonly host: string
  readonly clock: Clock
}

export class EtcdTransactions {
  readonly #parts: Parts
  readonly #ground: Ground
  readonly #clock: Clock
  #commit: Commit | undefined
  /** Why etcd takes no changes, and how to stop looking whether it does again. */
  #full: { readonly why: StoreError; readonly stop: () => void } | undefined

  constructor(parts: Parts, ground: Ground) {
    this.#parts = parts
    this.#ground = ground
    this.#clock = parts.clock
  }

  get underWay(): Commit | undefined {
    return this.#commit
  }

  /** Why etcd is followed, but takes no changes. */
  get problem(): Problem | undefined {
    return this.#full?.why.problem
  }

  close(): void {
    this.#full?.stop()
  }

  /** Runs the group until nothing came between, which is bounded. */
  async run(jobs: readonly Job[]): Promise<void> {
    const deadline = this.#clock.now() + limits.outcomeMs
    let isCurrent = false
    for (let attempt = 0; attempt < limits.attempts; attempt++) {
      const isOnline = await this.#ground.waitOnline()
      if (!isOnline) return this.#refuse(jobs)
      const group = stageJobs(this.#ground.objects, jobs)
      // What is withdrawn while it is to be written again stays away: the group may do both.
      if (this.#ground.forget(group.staged.flatMap(({ missed }) => [...missed]))) continue
      const writes = group.staged.filter(({ changes }) => changes.length > 0).length
      // What failed or found nothing to do must not have looked at what is old.
      if (writes < jobs.length && !isCurrent) {
        isCurrent = await this.#catchUp(deadline)
        continue
      }
      try {
        if (writes === 0 || (await this.#try(group, deadline))) return settle(group)
      } catch (error) {
        if (codeOf(error) !== 'TOO_LARGE') throw error
        if (jobs.length > 1) return this.#runApart(jobs)
        throw tooLarge(group, error)
      }
      isCurrent = false
      await this.#clock.sleep(
        Math.random() * Math.min(limits.backoffMs * 1.5 ** attempt, limits.backoffMsMax),
      )
      if (this.#clock.now() > deadline) break
    }
    throw new StoreError(
      'BUSY',
      'the transaction keeps conflicting with changes from other hosts; try again later',
    )
  }

  /** Each half for itself: together they are more than etcd takes at once. */
  async #runApart(jobs: readonly Job[]): Promise<void> {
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
  #refuse(jobs: readonly Job[]): void {
    for (const job of jobs) {
      const { staged } = stageJobs(this.#ground.objects, [job])
      const isDoubtful = staged.some(
        ({ changes, failure, missed }) =>
          changes.length > 0 || missed.size > 0 || doubtful.has(codeOf(failure?.reason)),
      )
      if (isDoubtful) job.reject(this.#ground.failure)
      else settle({ staged })
    }
  }

  /** Waits until all that etcd has now is seen. True when there was nothing to wait for or it came. */
  async #catchUp(deadline: number): Promise<boolean> {
    const before = this.#ground.etcdRevision
    const { entries } = await this.#parts.client.range({ key: headKey })
    const last = entries[0]?.modRevision ?? 0
    await this.#seen(last, deadline)
    return before === this.#ground.etcdRevision || this.#ground.etcdRevision >= last
  }

  /** Commits; false when another transaction came between. @throws StoreError */
  async #try(group: Group, deadline: number): Promise<boolean> {
    const id = randomUUID()
    const { compare, operations, needsLease, written } = planCommit(id, group.changes, {
      writer: writerKey(this.#parts.host),
      modifiedBy: this.#ground.etcdRevision,
      lease: this.#parts.lease.id,
    })
    const commit: Commit = { id, group, written, landed: false }
    if (needsLease) await this.#parts.lease.take()
    this.#commit = commit
    try {
      while (true) {
        const answer = await this.#send(compare, operations, deadline)
        if (answer !== undefined) {
          await this.#seen(answer.succeeded ? answer.revision : answer.seen, deadline)
          if (commit.landed || !answer.succeeded) return commit.landed
        }
        if (this.#clock.now() > deadline) throw outcomeUnknown()
        await this.#clock.sleep(limits.backoffMs)
        // The reply was lost. Unless the watch has confirmed the commit, it is sent again, and its
        // comparisons prevent it from being applied twice.
        if (commit.landed) return true
      }
    } finally {
      this.#commit = undefined
    }
  }

  /** Undefined when it is not known whether it was done. */
  async #send(compare: readonly Comparison[], operations: readonly Operation[], deadline: number) {
    try {
      return await this.#parts.client.txn(compare, operations)
    } catch (error) {
      if (!(error instanceof StoreError)) throw error
      if (error.code === 'NO_SPACE') this.#noteFull(error)
      if (error.code === 'NOT_FOUND') {
        // The lease is gone; the transaction was refused for it, so it can be sent again.
        this.#parts.lease.lost()
        await this.#parts.lease.take()
        return undefined
      }
      if (error.code !== 'UNREACHABLE') throw error
      // The commit may have succeeded, so it must not be reported as failed.
      if (this.#clock.now() > deadline) throw outcomeUnknown()
      return undefined
    }
  }

  /** Says so until etcd would take a change: one is offered that can never be done. */
  #noteFull(why: StoreError): void {
    this.#full?.stop()
    log('%s', why.problem)
    const stop = this.#clock.every(limits.spaceMs, async () => {
      try {
        await this.#parts.client.txn([never], [{ put: headKey, value: '' }])
        stop()
        this.#full = undefined
      } catch (error) {
        log('still no space: %s', error)
      }
    })
    this.#full = { why, stop }
  }

  async #seen(revision: number, deadline: number): Promise<void> {
    await this.#ground.until(() => this.#ground.etcdRevision >= revision, deadline)
    if (this.#ground.etcdRevision < revision) throw outcomeUnknown()
  }
}

/** Answers those that are not answered with the commit itself. */
function settle({ staged }: { readonly staged: readonly Staged[] }): void {
  for (const { job, failure } of staged) {
    if (failure === undefined) job.resolve()
    else job.reject(failure.reason)
  }
}

function codeOf(reason: unknown): string {
  return reason instanceof Error && 'code' in reason ? String(reason.code) : ''
}

function tooLarge({ changes }: Group, cause: unknown): StoreError {
  const reason = errorMessage(cause)
  const message = `${describeLargest(changes)}; split it up (${reason})`
  return new StoreError('TOO_LARGE', message, { cause })
}

function outcomeUnknown(): StoreError {
  return new StoreError(
    'OUTCOME_UNKNOWN',
    'the connection to etcd was lost during the write; check whether the change was applied before trying again',
  )
}
