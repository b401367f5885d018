/** Passes the lookups that the DNS proxy denies to the diagnostics. */

import { type DeniedLookup, DeniedLookups, limits } from './denied-lookups.ts'
import type { Lookups } from './dns/lookups.ts'
import type { Recent } from './recent.ts'

/** The monitor of one host. Its timer runs only while denials are pending. */
export class LookupMonitor {
  readonly recent: Recent
  readonly #denied = new DeniedLookups()
  readonly #report: (lookups: readonly DeniedLookup[]) => void
  readonly #stop: () => void
  #timer: NodeJS.Timeout | undefined

  constructor(
    recent: Recent,
    lookups: Lookups,
    report: (lookups: readonly DeniedLookup[]) => void,
  ) {
    this.recent = recent
    this.#report = report
    this.#stop = lookups.watch((query) => {
      this.#denied.add(query, Date.now())
      this.#schedule()
    })
  }

  /** Reports the pending denials without waiting for related queries. */
  flush(): void {
    this.#take(true)
  }

  close(): void {
    this.#stop()
    clearTimeout(this.#timer)
    this.flush()
  }

  #schedule(): void {
    this.#timer ??= setTimeout(() => {
      this.#timer = undefined
      this.#take(false)
      if (!this.#denied.isEmpty) this.#schedule()
    }, limits.waitMs).unref()
  }

  #take(isAll: boolean): void {
    const due = this.#denied.take(Date.now(), isAll)
    if (due.length > 0) this.#report(due)
  }
}
