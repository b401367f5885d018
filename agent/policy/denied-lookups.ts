/**
 * The record of denied DNS lookups. A container chooses the names, so each container has a quota of them. A resolver
 * also tries each name with every search domain appended, before or after the name itself. Those attempts are
 * recognized by the shorter name, and are not listed.
 */
import type { JudgedQuery } from '../dns/lookups.ts'

/** The limits of the record. */
export const limits = {
  /** The time for which a denial waits for the shorter name, and for which that name is remembered. */
  waitMs: 1_000,
  /** The number of names per container that are listed individually in one period. The rest are aggregated. */
  listed: 32,
  periodMs: 300_000,
  /** The number of names per container that wait or are remembered. */
  waiting: 256,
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

interface Client {
  readonly waiting: Map<string, DeniedLookup>
  /** The time of the last query for each name, whatever its verdict. */
  readonly asked: Map<string, number>
  readonly listed: Set<string>
  readonly periodEndMs: number
}

/** Combines the judged queries of each container. */
export class DeniedLookups {
  readonly #clients = new Map<string, Client>()

  /** Whether `take` has nothing left to report or to forget. */
  get isEmpty(): boolean {
    return this.#clients.size === 0
  }

  add({ endpoint, name: asked, verdict }: JudgedQuery, nowMs: number): void {
    const client: Client = this.#clients.get(endpoint) ?? {
      waiting: new Map(),
      asked: new Map(),
      listed: new Set(),
      periodEndMs: nowMs + limits.periodMs,
    }
    this.#clients.set(endpoint, client)
    if (client.asked.size < limits.waiting || client.asked.has(asked))
      client.asked.set(asked, nowMs)
    if (verdict === 'allowed') return
    const name = client.waiting.size < limits.waiting || client.waiting.has(asked) ? asked : ''
    const { queries = 0, firstMs = nowMs } = client.waiting.get(name) ?? {}
    const isObserved = verdict === 'observed'
    const times = { firstMs, lastMs: nowMs }
    client.waiting.set(name, { endpoint, name, isObserved, queries: queries + 1, ...times })
  }

  /** Returns the denials that have waited long enough, or with `isAll`, all of them. */
  take(nowMs: number, isAll = false): readonly DeniedLookup[] {
    const due: DeniedLookup[] = []
    for (const [endpoint, { waiting, asked, listed, periodEndMs }] of this.#clients) {
      for (const [name, lookup] of waiting) {
        if (!isAll && nowMs - lookup.firstMs < limits.waitMs) continue
        waiting.delete(name)
        if (prefixesOf(name).some((prefix) => asked.has(prefix))) continue
        if (listed.size < limits.listed) listed.add(name)
        due.push(listed.has(name) ? lookup : { ...lookup, name: '' })
      }
      for (const [name, atMs] of asked) if (nowMs - atMs > 3 * limits.waitMs) asked.delete(name)
      const isOver = listed.size === 0 || nowMs >= periodEndMs
      if (isOver && waiting.size + asked.size === 0) this.#clients.delete(endpoint)
      else if (nowMs >= periodEndMs)
        this.#clients.set(endpoint, {
          ...{ waiting, asked, listed: new Set() },
          periodEndMs: nowMs + limits.periodMs,
        })
    }
    return due
  }
}

/** Returns the names of which `name` can be the form with a search domain. */
function prefixesOf(name: string): readonly string[] {
  const labels = name.split('.')
  return labels.slice(1).map((_, at) => labels.slice(0, at + 1).join('.'))
}
