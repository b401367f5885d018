/**
 * The record of denied DNS lookups. A container chooses the names, so each container has a quota of them. The names
 * beyond it are aggregated, and so are the names that the C library has made up by appending a search domain to a name
 * for which the container also asks. Many programs make reverse lookups unasked, so those have a quota of their own,
 * and are no denials of a job.
 */

import { LRUCache } from 'lru-cache'
import type { JudgedQuery } from '../policy/dns/lookups.ts'
import { reversedAddress } from '../policy/dns/reverse.ts'
import type { ContainerPeer } from '../topology/policy/entry.ts'

/** The limits of the record. */
export const limits = {
  /** The time for which the queries for one name are combined. A report follows within twice this time. */
  waitMs: 500,
  /** The number of names per container that are listed individually in one period. */
  listed: 32,
  periodMs: 300_000,
  /** The names per container that wait for a report, and its latest names, among which a stem is looked for. */
  recent: 256,
  /** The number of containers whose latest names are kept. */
  containers: 1_024,
} as const

/** The denied queries of one container for one name since the last report. */
export interface DeniedLookup {
  readonly endpoint: string
  /** Empty in an aggregated record. */
  readonly name: string
  /** Whether the queries passed because the list is in observe mode. */
  readonly isObserved: boolean
  /** Present if the name means a container. Docker has then not found it, and the list has denied nothing. */
  readonly peer?: ContainerPeer
  readonly queries: number
  /** Unix time in milliseconds. */
  readonly firstMs: number
  readonly lastMs: number
}

/** What the record must know about the container of an endpoint. */
export interface LookupDependencies {
  /** Returns the search domains. */
  readonly searchOf: (endpoint: string) => readonly string[]
  /** Returns the containers that the egress lists name. */
  readonly peersOf: (endpoint: string) => readonly ContainerPeer[]
  /**
   * Receives the denials of the names that a container has really asked for, regardless of `limits.listed`. The name
   * is empty beyond `limits.recent`.
   */
  readonly onDenied?: (lookup: DeniedLookup) => void
}

/** Combines the judged queries of each container. */
export class DeniedLookups {
  readonly #dependencies: LookupDependencies
  /** By endpoint and name. A name is judged when it is reported, because its stem may follow it. */
  readonly #waiting = new Map<string, Map<string, DeniedLookup>>()
  /** The latest names of each endpoint, whatever their verdicts. */
  readonly #asked = new LRUCache<string, LRUCache<string, true>>({ max: limits.containers })
  /** The names that each endpoint has listed in its current period. The oldest period comes first. */
  readonly #periods = new Map<string, { readonly names: Set<string>; readonly endMs: number }>()

  constructor(dependencies: LookupDependencies) {
    this.#dependencies = dependencies
  }

  /** Whether `take` has nothing left to report. */
  get isEmpty(): boolean {
    return this.#waiting.size === 0
  }

  add(query: JudgedQuery, nowMs: number): void {
    const { endpoint, verdict, isIncidental, sibling, name: typed } = query
    const asked = sibling ?? typed
    this.#noteAsked(endpoint, asked)
    if (verdict === 'allowed') return
    const waiting = this.#waiting.get(endpoint) ?? new Map<string, DeniedLookup>()
    this.#waiting.set(endpoint, waiting)
    const hasRoom = waiting.size < limits.recent || waiting.has(asked)
    const isReverse = verdict === 'denied' && reversedAddress(asked) !== undefined
    if (sibling !== undefined && !hasRoom) return
    const name = (isIncidental !== true || isReverse || sibling) && hasRoom ? asked : ''
    const isObserved = verdict === 'observed'
    const lookup = { endpoint, name, isObserved, queries: 1, firstMs: nowMs, lastMs: nowMs }
    const peer = { kind: 'container', name, network: undefined } as const
    merge(waiting, sibling === undefined ? lookup : { ...lookup, peer })
    if (isIncidental !== true && !hasRoom) this.#dependencies.onDenied?.(lookup)
  }

  /** Returns the denials that have waited long enough, and those of the `hurried` endpoints or of all. */
  take(nowMs: number, hurried: boolean | readonly string[] = false): readonly DeniedLookup[] {
    return [...this.#waiting].flatMap(([endpoint, waiting]) => {
      const isAll = typeof hurried === 'boolean' ? hurried : hurried.includes(endpoint)
      const due = new Map<string, DeniedLookup>()
      const search = this.#dependencies.searchOf(endpoint)
      const peers = this.#dependencies.peersOf(endpoint)
      for (const [name, lookup] of waiting) {
        // The difference is negative after the clock has been set back.
        if (!isAll && Math.abs(nowMs - lookup.firstMs) < limits.waitMs) continue
        waiting.delete(name)
        const isMeant = (peer: ContainerPeer) =>
          name === peer.name || search.some((domain) => name === `${peer.name}.${domain}`)
        const peer = peers.find(isMeant) ?? lookup.peer
        if (peer !== undefined) {
          merge(due, { ...lookup, name: peer.name, peer })
          continue
        }
        const isReal = name !== '' && !this.#isMadeUp(lookup, search)
        const isReverse = reversedAddress(name) !== undefined
        if (isReal && !isReverse) this.#dependencies.onDenied?.(lookup)
        const quota = isReverse ? `${endpoint} reverse` : endpoint
        const isListed = isReal && this.#mayList(quota, name, lookup.firstMs)
        merge(due, isListed ? lookup : { ...lookup, name: '' })
      }
      if (waiting.size === 0) this.#waiting.delete(endpoint)
      return [...due.values()]
    })
  }

  #noteAsked(endpoint: string, name: string): void {
    const names = this.#asked.get(endpoint) ?? new LRUCache<string, true>({ max: limits.recent })
    this.#asked.set(endpoint, names.set(name, true))
  }

  /** A short name with a search domain may be a real host, so only a stem with a dot counts. */
  #isMadeUp({ endpoint, name }: DeniedLookup, search: readonly string[]): boolean {
    return search.some((domain) => {
      const stem = name.endsWith(`.${domain}`) ? name.slice(0, -domain.length - 1) : ''
      return stem.includes('.') && this.#asked.peek(endpoint)?.has(stem) === true
    })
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

function merge(lookups: Map<string, DeniedLookup>, added: DeniedLookup): void {
  const { queries = 0, firstMs = added.firstMs, lastMs = 0 } = lookups.get(added.name) ?? {}
  lookups.set(added.name, {
    ...added,
    queries: queries + added.queries,
    firstMs: Math.min(firstMs, added.firstMs),
    lastMs: Math.max(lastMs, added.lastMs),
  })
}
