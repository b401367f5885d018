/** The reports of the lookups that the DNS proxy denies. */

import type { JudgedQuery } from '../policy/dns/lookups.ts'
import { Emitter } from '../runtime/emitter.ts'
import { idle } from '../runtime/loop.ts'
import type { Scope } from '../runtime/scope.ts'
import { onEvent, type Source } from '../runtime/trigger.ts'
import {
  type DeniedLookup,
  DeniedLookups,
  type LookupDependencies,
  limits,
} from './denied-lookups.ts'

/** The monitor of one host. Its timer runs only while denials are pending. */
export class LookupMonitor {
  readonly reports = new Emitter<readonly DeniedLookup[]>()
  /** Emits the denials before the quota of names applies. See `LookupDependencies.onDenied`. */
  readonly unabridged = new Emitter<DeniedLookup>()
  readonly #denied: DeniedLookups

  constructor(scope: Scope, queries: Source<JudgedQuery>, dependencies: LookupDependencies) {
    this.#denied = new DeniedLookups({
      ...dependencies,
      onDenied: (lookup) => this.unabridged.emit(lookup),
    })
    const add = (query: JudgedQuery) => {
      this.#denied.add(query, Date.now())
      return !this.#denied.isEmpty
    }
    scope.loop({
      name: 'policy-denied-lookups',
      firstMs: idle,
      triggers: [onEvent(queries, add, limits.waitMs)],
      pass: () => {
        this.#report(this.#denied.take(Date.now()))
        return this.#denied.isEmpty ? idle : limits.waitMs
      },
    })
  }

  /** Reports the pending denials of some endpoints, or of all, without waiting for related queries. */
  flush(endpoints?: readonly string[]): void {
    this.#report(this.#denied.take(Date.now(), endpoints ?? true))
  }

  /** Returns the pending denials instead of reporting them. Close steps use this, because the watchers have stopped. */
  takePending(): readonly DeniedLookup[] {
    return this.#denied.take(Date.now(), true)
  }

  #report(lookups: readonly DeniedLookup[]): void {
    if (lookups.length > 0) this.reports.emit(lookups)
  }
}
