/**
 * Waypoints: the points at which a simulation resumes after a connection lookup in the datapath. The
 * preceding flow ends with `ct` and `recirculate`, and the recirculation id identifies the waypoint.
 *
 * The ids are hashes of the waypoints, so a restarted agent derives the same ids and can keep the flows.
 */
import type { CtAction } from '../../packet/ct.ts'
import { formatCt } from '../../packet/text-ct.ts'
import { type Tag, waypointsTag } from '../table/tag.ts'
import { hashText } from '../table/text-hash.ts'

/** The limits of the waypoint table. */
export const limits = {
  /** The size at which the table is cleared. Most entries then belong to deleted containers. */
  kept: 32_768,
  /** The hard limit. It is well below the number of ids, so that probing stays short. */
  waypoints: 49_152,
} as const

/** A resume point in an uplink (uplink.ts), prefixed with the packet's direction. */
export type UplinkStep = `${'in' | 'out'}:${'mayAnswer' | 'hairpinned' | 'translated'}`
/** A resume point before a load balancer's router chooses a route (balancer-ct.ts). */
export type BalancerStep = 'vip' | 'related' | 'fromMember' | 'error' | 'returned'
/** A resume point at an egress port toward a pool member (member-host.ts). */
type MemberStep = `member:${'plain' | 'afterDnat' | 'hairpin'}`

/** The state that a simulation needs to resume. */
export interface Waypoint {
  readonly step: UplinkStep | BalancerStep | MemberStep
  /** The action that the datapath has executed. */
  readonly ct: CtAction
  /** The ingress and egress port ids of each device so far, or empty if there is none. */
  readonly path: readonly (readonly [inPort: string, outPort: string])[]
  /** Whether a device generated the packet. */
  readonly generated: boolean
  /** The number of tunnels that the packet has crossed. */
  readonly tunnels: number
  /** The host that has tunneled the packet, if the rest of the path depends on it. */
  readonly fromHost?: string
  /** The id of the destination VIP, or empty. */
  readonly vip: string
}

/** The mapping between waypoints and recirculation ids. */
export class Waypoints {
  readonly #numbers = new Map<string, number>()
  readonly #byNumber = new Map<number, Waypoint>()

  /** Returns an id from 1 to 65535, or undefined if the table is full. */
  numberOf(waypoint: Waypoint): number | undefined {
    const name = JSON.stringify({ ...waypoint, ct: formatCt(waypoint.ct) })
    const known = this.#numbers.get(name)
    if (known !== undefined || this.#numbers.size >= limits.waypoints) return known
    let number = (hashText(name) % 0xffff) + 1
    while (this.#byNumber.has(number)) number = (number % 0xffff) + 1
    this.#numbers.set(name, number)
    this.#byNumber.set(number, waypoint)
    return number
  }

  at(number: number): Waypoint | undefined {
    return this.#byNumber.get(number)
  }

  /** Clears the table if it has grown too large. Returns the tags to invalidate. */
  sweep(): readonly Tag[] {
    if (this.#numbers.size < limits.kept) return []
    this.#numbers.clear()
    this.#byNumber.clear()
    return [waypointsTag]
  }
}
