/**
 * How many connections each zone may have: one port must not take the others' place. The programs
 * count those that begin and those that close; sweep.ts finds those that time has ended.
 */
import { DatapathError, type ZoneUse } from '../../datapath.ts'
import type { BpfMap } from '../bpf.ts'
import { zone } from '../layout.ts'

export class ZoneLimits {
  readonly #zones: BpfMap
  /** Those that this process has given a limit. */
  readonly #own = new Set<number>()

  constructor(zones: BpfMap) {
    this.#zones = zones
  }

  /** Undefined takes the limit away. More zones than there can be vports get none. */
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

  /** Those of ports that went while no agent ran; whether there were any. */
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

  /** Writes down how many open connections the zones were found to have. */
  correct(counts: ReadonlyMap<number, number>): void {
    const { keyWords, valueView: view } = this.#zones
    for (const [number = 0] of [...this.#zones.keys()]) {
      keyWords[0] = number
      const live = counts.get(number) ?? 0
      if (!this.#zones.lookup() || view.getUint32(zone.live, true) === live) continue
      view.setUint32(zone.live, live, true)
      this.#zones.update()
    }
  }
}
