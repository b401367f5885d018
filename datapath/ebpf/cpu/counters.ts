/** The statistics of flows: those in their entries, plus those that the CPUs still have. */
import { entry } from '../layout.ts'
import type { Maps } from '../maps.ts'
import { counters, cpuSize } from './layout.ts'

/** The statistics of one entry. `usedAt` is in nanoseconds, and 0 without a packet. */
export interface EntryCounts {
  packets: number
  bytes: number
  usedAt: number
}

/** The agent's access to the statistics. */
export class FlowCounters {
  readonly #entries: DataView
  readonly #cpus: DataView
  readonly #end: number

  constructor({ entries, cpus, byName }: Maps) {
    this.#entries = entries.view
    this.#cpus = cpus.view
    this.#end = byName.cpus.shape.count * cpuSize
  }

  /** While a CPU moves packets to the entry, the result can be too low for a moment. */
  read(index: number): EntryCounts {
    const counts = { packets: 0, bytes: 0, usedAt: 0 }
    add(counts, this.#entries, index * entry.size)
    for (let at = firstSlotOf(index); at < this.#end; at += cpuSize)
      if (this.#cpus.getUint32(at + counters.entry, true) === index) add(counts, this.#cpus, at)
    return counts
  }

  /** Sets the statistics of an entry that no packet uses yet. */
  write(index: number, counts?: EntryCounts): void {
    for (let at = firstSlotOf(index); at < this.#end; at += cpuSize)
      if (this.#cpus.getUint32(at + counters.entry, true) === index) store(this.#cpus, at)
    store(this.#entries, index * entry.size, counts)
  }
}

const names = ['packets', 'bytes', 'usedAt'] as const

function firstSlotOf(index: number): number {
  return counters.at + (index & ((1 << counters.bits) - 1)) * counters.size
}

function add(counts: EntryCounts, view: DataView, at: number): void {
  const read = (offset: number) =>
    view.getUint32(at + offset, true) + view.getUint32(at + offset + 4, true) * 2 ** 32
  counts.packets += read(entry.packets)
  counts.bytes += read(entry.bytes)
  counts.usedAt = Math.max(counts.usedAt, read(entry.usedAt))
}

function store(view: DataView, at: number, counts?: EntryCounts): void {
  for (const name of names) {
    const value = counts?.[name] ?? 0
    view.setUint32(at + entry[name], value % 2 ** 32, true)
    view.setUint32(at + entry[name] + 4, value / 2 ** 32, true)
  }
}
