/**
 * Connection tracking zones. Each port, bridge and router has a zone, and a VLAN-aware bridge has another for
 * each VLAN.
 */

import type { PoolChoice } from '../../packet/ct.ts'
import type { FlowKey } from '../../packet/flow-key.ts'
import type { Memberships } from '../table/group-table.ts'
import { hashText } from '../table/text-hash.ts'
import { zoneIpv6 } from './entry.ts'
import type { FlowState } from './flow-state.ts'
import { Waypoints } from './waypoints.ts'

/** The kind of object that owns a zone. */
export type ZoneKind = 'port' | 'bridge' | 'router'

/** A namespace for connections. */
export interface Zone {
  readonly number: number
  readonly kind: ZoneKind
  /** The id of the port or device. */
  readonly id: string
  /** 0 for untagged frames and for bridges that are not VLAN-aware. */
  readonly vlan: number
  /** The zone's number in the datapath, which is equal on all hosts. */
  readonly tracked: number
  /** Whether the datapath performs the NAT of this uplink or load balancer. */
  isInDatapath: boolean
  /** Whether this port's rejected packets are dropped without an error, because it sends a flood of them. */
  isMuted: boolean
  /** Whether a member of this router's load balancer is not on one of its bridges. */
  hasDistantMembers: boolean
  readonly state: FlowState
  readonly memberships: Memberships
  readonly zones: Zones
}

/**
 * The datapath zones for each kind of zone. An uplink has one for outbound connections, one for inbound
 * connections and one for hairpin SNAT.
 */
export const ctZones = {
  port: ['out', 'in', 'hairpin'],
  router: ['balance'],
  bridge: [],
} as const
/** One of the datapath zones in `ctZones`. */
export type CtZone = (typeof ctZones)[ZoneKind][number]

/** Returns the number of a datapath zone, which is equal in all agents. */
export function ctZoneOf({ tracked }: Pick<Zone, 'tracked'>, which: CtZone): number {
  return hashText(which, tracked)
}

/** Returns the name of a zone in replication messages. */
export function zoneName({ id, vlan }: Zone): string {
  return vlan === 0 ? id : `${id}/${vlan}`
}

/** A zone with the zones of its VLANs. */
interface Numbered extends Zone {
  readonly vlans: Map<number, Zone>
}

/** The registry of all zones. */
export class Zones {
  readonly #state: FlowState
  readonly #memberships: Memberships
  readonly #byName = new Map<string, Numbered>()
  readonly #byNumber = new Map<number, Zone>()
  /** Built on demand. */
  #ofDatapath: Map<number, { readonly zone: Zone; readonly which?: CtZone }> | undefined
  #count = 0
  /** Whether the datapath tracks the connections of containers' ports. */
  tracksPorts = false
  /** Whether the SYN needs a separate flow, because the datapath's tracker would accept any first segment. */
  separatesOpening = false
  /** Whether a fragment that splits its transport header matches no flow of the datapath. */
  checksFragments = false
  readonly waypoints = new Waypoints()
  /**
   * Set if the datapath checks the TLS server names of tracked ports. Returns whether the connection of a client's
   * packet can continue with some names.
   */
  keepsName: ((zone: Zone, key: FlowKey, names: readonly string[]) => boolean) | undefined
  /** Returns the id of the member that the datapath would choose for a packet. Traces use it. */
  memberFor: ((pool: PoolChoice, key: FlowKey) => string | undefined) | undefined

  constructor(state: FlowState, memberships: Memberships) {
    this.#state = state
    this.#memberships = memberships
  }

  /** Returns the zone of a port or device. The zone and its connections survive a replacement of the object. */
  of(kind: ZoneKind, id: string): Zone {
    const known = this.#byName.get(`${kind} ${id}`)
    if (known !== undefined) return known
    const zone = this.#make(kind, id, 0)
    this.#byName.set(`${kind} ${id}`, zone)
    this.#ofDatapath = undefined
    return zone
  }

  /** Returns the zone for a name from `zoneName`. */
  find(kind: ZoneKind, name: string): Zone | undefined {
    const [id = '', vlan] = name.split('/')
    const zone = this.#byName.get(`${kind} ${id}`)
    return vlan === undefined || zone === undefined ? zone : this.inVlan(zone, Number(vlan) & 0xfff)
  }

  /** Returns the zone of one VLAN within a bridge's or port's zone. */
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
      isMuted: false,
      hasDistantMembers: false,
      ...shared,
      vlans: new Map<number, Zone>(),
    }
    this.#byNumber.set(number, zone)
    return zone
  }

  /** Returns the zone for a datapath zone number. `which` is undefined for the zone of `track` actions. */
  ofDatapath(number: number): { readonly zone: Zone; readonly which?: CtZone } | undefined {
    this.#ofDatapath ??= new Map(
      [...this.#byName.values()].flatMap((zone) => [
        ...(zone.kind === 'port' ? [[zone.tracked, { zone }] as const] : []),
        ...ctZones[zone.kind].map((which) => [ctZoneOf(zone, which), { zone, which }] as const),
      ]),
    )
    return this.#ofDatapath.get(number)
  }

  /** Returns the zone for an entry's zone number of either IP family. */
  at(number: number): Zone | undefined {
    return this.#byNumber.get(number & ~zoneIpv6)
  }

  /** Deletes the zone of a removed object, with its connections. */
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
