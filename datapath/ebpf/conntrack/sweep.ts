/**
 * The incremental sweep of the connection table. It counts connections, and removes expired and abandoned
 * connections and those of flushed zones. The kernel evicts only by age, so dead entries would otherwise push out idle
 * established connections. No connection depends on the sweep to stay alive.
 */

import { connectionFlags, countOf, isCounted } from '../../../packet/connection-life.ts'
import type { Arena } from '../../linux/syscall.ts'
import type { Batch, BpfMap } from '../bpf.ts'
import { connection, connectionKey, table, zone as zoneValue } from '../layout.ts'
import { isLongIdle, isUnacknowledged } from './abandoned.ts'
import { type Counts, type ZoneLimits, zoneCounts } from './zone-limits.ts'

/** The conversion factor from the kernel's clock. */
export const nanosecondsPerMillisecond = 1_000_000

/** The longest pause between two passes. A packet can shorten a connection's life without closing it. */
const pauseMs = 30_000

/** The rest after a pass for each connection, and the longest rest, while no limit depends on exact counts. */
const rest = { eachMs: 0.5, mostMs: 5_000 } as const

/** One pass over the table. */
interface Round {
  readonly batches: Iterator<Batch>
  /** The zones that were flushed before the pass began. */
  readonly flushed: readonly number[]
  /** The counts of the programs when the pass began, and those of the pass. */
  readonly before: Counts
  readonly found: Counts
  connections: number
}

/** Returns the expiry time, in milliseconds, of the value at offset `at`. */
export function expiryOf(values: DataView, at: number): number {
  const low = values.getUint32(at + connection.expiresAt, true)
  const high = values.getUint32(at + connection.expiresAt + 4, true)
  return (high * 2 ** 32 + low) / nanosecondsPerMillisecond
}

/** Returns the zone of an entry's connection. That in the key of a `ct` request is combined with its origin. */
export function zoneOfEntry(zone: number, kind: number, values: DataView, at: number): number {
  const isRequest = (values.getUint16(at + connection.flags, true) & connectionFlags.lowBegan) !== 0
  if (!isRequest || (kind & connectionKey.isDirected) === 0) return zone
  return (zone ^ values.getUint32(at + connection.mark, true)) >>> 0
}

/** Sweeps the table one batch at a time. */
export class Sweep {
  /** Zones whose connections are still to be removed. */
  readonly flushed = new Set<number>()
  readonly #connections: BpfMap
  readonly #limits: ZoneLimits
  readonly #table: Arena
  readonly #now: () => number
  #round: Round | undefined
  /** The count of the last pass. */
  #count: number | undefined
  /** The time at which the first connection of the last pass expires, at most `pauseMs` after its start. */
  #dueMs = 0
  #restEndMs = 0

  /** `now` is the monotonic clock in milliseconds. */
  constructor(connections: BpfMap, limits: ZoneLimits, shared: Arena, now: () => number) {
    this.#connections = connections
    this.#limits = limits
    this.#table = shared
    this.#now = now
  }

