/**
 * Per-zone connection limits, which keep one port from filling the table. The programs count the connections
 * that open and close, and sweep.ts corrects for those that expire.
 */
import { DatapathError, type ZoneUse } from '../../datapath.ts'
import type { BpfMap } from '../bpf.ts'
import { zone } from '../layout.ts'

/** The agent's access to the `zones` map. */
export class ZoneLimits {
  readonly #zones: BpfMap
  /** The zones whose limit this process has set. */
  readonly #own = new Set<number>()

  constructor(zones: BpfMap) {
    this.#zones = zones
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
    if (!isThere) view.setBigUint64(zone.dropped, 0n, true)
    if (!isThere) view.setUint32(zone.live, 0, true)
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
    return {
      live: view.getUint32(zone.live, true),
      refused: Number(view.getBigUint64(zone.dropped, true)),
    }
  }

  /** Stores the numbers of open connections that a sweep found. */
  correct(counts: ReadonlyMap<number, number>): void {
    const { keyWords, valueView: view } = this.#zones
    const wrong: number[] = []
    for (const { keys, values, count } of this.#zones.batches())
      for (let at = 0; at < count; at++) {
        const number = keys.words[at] ?? 0
        const live = values.view.getUint32(at * zone.size + zone.live, true)
        if (live !== (counts.get(number) ?? 0)) wrong.push(number)
      }
    for (const number of wrong) {
      keyWords[0] = number
      const live = counts.get(number) ?? 0
      if (!this.#zones.lookup() || view.getUint32(zone.live, true) === live) continue
      view.setUint32(zone.live, live, true)
      this.#zones.update()
    }
  }
}
