/**
 * An in-memory etcd on a virtual clock. It has etcd's revisions, transactions, ranges and watches, and models
 * the latency of a three-member cluster.
 *
 *   client ── network ── member ── serialized commits ── each watch of the member in turn
 */

import type { Clock } from '../../runtime/clock.ts'
import type { EtcdCalls, WatchListener } from '../../topology/store/etcd/client.ts'
import { followedStart } from '../../topology/store/etcd/follow.ts'
import {
  type Comparison,
  decodeWatch,
  encodeTxn,
  type KeyValue,
  type Operation,
  type RangeQuery,
  type RangeResponse,
  type TxnResponse,
} from '../../topology/store/etcd/message.ts'
import { encode } from '../../topology/store/etcd/protobuf.ts'

/** The latency model, in milliseconds and bytes per millisecond. */
export const defaultCosts = {
  network: 0.25,
  /** The latency of a transaction, and the minimum interval between two transactions. */
  commit: 3,
  apart: 0.05,
  members: 3,
  /** The cost of building a watch message, and of sending it at 10 Gbit/s. */
  message: 0.005,
  bandwidth: 1_250_000,
  /** The overhead per message in bytes: gRPC 5, HTTP/2 9, TLS 29, TCP and IP 52. */
  frame: 95,
}

/** The parameters of the latency model. */
export type Costs = Readonly<typeof defaultCosts>

interface Version {
  readonly revision: number
  readonly value: string | undefined
}

interface Watch {
  readonly client: FakeClient
  readonly member: number
  readonly listener: WatchListener
}

/** The server's state. */
export class FakeEtcd {
  readonly clock: Clock
  readonly costs: Costs
  readonly #keys = new Map<string, Version[]>()
  readonly #watches = new Set<Watch>()
  /** The time at which each member has sent its last watch message. */
  readonly #free: number[] = []
  #commitFree = 0
  #clients = 0
  revision = 1
  /** The numbers of committed and of conflicting transactions. */
  commits = 0
  refusals = 0

  constructor(clock: Clock, costs: Costs = defaultCosts) {
    this.costs = costs
    this.clock = clock
  }

