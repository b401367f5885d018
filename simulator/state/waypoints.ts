/**
 * Where a walk goes on when the datapath has looked for a packet's connection. The flow that leads there
 * ends with `ct` and `recirculate`, and the number of the recirculation names the waypoint.
 *
 * Numbers are hashes of what waypoints say, so the next agent finds the same ones and keeps the flows.
 */
import type { CtAction } from '../../packet/ct.ts'
import { formatCt } from '../../packet/text-ct.ts'
import { type Tag, waypointsTag } from '../table/tag.ts'
import { hashText } from '../table/text-hash.ts'

export const limits = {
  /** With more, all are forgotten: most are then of containers that are gone. */
  kept: 32_768,
  /** Below the count of numbers, so that a free one is found soon. */
  waypoints: 49_152,
} as const

/** Of an uplink (uplink.ts): the packet comes in by it, or leaves by it. */
export type UplinkStep = `${'in' | 'out'}:${'mayAnswer' | 'hairpinned' | 'translated'}`
/** Of a router's balancer (balancer-ct.ts). */
export type BalancerStep = 'vip' | 'toRouter' | 'fromMember' | 'balanced'

export interface Waypoint {
  readonly step: UplinkStep | BalancerStep
  /** What the datapath has done. */
  readonly ct: CtAction
  /** For each device so far, the ids of the ports that the packet came in by and left by; empty for none. */
  readonly path: readonly (readonly [inPort: string, outPort: string])[]
  /** A device made the packet. */
  readonly generated: boolean
  /** Tunnels that it has come through. */
  readonly tunnels: number
  /** Id of the VIP that it was sent to; else empty. */
  readonly vip: string
}

export class Waypoints {
  readonly #numbers = new Map<string, number>()
  readonly #byNumber = new Map<number, Waypoint>()

  /** From 1 to 65535; undefined when there is no room for a new one. */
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

  /** Forgets all when there are too many; the tags of the flows that must go then. */
  sweep(): readonly Tag[] {
    if (this.#numbers.size < limits.kept) return []
    this.#numbers.clear()
    this.#byNumber.clear()
    return [waypointsTag]
  }
}
