/**
 * Counts MidoNet's connections and removes those of flushed zones. The kernel cannot count or remove by
 * owner, nor by zone before Linux 6.8, so the table is scanned incrementally.
 */
import { connectionFlags, isClosed } from '../../../packet/connection-life.ts'
import { readEntry, readSummary, type Summary } from './entry.ts'
import { TableScan } from './scan.ts'
import type { ConntrackTable } from './table.ts'
import type { Zones } from './zones.ts'

/** The pace of the scan. */
export const limits = {
  /** Entries read per step of a normal and of an urgent scan. Upcalls wait during a step. */
  entries: 2048,
  entriesUrgent: 4096,
  /** The pause between two scans. */
  pauseMs: 5_000,
} as const

/** The result of one scan. */
export class Count {
  /** The number of MidoNet's entries. */
  total = 0
  /** Open connections, by the agent zone whose limit applies. */
  readonly open = new Map<number, number>()
  /** Provisional connections, which `open` leaves out. */
  readonly provisional = new Map<number, number>()
  /** The kernel's zones that have entries. */
  readonly numbers = new Set<number>()

  add(zone: number, { zone: number, owner, flags }: Summary): void {
    this.total++
    this.numbers.add(number)
    if (isClosed(flags)) return
    const counted = owner ?? zone
    const counts = (flags & connectionFlags.provisional) === 0 ? this.open : this.provisional
    counts.set(counted, (counts.get(counted) ?? 0) + 1)
  }
}

interface Reading {
  readonly scan: TableScan
  readonly count: Count
  /** The zones that were flushed before the scan began. They are empty when it ends. */
  readonly flushed: readonly number[]
}

/** Scans the table periodically. All methods throw DatapathError or SystemCallError. */
export class Census {
  /** The result of the last complete scan. */
  count = new Count()
  readonly #table: ConntrackTable
  readonly #zones: Zones
  readonly #flushed = new Set<number>()
  #reading: Reading | undefined
  #dueMs = 0
  /** The size of the entire table when the last scan began. */
  #sizeBefore = 0

  constructor(table: ConntrackTable, zones: Zones) {
    this.#table = table
    this.#zones = zones
  }

  /** Schedules the removal of the connections in a zone and of those that it owns. */
  flushZone(zone: number): void {
    if (this.#zones.size === 0) return
    // A running scan may already have passed entries that were created since the previous flush.
    if (this.#flushed.has(zone)) this.close()
    this.#flushed.add(zone)
  }

  /** Whether connections of a zone, or owned by it, are still to be removed. */
  isFlushed(zone: number | undefined): boolean {
    return zone !== undefined && this.#flushed.has(zone)
  }

  /** Returns the number of entries, of any owner, that the table has gained since the last scan began. */
  growth(): number {
    return this.#table.size() - this.#sizeBefore
  }

  /** Does one step if it is due. Returns true when a scan has completed. */
  step(nowMs: number, isUrgent: boolean): boolean {
    const hurries = isUrgent || this.#flushed.size > 0
    if (this.#reading === undefined && !hurries && nowMs < this.#dueMs) return false
    if (!this.#read(hurries ? limits.entriesUrgent : limits.entries)) return false
    this.#dueMs = nowMs + limits.pauseMs
    return true
  }

  /** Reads the whole table now. */
  readAll(): void {
    this.close()
    this.#read(Number.POSITIVE_INFINITY)
  }

  /** Aborts the running scan. */
  close(): void {
    this.#reading?.scan.close()
    this.#reading = undefined
  }

  #read(budget: number): boolean {
    const { scan, count, flushed } = this.#reading ?? this.#begin()
    const take = (bytes: Uint8Array, at: number): void => this.#take(bytes, at, count)
    // The kernel would visit every bucket even if the table is empty.
    const hasMore = (): boolean => this.#sizeBefore > 0 && !scan.isComplete
    for (let left = budget; left > 0 && hasMore(); ) left -= scan.next(take)
    if (hasMore()) return false
    this.close()
    for (const zone of flushed) this.#flushed.delete(zone)
    this.count = count
    this.#zones.endCount(count.numbers)
    return true
  }

  #begin(): Reading {
    this.#zones.beginCount()
    this.#sizeBefore = this.#table.size()
    this.#reading = { scan: new TableScan(), count: new Count(), flushed: [...this.#flushed] }
    return this.#reading
  }

  #take(bytes: Uint8Array, at: number, count: Count): void {
    const summary = readSummary(bytes, at)
    const zone = summary && this.#zones.at(summary.zone)
    if (summary === undefined || zone === undefined) return
    const isGone = this.isFlushed(zone) || this.isFlushed(summary.owner)
    const entry = isGone ? readEntry(bytes, at) : undefined
    if (entry === undefined) count.add(zone, summary)
    else this.#table.remove(entry)
  }
}
