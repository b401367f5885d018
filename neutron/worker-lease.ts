/**
 * The lease that lets one of several Octavia controllers act at a time. Octavia stores a reported status
 * unconditionally, so the late report of a second worker would overwrite a newer request.
 *
 * A worker renews the lease before it reads a load balancer and again before it reports. It reports only if both
 * calls return the same term, because no other worker can have acted in between. No clocks are compared.
 */
import { randomUUID } from 'node:crypto'
import type { ObjectOf } from '../topology/model.ts'
import type { Store } from '../topology/store/store.ts'

/** The time without a renewal after which another worker gets the lease. */
export const expiryMs = 30_000

const id = 'octavia'

/** Grants and renews the lease on behalf of workers. */
export class WorkerLease {
  readonly #store: Store
  readonly #host: string
  readonly #now: () => number
  /** The latest renewal that this agent has seen, and when it first saw it. */
  #seen = { renewal: '', atMs: 0 }

  constructor(store: Store, host: string, now: () => number = () => performance.now()) {
    this.#store = store
    this.#host = host
    this.#now = now
  }

  /** Returns the term of the lease, or null while another worker holds it. @throws StoreError */
  async acquire(holder: string): Promise<string | null> {
    const { value } = await this.#store.transact((draft) => {
      const lease = draft.get('workerLease', id)
      const isHolder = lease?.holder === holder
      if (lease !== undefined && !isHolder && !this.#hasExpired(lease)) return null
      const term = isHolder ? lease.term : randomUUID()
      const renewals = isHolder ? lease.renewals + 1 : 0
      draft.put('workerLease', { id, host: this.#host, holder, term, renewals })
      return term
    })
    return value
  }

  #hasExpired({ term, renewals }: ObjectOf<'workerLease'>): boolean {
    const renewal = `${term} ${renewals}`
    if (renewal !== this.#seen.renewal) this.#seen = { renewal, atMs: this.#now() }
    return this.#now() - this.#seen.atMs >= expiryMs
  }
}
