/**
 * Counts our connections, and removes those of zones that are forgotten. The kernel neither counts
 * nor removes by owner, and before Linux 6.8 not by zone: so its table is read, a little at a time.
 */
import { connectionFlags, isOver } from '../../../packet/connection-life.ts'
import { readEntry, readSummary, type Summary } from './entry.ts'
import { TableScan } from './scan.ts'
import type { ConntrackTable } from './table.ts'
import type { Zones } from './zones.ts'

export const limits = {
  /** Entries read in one step, and in one of a reading that is urgent: packets wait meanwhile. */
  entries: 2048,
  entriesUrgent: 4096,
  /** Between two readings. */
  restMs: 5_000,
} as const

/** What one reading of the table has found. */
export class Count {
  /** Our entries. */
  total = 0
  /** Connections that are not over, by the agent's zone whose limit counts. */
  readonly open = new Map<number, number>()
  /** Provisional connections, which `open` leaves out. */
  readonly provisional = new Map<number, number>()
  /** The kernel's zones that have entries. */
  readonly numbers = new Set<number>()

  add(zone: number, { zone: number, owner, flags }: Summary): void {
    this.total++
    this.numbers.add(number)
    if (isOver(flags)) return
    const counted = owner ?? zone
    const counts = (flags & connectionFlags.provisional) === 0 ? this.open : this.provisional
    counts.set(counted, (counts.get(counted) ?? 0) + 1)
  }
}

interface Reading {
  readonly scan: TableScan
  readonly count: Count
  /** Zones that were forgotten before it began: nothing of them is left when it ends. */
  readonly forgotten: readonly number[]
}

/** Reads the table again and again. All methods throw DatapathError or SystemCallError. */
export class Census {
  /** Of the last reading that has ended. */
  count = new Count()
  readonly #table: ConntrackTable
  readonly #zones: Zones
  readonly #forgotten = new Set<number>()
  #reading: Reading | undefined
  #dueMs = 0
  /** Entries of the whole table when the last reading began. */
  #sizeBefore = 0

  constructor(table: ConntrackTable, zones: Zones) {
    this.#table = table
    this.#zones = zones
  }

  /** Has the connections of a zone, and those that it owns, removed. */
  forget(zone: number): void {
    if (this.#zones.size === 0) return
    // A reading under way may have passed what was made since the zone was forgotten last.
    if (this.#forgotten.has(zone)) this.close()
    this.#forgotten.add(zone)
  }

  /** Whether connections of a zone, or owned by it, are still to be removed. */
  isForgotten(zone: number | undefined): boolean {
    return zone !== undefined && this.#forgotten.has(zone)
  }

  /** How many entries the table has gained since the last reading began, whosever they are. */
  growth(): number {
    return this.#table.size() - this.#sizeBefore
  }

  /** Reads on, if it is time; true when a reading has ended. */
  step(nowMs: number, isUrgent: boolean): boolean {
    const hurries = isUrgent || this.#forgotten.size > 0
    if (this.#reading === undefined && !hurries && nowMs < this.#dueMs) return false
    if (!this.#read(hurries ? limits.entriesUrgent : limits.entries)) return false
    this.#dueMs = nowMs + limits.restMs
    return true
  }

  /** Reads the whole table now. */
  readAll(): void {
    this.close()
    this.#read(Number.POSITIVE_INFINITY)
  }

  /** Gives up the reading that is under way. */
  close(): void {
    this.#reading?.scan.close()
    this.#reading = undefined
  }

  #read(budget: number): boolean {
    const { scan, count, forgotten } = this.#reading ?? this.#begin()
    const take = (bytes: Uint8Array, at: number): void => this.#take(bytes, at, count)
    // Of an empty table the kernel would look into every bucket all the same.
    const hasMore = (): boolean => this.#sizeBefore > 0 && !scan.isOver
    for (let left = budget; left > 0 && hasMore(); ) left -= scan.next(take)
    if (hasMore()) return false
    this.close()
    for (const zone of forgotten) this.#forgotten.delete(zone)
    this.count = count
    this.#zones.endCount(count.numbers)
    return true
  }

  #begin(): Reading {
    this.#zones.beginCount()
    this.#sizeBefore = this.#table.size()
    this.#reading = { scan: new TableScan(), count: new Count(), forgotten: [...this.#forgotten] }
    return this.#reading
  }

  #take(bytes: Uint8Array, at: number, count: Count): void {
    const summary = readSummary(bytes, at)
    const zone = summary && this.#zones.at(summary.zone)
    if (summary === undefined || zone === undefined) return
    const isGone = this.isForgotten(zone) || this.isForgotten(summary.owner)
    const entry = isGone ? readEntry(bytes, at) : undefined
    if (entry === undefined) count.add(zone, summary)
    else this.#table.remove(entry)
  }
}
