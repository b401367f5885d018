/**
 * A view of the containers that includes those that have just been removed. Reports of traffic arrive up to a few
 * seconds after their packets, which is longer than many containers live.
 */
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

/** The most recently added values, each for a limited time. */
class Expiring<T> {
  readonly #values = new Map<string, { readonly value: T; readonly endMs: number }>()
  readonly #size: number

  constructor(size: number) {
    this.#size = size
  }

  get(id: string): T | undefined {
    const found = this.#values.get(id)
    return found !== undefined && found.endMs > performance.now() ? found.value : undefined
  }

  /** Returns the values, the most recent first. */
  list(): readonly T[] {
    return [...this.#values.keys()].flatMap((id) => this.get(id) ?? []).reverse()
  }

  set(id: string, value: T): void {
    this.#values.delete(id)
    this.#values.set(id, { value, endMs: performance.now() + limits.keptMs })
    for (const oldest of this.#values.keys()) {
      if (this.#values.size <= this.#size && this.get(oldest) !== undefined) break
      this.#values.delete(oldest)
    }
  }
}

/** The current and the recently removed endpoints, with their networks, names and lookups. */
export class Recent {
  readonly reader: Reader
  readonly #lookups: Pick<Lookups, 'namesOf' | 'resolvedBy'>
  readonly #endpoints = new Expiring<Endpoint>(limits.objects)
  readonly #networks = new Expiring<Network>(limits.objects)
  readonly #names = new Expiring<DockerName>(limits.objects)
  readonly #resolved = new Expiring<readonly ResolvedName[]>(limits.containers)

  constructor(reader: Reader, lookups: Pick<Lookups, 'namesOf' | 'resolvedBy'>) {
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
    return this.reader.get('endpoint', id) ?? this.#endpoints.get(id)
  }

  /** Returns the removed endpoints, the most recent first. */
  removedEndpoints(): readonly Endpoint[] {
    return this.#endpoints.list()
  }

  network(id: string): Network | undefined {
    return this.reader.get('network', id) ?? this.#networks.get(id)
  }

  /** Returns the names by which lists can refer to an endpoint or a network. */
  names(id: string): readonly string[] {
    const cni = this.network(id)?.cni?.name
    if (cni !== undefined) return [cni]
    return (this.reader.get('dockerName', id) ?? this.#names.get(id))?.names ?? []
  }

  /** Returns the DNS names that an endpoint has resolved to an address. */
  dnsNames(endpoint: string, address: string): readonly string[] {
    const current = this.#lookups.namesOf(endpoint, address)
    if (current.length > 0 || this.reader.get('endpoint', endpoint) !== undefined) return current
    const kept = this.#resolved.get(endpoint) ?? []
    return kept.flatMap((one) => (one.address === address ? one.name : []))
  }

  /** Returns the lookups of an endpoint that returned an address. */
  resolvedBy(endpoint: string): readonly ResolvedName[] {
    const current = this.#lookups.resolvedBy(endpoint)
    return current.length > 0 ? current : (this.#resolved.get(endpoint) ?? [])
  }
}
