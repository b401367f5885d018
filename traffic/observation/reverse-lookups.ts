/**
 * The reverse lookups of observed containers. A list allows those of a container's current peers by itself
 * (policy/dns/reverse.ts). A lookup precedes the report of its connection, so it waits before it counts as another one.
 */
import { LRUCache } from 'lru-cache'
import { isInternet, type Sighting, type SightingDependencies } from '../sighting.ts'

const limits = {
  /** The number of lookups that wait, and of peers that are remembered. */
  waiting: 1_024,
  peers: 4_096,
  /** The time within which the sensor reports a packet. */
  reportMs: 7_000,
  /** The time after a report for which an address counts as a peer. */
  peerMs: 30_000,
} as const

/** A reverse lookup. */
export interface ReverseLookup {
  readonly endpoint: string
  readonly address: string
  /** Unix time in milliseconds. */
  readonly atMs: number
}

/** Finds the lookups that only an entry would allow. */
export class ReverseLookups {
  readonly #dependencies: SightingDependencies
  readonly #waiting = new Map<string, ReverseLookup>()
  /** The time of the last report of each peer. */
  readonly #peers = new LRUCache<string, number>({ max: limits.peers })

  constructor(dependencies: SightingDependencies) {
    this.#dependencies = dependencies
  }

  get isEmpty(): boolean {
    return this.#waiting.size === 0
  }

  notePeer({ endpoint, address, isInternet: isMerged }: Sighting, nowMs: number): void {
    this.#peers.set(this.#keyOf(endpoint, isMerged ? 'internet' : address), nowMs)
  }

  /** Adds a lookup. If too many wait, returns the oldest one, unless that is of a peer. */
  add(lookup: ReverseLookup): readonly ReverseLookup[] {
    // The entry of a name opens its addresses. Later, the confirmation of the answer would give any address a name.
    if (this.#dependencies.recent.dnsNames(lookup.endpoint, lookup.address).length > 0) return []
    const key = this.#keyOf(lookup.endpoint, lookup.address)
    if (!this.#waiting.has(key)) this.#waiting.set(key, lookup)
    return this.#takeWhile(() => this.#waiting.size > limits.waiting)
  }

  /** Returns the lookups of strangers that have waited long enough, or all of them without a time. */
  take(nowMs = Number.POSITIVE_INFINITY): readonly ReverseLookup[] {
    return this.#takeWhile(({ atMs }) => Math.abs(nowMs - atMs) >= limits.reportMs)
  }

  #takeWhile(isDue: (lookup: ReverseLookup) => boolean): readonly ReverseLookup[] {
    const due: ReverseLookup[] = []
    for (const [key, lookup] of this.#waiting) {
      if (!isDue(lookup)) break
      this.#waiting.delete(key)
      if (!this.#isOfPeer(lookup)) due.push(lookup)
    }
    return due
  }

  #isOfPeer({ endpoint, address, atMs }: ReverseLookup): boolean {
    const isRecent = (peer: string) =>
      atMs - (this.#peers.peek(this.#keyOf(endpoint, peer)) ?? Number.NaN) < limits.peerMs
    return isRecent(address) || (isRecent('internet') && isInternet(this.#dependencies, address))
  }

  /** A container has one resolver for all its networks. */
  #keyOf(endpoint: string, peer: string): string {
    return `${this.#dependencies.recent.endpoint(endpoint)?.sandbox ?? endpoint} ${peer}`
  }
}
