/**
 * Per-zone connection limits. A zone that the census finds full gets a gate (see lowering.ts), which also
 * covers the connections that it owns in other zones. Until then it may overshoot.
 *
 * The module's limit (ovs_ct_limit) is exact, but it has no concept of owners, and it may walk a list of all
 * counted connections for every new one (net/netfilter/nf_conncount.c). It is therefore used only for the
 * last `limits.guarded` connections of a zone, and counts from the moment when it is set.
 */
import type { ZoneUse } from '../../datapath.ts'
import { findAttribute, type PayloadWriter } from '../../linux/netlink.ts'
import { hostU32 } from '../key.ts'
import { attributesOf, type Module } from '../module.ts'
import { limitAttr, limitCommand } from '../protocol.ts'
import type { Count } from './census.ts'
import type { Zones } from './zones.ts'

/** The number of connections below a zone's limit at which the module's limit is set. */
export const limits = { guarded: 4096 } as const

interface Limited {
  limit: number
  /** The count of the last census. */
  live: number
  refused: number
  guard: Guard | undefined
}

/** The module's limit, while it is set. */
interface Guard {
  /** The kernel's zone. */
  readonly number: number
  readonly release: () => void
  /** The module's count when its limit was last set. */
  before: number
}

/** The limits of the agent's zones. All methods throw DatapathError. */
export class ZoneLimits {
  readonly #module: Module
  readonly #zones: Zones
  readonly #limited = new Map<number, Limited>()
  readonly #onChange: (zone: number) => void

  /** `onChange` is called when a zone enters or leaves the crowded or full state. */
  constructor(module: Module, zones: Zones, onChange: (zone: number) => void) {
    this.#module = module
    this.#zones = zones
    this.#onChange = onChange
  }

  /** Removes the module's limits that a previous agent has set. */
  clearInherited(): void {
    for (const number of this.#zones.numbers()) this.#remove(number)
  }

  /** Sets or removes the limit of a zone that has `live` connections. */
  set(zone: number, limit: number | undefined, live: number): void {
    const known = this.#limited.get(zone)
    const limited = known ?? { limit: Number.POSITIVE_INFINITY, live, refused: 0, guard: undefined }
    this.#limited.set(zone, limited)
    this.#update(zone, limited, limit ?? Number.POSITIVE_INFINITY, this.#live(limited))
    if (limit === undefined) this.#limited.delete(zone)
  }

  /**
   * Applies the result of a census. Provisional connections can make a zone crowded, so that a local sender
   * of a SYN flood is identified. They never make it full.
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

  /** Returns whether a zone has reached half of its limit. From then on, connections are attributed to owners. */
  isCrowded(zone: number): boolean {
    const limited = this.#limited.get(zone)
    return limited !== undefined && limited.live >= limited.limit / 2
  }

  /** Returns whether a zone may have become crowded or full, given this growth of the table. */
  mayBeReached(growth: number): boolean {
    for (const [zone, limited] of this.#limited) {
      if (limited.live >= limited.limit) continue
      const next = this.isCrowded(zone) ? limited.limit : limited.limit / 2
      if (Math.max(limited.live + growth, this.#live(limited)) >= next) return true
    }
    return false
  }

  /** Counts packets that were dropped at a zone's limit. */
  countDrops(zone: number, packets: number): void {
    const limited = this.#limited.get(zone)
    if (limited !== undefined) limited.refused += packets
  }

  /** Returns a zone's usage, without the drops of existing gates. The module does not count drops at its limit. */
  use(zone: number): ZoneUse | undefined {
    const limited = this.#limited.get(zone)
    return limited && { live: this.#live(limited), refused: limited.refused }
  }

  /** Estimates the live count. Connections that the module has dropped stay in its count for a while. */
  #live({ live, limit, guard }: Limited): number {
    if (guard === undefined) return live
    return Math.min(limit, live + Math.max(0, this.#count(guard.number) - guard.before))
  }

  #update(zone: number, limited: Limited, limit: number, live: number): void {
    const wasCrowded = this.isCrowded(zone)
    const wasFull = this.isFull(zone)
    limited.limit = limit
    limited.live = live
    const room = limit - live
    const isGuarded = room > 0 && room <= limits.guarded && this.#module.families.limit !== 0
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
    this.#module.change(
      'remove a connection limit',
      family,
      this.#about(limitCommand.remove, number, 0),
    )
  }

  /** struct ovs_zone_limit: zone, limit, count. */
  #about(command: number, number: number, limit: number): PayloadWriter {
    return this.#module
      .payload(command)
      .nest(limitAttr.zones, (zones) => zones.u32(number).u32(limit).u32(0))
  }
}
