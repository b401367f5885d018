/**
 * How many connections a zone may have. A zone that the census finds full gets a gate
 * (lowering.ts), which also holds for what it owns in other zones; until then it may overshoot.
 *
 * The module's own limit (ovs_ct_limit) is exact, but knows no owners, and walks a list of all that
 * it has counted, as often as once for each new connection (net/netfilter/nf_conncount.c). So it
 * only guards the last `limits.near` places of a zone, and counts from when it is set.
 */
import type { ZoneUse } from '../../datapath.ts'
import { findAttribute, type PayloadWriter } from '../../linux/netlink.ts'
import { hostU32 } from '../key.ts'
import { attributesOf, type Module } from '../module.ts'
import { limitAttr, limitCommand } from '../protocol.ts'
import type { Count } from './census.ts'
import type { Zones } from './zones.ts'

export const limits = { near: 4096 } as const

interface Limited {
  limit: number
  /** As the census has found. */
  live: number
  refused: number
  guard: Guard | undefined
}

/** The module's limit, while it is set. */
interface Guard {
  /** The kernel's zone. */
  readonly number: number
  readonly release: () => void
  /** What the module had counted when it was set last. */
  before: number
}

/** The limits of the agent's zones. All methods throw DatapathError. */
export class ZoneLimits {
  readonly #module: Module
  readonly #zones: Zones
  readonly #limited = new Map<number, Limited>()
  readonly #onChange: (zone: number) => void

  /** `onChange` hears of a zone that has become crowded or full, or is so no longer. */
  constructor(module: Module, zones: Zones, onChange: (zone: number) => void) {
    this.#module = module
    this.#zones = zones
    this.#onChange = onChange
  }

  /** Takes away the module's limits that an agent before has set. */
  clearInherited(): void {
    for (const number of this.#zones.numbers()) this.#remove(number)
  }

  /** Gives a zone that has `live` connections a limit, or none. */
  set(zone: number, limit: number | undefined, live: number): void {
    const known = this.#limited.get(zone)
    const limited = known ?? { limit: Number.POSITIVE_INFINITY, live, refused: 0, guard: undefined }
    this.#limited.set(zone, limited)
    this.#update(zone, limited, limit ?? Number.POSITIVE_INFINITY, this.#live(limited))
    if (limit === undefined) this.#limited.delete(zone)
  }

  /**
   * Follows what the census has found. Provisional connections can make a zone crowded, so that a local
   * sender of a SYN flood is identified. They never make it full.
   */
  follow({ open, provisional }: Count): void {
    for (const [zone, limited] of this.#limited) {
      const counted = open.get(zone) ?? 0
      const crowding = Math.min(
        counted + (provisional.get(zone) ?? 0),
        Math.ceil(limited.limit / 2),
      )
      this.#update(zone, limited, limited.limit, Math.max(counted, crowding))
    }
  }

  isFull(zone: number): boolean {
    const limited = this.#limited.get(zone)
    return limited !== undefined && limited.live >= limited.limit
  }

  /** Whether a zone has half of what it may: from then on it matters who begins its connections. */
  isCrowded(zone: number): boolean {
    const limited = this.#limited.get(zone)
    return limited !== undefined && limited.live >= limited.limit / 2
  }

  /** Whether a zone may have become crowded or full, now that the table has so many entries more. */
  mayBeReached(growth: number): boolean {
    for (const [zone, limited] of this.#limited) {
      if (limited.live >= limited.limit) continue
      const next = this.isCrowded(zone) ? limited.limit : limited.limit / 2
      if (Math.max(limited.live + growth, this.#live(limited)) >= next) return true
    }
    return false
  }

  /** Counts packets that were refused for a zone. */
  refuse(zone: number, packets: number): void {
    const limited = this.#limited.get(zone)
    if (limited !== undefined) limited.refused += packets
  }

  /** Without what gates that stand have refused; the module does not count what its limit does. */
  use(zone: number): ZoneUse | undefined {
    const limited = this.#limited.get(zone)
    return limited && { live: this.#live(limited), refused: limited.refused }
  }

  /** What the module has refused stays in its count for a while. */
  #live({ live, limit, guard }: Limited): number {
    if (guard === undefined) return live
    return Math.min(limit, live + Math.max(0, this.#count(guard.number) - guard.before))
  }

  #update(zone: number, limited: Limited, limit: number, live: number): void {
    const [wasCrowded, wasFull] = [this.isCrowded(zone), this.isFull(zone)]
    limited.limit = limit
    limited.live = live
    const room = limit - live
    const isGuarded = room > 0 && room <= limits.near && this.#module.families.limit !== 0
    if (isGuarded) this.#guard(zone, limited, room)
    if (this.isCrowded(zone) !== wasCrowded || this.isFull(zone) !== wasFull) this.#onChange(zone)
    if (isGuarded || limited.guard === undefined) return
    this.#remove(limited.guard.number)
    limited.guard.release()
    limited.guard = undefined
  }

  #guard(zone: number, limited: Limited, room: number): void {
    limited.guard ??= { ...this.#zones.hold(zone), before: 0 }
    const { guard } = limited
    guard.before = this.#count(guard.number)
    const payload = this.#about(limitCommand.set, guard.number, guard.before + room)
    this.#module.change('limit connections', this.#module.families.limit, payload)
  }

  #count(number: number): number {
    const payload = this.#about(limitCommand.get, number, 0)
    const [reply] = this.#module.query('count connections', this.#module.families.limit, payload)
    const found = reply && findAttribute(attributesOf(reply), limitAttr.zones)
    return found === undefined ? 0 : hostU32(found, 8)
  }

  #remove(number: number): void {
    const family = this.#module.families.limit
    if (family === 0) return
    this.#module.change('lift a limit', family, this.#about(limitCommand.remove, number, 0))
  }

  /** struct ovs_zone_limit: zone, limit, count. */
  #about(command: number, number: number, limit: number): PayloadWriter {
    return this.#module
      .payload(command)
      .nest(limitAttr.zones, (zones) => zones.u32(number).u32(limit).u32(0))
  }
}
