/**
 * A view of the containers that includes those that have just been removed. Reports of traffic arrive up to a few
 * seconds after their packets, which is longer than many containers live.
 */

import { LRUCache } from 'lru-cache'
import type { DockerName, Endpoint, Network } from '../topology/model.ts'
import type { Change, Reader } from '../topology/store/store.ts'
import type { Lookups, ResolvedName } from './dns/lookups.ts'

const limits = {
  keptMs: 120_000,
  /** The number of removed objects of each kind. */
  objects: 2_048,
  /** The number of containers whose lookups are kept, and the number of addresses for each. */
  containers: 256,
  addresses: 512,
} as const

/** Returns a map of the most recently added values, each of which is kept for a limited time. */
function expiring<Value extends object>(max: number): LRUCache<string, Value> {
  return new LRUCache({ max, ttl: limits.keptMs, ttlResolution: 0 })
}

/** The current and the recently removed endpoints, with their networks, names and lookups. */
export class RecentContainers {
  readonly reader: Reader
  readonly #lookups: Pick<Lookups, 'namesOf' | 'expiredNamesOf' | 'resolvedBy'>
  readonly #endpoints = expiring<Endpoint>(limits.objects)
  readonly #networks = expiring<Network>(limits.objects)
  readonly #names = expiring<DockerName>(limits.objects)
  readonly #resolved = expiring<readonly ResolvedName[]>(limits.containers)

  constructor(reader: Reader, lookups: Pick<Lookups, 'namesOf' | 'expiredNamesOf' | 'resolvedBy'>) {
    this.reader = reader
    this.#lookups = lookups
  }

  /** Keeps the objects that a committed batch has removed. */
  apply(changes: readonly Change[]): void {
    for (const { kind, id, before, value } of changes) {
      if (before === undefined) continue
      const resolved = kind === 'endpoint' ? this.#lookups.resolvedBy(id) : []
      if (resolved.length > 0) this.#resolved.set(id, resolved.slice(-limits.addresses))
      if (value !== undefined) continue
      if (kind === 'endpoint') this.#endpoints.set(id, before)
      else if (kind === 'network') this.#networks.set(id, before)
      else if (kind === 'dockerName') this.#names.set(id, before)
    }
  }

  endpoint(id: string): Endpoint | undefined {
    return this.reader.get('endpoint', id) ?? this.#endpoints.peek(id)
  }

  /** Returns the removed endpoints, the most recent first. */
  removedEndpoints(): readonly Endpoint[] {
    return [...this.#endpoints.values()]
  }

  network(id: string): Network | undefined {
    return this.reader.get('network', id) ?? this.#networks.peek(id)
  }

  /** Returns the names by which lists can refer to an endpoint or a network. */
  names(id: string): readonly string[] {
    const cni = this.network(id)?.cni?.name
    if (cni !== undefined) return [cni]
    return (this.reader.get('dockerName', id) ?? this.#names.peek(id))?.names ?? []
  }

  /** Returns the DNS names that an endpoint has resolved to an address. */
  dnsNames(endpoint: string, address: string): readonly string[] {
    const current = this.#lookups.namesOf(endpoint, address)
    if (current.length > 0 || this.reader.get('endpoint', endpoint) !== undefined) return current
    const kept = this.#resolved.peek(endpoint) ?? []
    return kept.flatMap((resolved) => (resolved.address === address ? resolved.name : []))
  }

  /** Returns the DNS names for which an address was allowed until it expired. */
  expiredNames(endpoint: string, address: string): readonly string[] {
    return this.#lookups.expiredNamesOf(endpoint, address)
  }

  /** Returns the lookups of an endpoint that returned an address. */
  resolvedBy(endpoint: string): readonly ResolvedName[] {
    const current = this.#lookups.resolvedBy(endpoint)
    return current.length > 0 ? current : (this.#resolved.peek(endpoint) ?? [])
  }
}