  /** The number of connections that the last pass found. */
  get count(): number {
    if (this.#count === undefined) this.finish()
    return this.#count ?? 0
  }

  /** Records that the agent has inserted a connection. */
  noteNew(): void {
    this.#table.view.setUint32(table.hasChanged, 1, true)
  }

  /** Ends the pause, because a zone has a new limit and its connections must be counted. */
  hurry(): void {
    this.#dueMs = 0
  }

  /** Processes one batch, unless no connection has opened, closed or expired since the last pass. */
  step(): void {
    const hasChanged = this.#table.view.getUint32(table.hasChanged, true) !== 0
    const isResting = this.#now() < this.#restEndMs && this.#limits.isCalm
    const isDue =
      this.flushed.size > 0 || (!isResting && (hasChanged || this.#now() >= this.#dueMs))
    if (this.#round === undefined && this.#count === 0 && !hasChanged) this.flushed.clear()
    else if (this.#round !== undefined || isDue) this.#step()
    if (this.#count !== undefined) this.#setCounted(this.#now())
  }

  /** Suspends the limits at once, because nothing subtracts the expired connections from now on. */
  close(): void {
    this.#setCounted(0)
  }

  #setCounted(ms: number): void {
    const ns = BigInt(Math.round(ms * nanosecondsPerMillisecond))
    this.#table.view.setBigUint64(table.countedAt, ns, true)
  }

  /** Sweeps the entire table now. */
  finish(): void {
    this.#round = undefined
    do this.#step()
    while (this.#round !== undefined)
  }

  #begin(): Round {
    this.#dueMs = this.#now() + pauseMs
    this.#table.view.setUint32(table.hasChanged, 0, true)
    const counts = { before: this.#limits.read(), found: { charged: 0, byZone: new Map() } }
    const batches = this.#connections.batches()[Symbol.iterator]()
    return { batches, flushed: [...this.flushed], ...counts, connections: 0 }
  }

  #step(): void {
    const round = this.#round ?? this.#begin()
    this.#round = round
    const { value: batch, done } = round.batches.next()
    if (done !== true) this.#read(round, batch)
    if (done === true || batch.isLast) this.#end(round)
  }

  #read(round: Round, { keys, values, count }: Batch): void {
    const nowMs = this.#now()
    for (let index = 0; index < count; index++) {
      const key = index * connectionKey.size
      const value = index * connection.size
      const kind = keys.view.getUint32(key + connectionKey.kind, true)
      const zone = zoneOfEntry(keys.view.getUint32(key, true), kind, values.view, value)
      const isDirected = (kind & connectionKey.isDirected) !== 0
      const counted = values.view.getUint32(value + connection.owner, true) || zone
      const isGone = this.flushed.has(zone) || this.flushed.has(counted)
      const expiryMs = expiryOf(values.view, value)
      const flags = values.view.getUint16(value + connection.flags, true)
      if (isGone || expiryMs < nowMs || isLongIdle(expiryMs - nowMs, flags)) {
        const words = keys.words.subarray(key / 4, (key + connectionKey.size) / 4)
        const stored = { key: words, values: values.view, at: value }
        if (isGone || expiryMs < nowMs || isUnacknowledged(this.#connections, stored)) {
          this.#remove(words, isGone, expiryMs)
          continue
        }
      }
      if (expiryMs < this.#dueMs) this.#dueMs = expiryMs
      if (isDirected && (flags & connectionFlags.lowBegan) === 0) continue
      round.connections++
      const isOpen = isCounted(flags)
      if (!isOpen && values.view.getUint16(value + connection.ringIndex, true) !== 0) continue
      const mark = values.view.getUint32(value + connection.mark, true)
      const at = zoneValue[isOpen ? countOf(isDirected, counted !== zone, mark) : 'exchanges'] / 4
      const counts = round.found.byZone.get(counted) ?? new Uint32Array(zoneCounts)
      round.found.byZone.set(counted, counts)
      counts[at] = (counts[at] ?? 0) + 1
      round.found.charged += isDirected ? 2 : 1
    }
  }

  /** Removes an entry. A packet may have used it, or another connection its key, since it was read. */
  #remove(key: Uint32Array, isGone: boolean, expiryMs: number): void {
    const map = this.#connections
    map.keyWords.set(key)
    if (isGone || (map.lookup() && expiryOf(map.valueView, 0) === expiryMs)) map.remove()
  }

  #end({ flushed, before, found, connections }: Round): void {
    this.#limits.correct(before, found)
    for (const zone of flushed) this.flushed.delete(zone)
    this.#setCounted(this.#now())
    this.#count = connections
    this.#restEndMs = this.#now() + Math.min(rest.mostMs, connections * rest.eachMs)
    this.#round = undefined
  }
}
