/** The store of a simulated cluster. It serves SNAT port requests and models disconnected hosts. */
import { type NatRequest, writeNatRequest } from '../../topology/nat-share.ts'
import { Overlay } from '../../topology/store/draft.ts'
import { Objects } from '../../topology/store/objects.ts'
import type { Change, ChangeBatch } from '../../topology/store/store.ts'

interface Away {
  readonly replica: ChangeBatch
  readonly missed: ChangeBatch[]
}

/** Queues the hosts' requests, and the changes that disconnected hosts miss. */
export class ClusterStore {
  /** The number of requests that changed the store. */
  commits = 0
  /** The hosts whose requests are not served yet. */
  readonly withholdsPorts = new Set<string>()
  readonly #objects = new Objects()
  readonly #waiting = new Map<string, Map<string, NatRequest>>()
  readonly #away = new Map<string, Away>()

  follow(batch: ChangeBatch): void {
    this.#objects.apply(batch.changes)
    for (const { missed } of this.#away.values()) missed.push(batch)
  }

  reaches(host: string): boolean {
    return !this.#away.has(host)
  }

  disconnect(host: string, replica: ChangeBatch): void {
    if (this.reaches(host)) this.#away.set(host, { replica, missed: [] })
  }

  /** Returns the changes that the host has missed. */
  reconnect(host: string): readonly ChangeBatch[] {
    const missed = this.#away.get(host)?.missed ?? []
    this.#away.delete(host)
    return missed
  }

  /** Returns the snapshot that a new agent starts from while the store is unreachable. */
  snapshotOf(host: string): ChangeBatch | undefined {
    return this.#away.get(host)?.replica
  }

  /** Discards the pending requests of a host's agent. */
  restart(host: string): void {
    this.#waiting.delete(host)
  }

  enqueue(host: string, name: string, request: NatRequest): void {
    const waiting = this.#waiting.get(host) ?? new Map<string, NatRequest>()
    waiting.delete(name)
    this.#waiting.set(host, waiting.set(name, request))
  }

  /** Returns the changes that the host's pending requests make. */
  serve(host: string): readonly Change[] {
    const waiting = this.#waiting.get(host)
    if (waiting === undefined || !this.reaches(host) || this.withholdsPorts.has(host)) return []
    this.#waiting.delete(host)
    const draft = new Overlay(this.#objects)
    for (const request of waiting.values()) writeNatRequest(draft, host, request)
    const changes = draft.changes()
    if (changes.length > 0) this.commits++
    return changes
  }
}
