/** The host's etcd lease, which is renewed while the process runs and reacquired if it is lost. */

import { createHash } from 'node:crypto'
import debug from 'debug'
import type { Problem } from '../../../problems/index.ts'
import { errorMessage } from '../../../values/error.ts'
import type { EtcdCalls } from './client.ts'

const log = debug('midonet:etcd')

/** The time after which the ephemeral objects of a failed host expire. */
const defaultLeaseMs = 10_000

type LeaseCalls = Pick<EtcdCalls, 'grantLease' | 'renewLease'>

/** The lease to which a host's ephemeral objects are attached. */
export class Lease {
  /** The id depends only on the host, so a restarted agent keeps the lease. */
  readonly id: bigint
  readonly #client: LeaseCalls
  readonly #seconds: number
  readonly #timer: NodeJS.Timeout
  #granted: Promise<void> | undefined
  #problem: Problem | undefined
  /** The times of the last renewal, and of the last one that ended a stall. */
  #renewedMs = Number.NEGATIVE_INFINITY
  #resumedMs = Number.NEGATIVE_INFINITY

  constructor(client: LeaseCalls, host: string, leaseMs = defaultLeaseMs) {
    this.#seconds = leaseMs / 1000
    this.#client = client
    this.id = createHash('sha256').update(host).digest().readBigUInt64BE() >> 1n
    this.#timer = setInterval(() => void this.#renew(), leaseMs / 4)
    this.#timer.unref()
  }

  /** Set while the last renewal has failed. */
  get problem(): Problem | undefined {
    return this.#problem
  }

  /** Whether renewals are overdue, or were a moment ago. etcd may then have missed those of other hosts too. */
  get hasStalled(): boolean {
    return this.#isOverdue(this.#renewedMs) || !this.#isOverdue(this.#resumedMs)
  }

  /** Acquires the lease, unless it is already held. @throws StoreError */
  take(): Promise<void> {
    this.#granted ??= this.#client.grantLease(this.id, this.#seconds).then(
      () => this.#recordRenewal(),
      (error) => {
        this.#granted = undefined
        throw error
      },
    )
    return this.#granted
  }

  /** Marks the lease as expired, so that the next `take` requests it again. */
  lost(): void {
    this.#granted = undefined
  }

  close(): void {
    clearInterval(this.#timer)
  }

  async #renew(): Promise<void> {
    // After a failed renewal, the lease is needed even if it has been lost.
    if (this.#granted === undefined && this.#problem === undefined) return
    try {
      if ((await this.#client.renewLease(this.id)) <= 0) {
        log('the lease was lost; requesting a new lease')
        this.lost()
        await this.take()
      }
      this.#recordRenewal()
      this.#problem = undefined
    } catch (error) {
      this.#problem = { code: 'store-lease-failed', reason: errorMessage(error) }
    }
  }

  #recordRenewal(): void {
    if (this.#isOverdue(this.#renewedMs)) this.#resumedMs = performance.now()
    this.#renewedMs = performance.now()
  }

  /** Hosts renew after a quarter of the lifetime, so a stall that ends any lease lasts longer than half of it. */
  #isOverdue(sinceMs: number): boolean {
    return performance.now() - sinceMs > (this.#seconds * 1000) / 2
  }
}
