/**
 * The record of denied DNS lookups. A container chooses the names, so each container has a quota of them. The names
 * beyond it are aggregated, and so are those that the C library has probably made up.
 */
import type { JudgedQuery } from './dns/lookups.ts'

/** The limits of the record. */
export const limits = {
  /** The time for which the queries for one name are combined into one report. */
  waitMs: 1_000,
  /** The number of names per container that are listed individually in one period. */
  listed: 32,
  periodMs: 300_000,
} as const

/** The denied queries of one container for one name since the last report. */
export interface DeniedLookup {
  readonly endpoint: string
  /** Empty in an aggregated record. */
  readonly name: string
  /** Whether the queries passed because the list is in observe mode. */
  readonly isObserved: boolean
  readonly queries: number
  /** Unix time in milliseconds. */
  readonly firstMs: number
  readonly lastMs: number
}

/** Combines the judged queries of each container. */
export class DeniedLookups {
  /** By endpoint and name. */
  readonly #waiting = new Map<string, DeniedLookup>()
  /** The names that each endpoint has listed in its current period. The oldest period comes first. */
  readonly #periods = new Map<string, { readonly names: Set<string>; readonly endMs: number }>()

  /** Whether `take` has nothing left to report. */
  get isEmpty(): boolean {
    return this.#waiting.size === 0
  }

  add({ endpoint, name: asked, verdict, isIncidental }: JudgedQuery, nowMs: number): void {
    if (verdict === 'allowed') return
    const name = isIncidental !== true && this.#mayList(endpoint, asked, nowMs) ? asked : ''
    const key = `${endpoint} ${name}`
    const { queries = 0, firstMs = nowMs } = this.#waiting.get(key) ?? {}
    const isObserved = verdict === 'observed'
    const times = { firstMs, lastMs: nowMs }
    this.#waiting.set(key, { endpoint, name, isObserved, queries: queries + 1, ...times })
  }

  /** Returns the denials that have waited long enough, or with `isAll`, all of them. */
  take(nowMs: number, isAll = false): readonly DeniedLookup[] {
    // The difference is negative after the clock has been set back.
    const due = [...this.#waiting].filter(
      ([, { firstMs }]) => isAll || Math.abs(nowMs - firstMs) >= limits.waitMs,
    )
    for (const [key] of due) this.#waiting.delete(key)
    return due.map(([, lookup]) => lookup)
  }

  #mayList(endpoint: string, name: string, nowMs: number): boolean {
    for (const [id, { endMs }] of this.#periods) {
      if (endMs > nowMs) break
      this.#periods.delete(id)
    }
    const period = this.#periods.get(endpoint) ?? {
      names: new Set<string>(),
      endMs: nowMs + limits.periodMs,
    }
    this.#periods.set(endpoint, period)
    if (period.names.size < limits.listed) period.names.add(name)
    return period.names.has(name)
  }
}