  client(): FakeClient {
    return new FakeClient(this, this.#clients++ % this.costs.members)
  }

  /** The current size of all keys and values in bytes. */
  get size(): number {
    let size = 0
    for (const [key, versions] of this.#keys)
      size += key.length + (versions.at(-1)?.value?.length ?? 0)
    return size
  }

  range({ key, end, limit, revision = this.revision }: RangeQuery): RangeResponse {
    const found: KeyValue[] = []
    const keys = end === undefined ? [key] : this.#sorted()
    let more = false
    for (let at = end === undefined ? 0 : placeOf(keys, key); at < keys.length; at++) {
      const one = keys[at] ?? ''
      if (end !== undefined && one >= end) break
      const version = this.#keys.get(one)?.findLast((v) => v.revision <= revision)
      if (version?.value === undefined) continue
      more = limit !== undefined && found.length === limit
      if (more) break
      found.push({ key: one, value: version.value, modRevision: version.revision })
    }
    return { cluster: 'fa', revision: this.revision, entries: found, more }
  }

  /** Returns the response time of a transaction that arrives now. */
  admit(): number {
    const now = this.clock.now()
    this.#commitFree = Math.max(now, this.#commitFree) + this.costs.apart
    return this.#commitFree + this.costs.commit - now
  }

  commit(compare: readonly Comparison[], operations: readonly Operation[]): TxnResponse {
    const last = (key: string) => this.#keys.get(key)?.at(-1)
    const seen = Math.max(0, ...compare.map(({ key }) => last(key)?.revision ?? 0))
    const holds = compare.every((comparison) => {
      const { value, revision = 0 } = last(comparison.key) ?? {}
      if ('modifiedBy' in comparison) return revision <= comparison.modifiedBy
      if (value === undefined) return false
      return 'above' in comparison
        ? value > comparison.above
        : 'below' in comparison
          ? value < comparison.below
          : true
    })
    if (!holds) {
      this.refusals++
      return { revision: this.revision, succeeded: false, seen }
    }
    this.commits++
    this.revision++
    const events = operations
      .map((operation) => this.#write(operation))
      .filter(({ kv }) => kv.key >= followedStart)
    this.#broadcast(encode('WatchResponse', { header: { revision: this.revision }, events }))
    return { revision: this.revision, succeeded: true, seen }
  }

  watch(watch: Watch): () => void {
    this.#watches.add(watch)
    return () => this.#watches.delete(watch)
  }

  #write(operation: Operation) {
    const [key, value] =
      'delete' in operation ? [operation.delete, undefined] : [operation.put, operation.value]
    const versions = this.#keys.get(key) ?? []
    if (versions.length === 0) this.#order = undefined
    this.#keys.set(key, [...versions.slice(-1), { revision: this.revision, value }])
    return { type: value === undefined ? 1 : 0, kv: { key, modRevision: this.revision, value } }
  }

  #broadcast(message: Buffer): void {
    const size = message.length + this.costs.frame
    const now = this.clock.now()
    for (const watch of this.#watches) {
      const { member, client, listener } = watch
      const free =
        Math.max(this.#free[member] ?? 0, now) + this.costs.message + size / this.costs.bandwidth
      this.#free[member] = free
      this.clock.after(free - now + this.costs.network, () => {
        if (!this.#watches.has(watch)) return
        client.received += size
        client.messages++
        const before = process.cpuUsage()
        listener.response(decodeWatch(message))
        const { user, system } = process.cpuUsage(before)
        client.busyMs += (user + system) / 1000
      })
    }
  }

  #order: readonly string[] | undefined

  #sorted(): readonly string[] {
    this.#order ??= [...this.#keys.keys()].sort()
    return this.#order
  }
}

/** Returns the index of the first key that is not less than `key`. */
function placeOf(keys: readonly string[], key: string): number {
  let [low, high] = [0, keys.length]
  while (low < high) {
    const middle = (low + high) >>> 1
    if ((keys[middle] ?? '') < key) low = middle + 1
    else high = middle
  }
  return low
}

/** A client of `FakeEtcd` that counts its traffic. */
export class FakeClient implements EtcdCalls {
  readonly #etcd: FakeEtcd
  readonly #member: number
  /** Counters for watch bytes and messages, snapshot bytes, and sent bytes. */
  received = 0
  messages = 0
  read = 0
  sent = 0
  /** The CPU time spent on watch messages. */
  busyMs = 0

  constructor(etcd: FakeEtcd, member: number) {
    this.#etcd = etcd
    this.#member = member
  }

  rotate(): void {}

  async range(query: RangeQuery): Promise<RangeResponse> {
    await this.#etcd.clock.sleep(this.#etcd.costs.network)
    const answer = this.#etcd.range(query)
    const size = answer.entries.reduce((sum, { key, value }) => sum + key.length + value.length, 0)
    this.read += size + this.#etcd.costs.frame
    await this.#etcd.clock.sleep(this.#etcd.costs.network + size / this.#etcd.costs.bandwidth)
    return answer
  }

  async txn(compare: readonly Comparison[], then: readonly Operation[]): Promise<TxnResponse> {
    this.sent += encodeTxn(compare, then).length + this.#etcd.costs.frame
    await this.#etcd.clock.sleep(this.#etcd.costs.network)
    await this.#etcd.clock.sleep(this.#etcd.admit())
    const answer = this.#etcd.commit(compare, then)
    await this.#etcd.clock.sleep(this.#etcd.costs.network)
    return answer
  }

  async watch(_key: string, _end: string, _start: number, listener: WatchListener) {
    await this.#etcd.clock.sleep(2 * this.#etcd.costs.network)
    const close = this.#etcd.watch({ client: this, member: this.#member, listener })
    const alive = { canceled: false, compacted: 0, reason: '', events: [] }
    listener.response({ ...alive, created: true })
    return { probe: () => listener.response({ ...alive, created: false }), close }
  }

  async grantLease(): Promise<void> {}

  async renewLease(): Promise<number> {
    return 10
  }

  close(): void {}
}
