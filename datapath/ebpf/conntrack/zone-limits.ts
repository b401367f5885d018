/**
 * Per-zone connection limits, which keep one port from filling the table. The programs count the connections
 * that open and close, and sweep.ts corrects for those that expire.
 */

import { totalOf } from '../../../packet/connection-life.ts'
import { DatapathError, type ZoneUse } from '../../datapath.ts'
import type { Arena } from '../../linux/syscall.ts'
import type { BpfMap } from '../bpf.ts'
import { cpuSize, tracking } from '../cpu/layout.ts'
import { secondBits, table, zone } from '../layout.ts'
import type { Maps } from '../maps.ts'

/** The time for which a refusal under soft limits is reported. */
const reportMs = 60_000
/** The number of 32-bit counts at the start of a value of `zones`. */
export const zoneCounts = zone.limit / 4

/** The charged entries of the table, and the counts of each zone that has any. */
export interface Counts {
  charged: number
  readonly byZone: Map<number, Uint32Array>
}

/** The agent's access to the `zones` map. */
export class ZoneLimits {
  readonly #zones: BpfMap
  /** The zones whose limit this process has set. */
  readonly #own = new Set<number>()
  readonly #table: Arena
  readonly #cpus: DataView
  readonly #cpuCount: number
  readonly #now: () => number

  /** `now` is the monotonic clock in milliseconds. */
  constructor({ byName, table: shared, cpus }: Maps, now: () => number) {
    this.#zones = byName.zones
    this.#table = shared
    this.#cpus = cpus.view
    this.#cpuCount = byName.cpus.shape.count
    this.#now = now
  }

  /** Whether the table has recently refused a connection that counts for no zone. */
  get isTableFull(): boolean {
    return this.#isRecent(this.#table.view.getUint32(table.refusedAt, true))
  }

  /** Whether no limit can apply soon, as in `whenCalm` of admission.ts. */
  get isCalm(): boolean {
    const shared = (at: number) => this.#table.view.getInt32(at, true)
    return shared(table.hasSoftLimits) !== 0 && shared(table.charged) < shared(table.capacity) / 4
  }

  #isRecent(refusedAt: number): boolean {
    return refusedAt !== 0 && this.#now() - (refusedAt * 2 ** secondBits) / 1e6 < reportMs
  }

  /** Sets a limit, or removes it if undefined. The map has room for all vports and remote senders. */
  set(number: number, limit: number | undefined): void {
    const { keyWords, valueView: view } = this.#zones
    keyWords[0] = number
    if (limit === undefined) {
      this.#own.delete(number)
      this.#zones.remove()
      return
    }
    const isThere = this.#zones.lookup()
    if (isThere) this.#own.add(number)
    if (isThere && view.getUint32(zone.limit, true) === limit) return
    if (!isThere) for (let at = 0; at < zone.size; at += 4) view.setUint32(at, 0, true)
    view.setUint32(zone.limit, limit, true)
    try {
      this.#zones.update()
      this.#own.add(number)
    } catch (error) {
      if (!(error instanceof DatapathError) || error.code !== 'ENOSPC') throw error
      if (this.#removeForeign()) this.set(number, limit)
    }
  }

  /** Removes the zones of ports that were deleted while no agent ran. Returns whether there were any. */
  #removeForeign(): boolean {
    if (this.#own.size >= this.#zones.shape.count) return false
    const foreign = [...this.#zones.keys()].filter(([number = 0]) => !this.#own.has(number))
    for (const key of foreign) {
      this.#zones.keyWords.set(key)
      this.#zones.remove()
    }
    return foreign.length > 0
  }

  use(number: number): ZoneUse | undefined {
    const { keyWords, valueView: view } = this.#zones
    keyWords[0] = number
    if (!this.#zones.lookup()) return undefined
    const read = (field: keyof typeof zone) => view.getUint32(zone[field], true)
    const shared = (at: number) => this.#table.view.getInt32(at, true)
    const { live, isFull } = totalOf(read, read('limit'))
    const isSoft = shared(table.hasSoftLimits) !== 0
    const isShort = shared(table.charged) > shared(table.capacity) / 2
    return {
      live,
      refused: Number(view.getBigUint64(zone.dropped, true)),
      isFull: !isSoft && isFull,
      lacksRoom: (isSoft || (isShort && !isFull)) && this.#isRecent(read('refusedAt')),
    }
  }

  /** Returns what the programs have counted. */
  read(): Counts {
    const byZone = new Map<number, Uint32Array>()
    for (const { keys, values, count } of this.#zones.batches())
      for (let index = 0; index < count; index++) {
        const at = (index * zone.size) / 4
        const counts = values.words.subarray(at, at + zoneCounts)
        if (counts.some(Boolean)) byZone.set(keys.words[index] ?? 0, counts.slice())
      }
    return { charged: this.#readCharged(), byZone }
  }

  /**
   * Includes the entries that the CPUs will add with their next batch, which would otherwise count twice. It ignores
   * those that they will subtract, because an idle CPU would keep the table's count too high.
   */
  #readCharged(): number {
    let charged = this.#table.view.getInt32(table.charged, true)
    for (let cpu = 0; cpu < this.#cpuCount; cpu++)
      charged += Math.max(0, this.#cpus.getInt32(cpu * cpuSize + tracking.charged, true))
    return charged
  }

  /** Corrects the counts with those that a sweep has found. `before` is the result of `read` at its start. */
  correct(before: Counts, found: Counts): void {
    const { keyWords, valueView: view } = this.#zones
    const after = this.read()
    const error = errorOf(before.charged, after.charged, found.charged)
    Atomics.sub(this.#table.words, table.charged / 4, error)
    for (const number of new Set([...after.byZone.keys(), ...found.byZone.keys()])) {
      const first = before.byZone.get(number)
      const last = after.byZone.get(number)
      const seen = found.byZone.get(number)
      const errors = Array.from({ length: zoneCounts }, (_, at) =>
        errorOf(first?.[at], last?.[at], seen?.[at]),
      )
      keyWords[0] = number
      if (!errors.some(Boolean) || !this.#zones.lookup()) continue
      for (const [at, excess] of errors.entries())
        view.setUint32(4 * at, Math.max(0, view.getUint32(4 * at, true) - excess), true)
      this.#zones.update()
    }
  }
}

/** Returns by how much a count is certainly too high. A sweep sees any part of the changes that happen meanwhile. */
function errorOf(before = 0, after = 0, found = 0): number {
  const most = found + Math.max(0, after - before)
  const least = found + Math.min(0, after - before)
  return after - Math.max(least, Math.min(most, after))
}
