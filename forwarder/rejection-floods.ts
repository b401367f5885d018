/**
 * Protection of the agent against floods of rejected packets. The datapath passes each such packet to the agent, which
 * sends the error. If a port sends far more than it can get errors for, the datapath drops them itself for a while.
 */
import type { Zone } from '../simulator/state/zones.ts'
import { rejectionsTag, type Tag } from '../simulator/table/tag.ts'

/** The definition of a flood. */
export const limits = {
  /** The number of packets without an error in one period. A client that retries in a loop stays below it. */
  packets: 2_000,
  periodMs: 1_000,
  /** The time for which the port gets no errors. */
  mutedMs: 10_000,
} as const

/** Maintains `isMuted` of the ports' zones. The methods return the tags of the flows that depend on it. */
export class RejectionFloods {
  readonly #counts = new Map<Zone, number>()
  #periodEndMs = 0
  /** The time at which each muted port gets errors again. */
  readonly #muted = new Map<Zone, number>()

  count(zone: Zone, nowMs: number): readonly Tag[] {
    if (nowMs >= this.#periodEndMs) {
      this.#counts.clear()
      this.#periodEndMs = nowMs + limits.periodMs
    }
    const count = (this.#counts.get(zone) ?? 0) + 1
    this.#counts.set(zone, count)
    if (count < limits.packets || zone.isMuted) return []
    zone.isMuted = true
    this.#muted.set(zone, nowMs + limits.mutedMs)
    return [rejectionsTag(zone.number)]
  }

  tick(nowMs: number): readonly Tag[] {
    const tags: Tag[] = []
    for (const [zone, endMs] of this.#muted) {
      if (endMs > nowMs) break
      this.#muted.delete(zone)
      zone.isMuted = false
      tags.push(rejectionsTag(zone.number))
    }
    return tags
  }
}
