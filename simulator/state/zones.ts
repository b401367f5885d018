/**
 * Numbers for zones: one for each port, bridge and router that has filters or might get some, and
 * one more for each VLAN of a bridge that tells them apart.
 */

import type { Memberships } from '../table/group-table.ts'
import { hashText } from '../table/text-hash.ts'
import { zoneIpv6 } from './entry.ts'
import type { FlowState } from './flow-state.ts'
import type { NearEnds } from './local-endpoints.ts'
import { Waypoints } from './waypoints.ts'

export type ZoneKind = 'port' | 'bridge' | 'router'

/** Where connections are told apart: one for each port, bridge and router. */
export interface Zone {
  readonly number: number
  readonly kind: ZoneKind
  /** Of the port or device. */
  readonly id: string
  /** 0 where VLANs are not told apart, and for untagged frames. */
  readonly vlan: number
  /** What the datapath calls it, where that tracks its connections: the same on all hosts. */
  readonly tracked: number
  /** Whether the datapath keeps its translations: those of an uplink's chains, or of a router's balancer. */
  isInDatapath: boolean
  /** Of a balancer that is not: between whom the datapath keeps them all the same. */
  near: NearEnds | undefined
  readonly state: FlowState
  readonly memberships: Memberships
  readonly zones: Zones
}

/**
 * The datapath's zones for one of ours. Of an uplink: connections that began on their way `out`, or `in`,
 * and the source NAT of those that come back in. Of a balancer: members, and the router's own address.
 */
export const ctZones = {
  port: ['out', 'in', 'hairpin'],
  router: ['balance', 'source'],
  bridge: [],
} as const
export type CtZone = (typeof ctZones)[ZoneKind][number]

/** Its number there: the same for all agents. */
export function ctZoneOf({ tracked }: Pick<Zone, 'tracked'>, which: CtZone): number {
  return hashText(which, tracked)
}

/** What other hosts call a zone. */
export function zoneName({ id, vlan }: Zone): string {
  return vlan === 0 ? id : `${id}/${vlan}`
}

/** A zone with those of its VLANs. */
interface Numbered extends Zone {
  readonly vlans: Map<number, Zone>
}

export class Zones {
  readonly #state: FlowState
  readonly #memberships: Memberships
  readonly #byName = new Map<string, Numbered>()
  readonly #byNumber = new Map<number, Zone>()
  /** Made when it is asked for. */
  #ofDatapath: Map<number, { readonly zone: Zone; readonly which?: CtZone }> | undefined
  #count = 0
  /** Whether the datapath remembers the connections of containers' own ports. */
  tracksPorts = false
  /** Whether it needs a separate flow for the SYN, because its tracker would accept any first segment. */
  separatesOpening = false
  readonly waypoints = new Waypoints()

  constructor(state: FlowState, memberships: Memberships) {
    this.#state = state
    this.#memberships = memberships
  }

  /** The zone of a port or device; it keeps its connections when the port or device is replaced. */
  of(kind: ZoneKind, id: string): Zone {
    const known = this.#byName.get(`${kind} ${id}`)
    if (known !== undefined) return known
    const zone = this.#make(kind, id, 0)
    this.#byName.set(`${kind} ${id}`, zone)
    this.#ofDatapath = undefined
    return zone
  }

  /** The zone of a name that `zoneName` gave. */
  find(kind: ZoneKind, name: string): Zone | undefined {
    const [id = '', vlan] = name.split('/')
    const zone = this.#byName.get(`${kind} ${id}`)
    return vlan === undefined || zone === undefined ? zone : this.inVlan(zone, Number(vlan) & 0xfff)
  }

  /** The zone of one VLAN within a bridge's or port's. */
  inVlan(zone: Zone, vlan: number): Zone {
    if (vlan === zone.vlan) return zone
    const whole = this.#byName.get(`${zone.kind} ${zone.id}`)
    const known = whole?.vlans.get(vlan)
    if (known !== undefined) return known
    const made = this.#make(zone.kind, zone.id, vlan)
    whole?.vlans.set(vlan, made)
    return made
  }

  #make(kind: ZoneKind, id: string, vlan: number): Numbered {
    const number = ++this.#count
    const shared = { state: this.#state, memberships: this.#memberships, zones: this }
    const tracked = hashText(id)
    const zone = {
      number,
      kind,
      id,
      vlan,
      tracked,
      isInDatapath: false,
      near: undefined,
      ...shared,
      vlans: new Map<number, Zone>(),
    }
    this.#byNumber.set(number, zone)
    return zone
  }

  /** The zone that the datapath knows under a number: `which` is undefined for that of `track`. */
  ofDatapath(number: number): { readonly zone: Zone; readonly which?: CtZone } | undefined {
    this.#ofDatapath ??= new Map(
      [...this.#byName.values()].flatMap((zone) => [
        ...(zone.kind === 'port' ? [[zone.tracked, { zone }] as const] : []),
        ...ctZones[zone.kind].map((which) => [ctZoneOf(zone, which), { zone, which }] as const),
      ]),
    )
    return this.#ofDatapath.get(number)
  }

  /** The zone that an entry of either family is of. */
  at(number: number): Zone | undefined {
    return this.#byNumber.get(number & ~zoneIpv6)
  }

  /** The object is gone, and with it the connections that its chains knew. */
  drop(kind: string, id: string): void {
    const zone = this.#byName.get(`${kind} ${id}`)
    if (zone === undefined) return
    this.#byName.delete(`${kind} ${id}`)
    this.#ofDatapath = undefined
    for (const { number } of [zone, ...zone.vlans.values()]) {
      this.#byNumber.delete(number)
      this.#state.forget(number)
    }
  }
}
