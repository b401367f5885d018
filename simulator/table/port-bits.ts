/**
 * The prefix length that distinguishes a port from those that rules and VIPs match. Replies go to ephemeral
 * ports and scans go to all ports, so flows that match the whole port would serve one connection each. Only
 * three lengths are used, because each one adds masks.
 */

import type { Range } from '../../packet/guard.ts'
import type { Exclusions } from './guard.ts'

export type PortBits = 1 | 8 | 16

/** Lower ports are matched exactly. They may be ICMP codes, which a datapath cannot match by prefix. */
const firstWidened = 0x100
/** Returns a prefix length such that the ports with that prefix are all inside the range or all outside it. */
export function bitsForRange(port: number, first: number, last: number): PortBits {
  if (port < firstWidened) return 16
  if (isUndivided(port & 0x8000, port | 0x7fff, first, last)) return 1
  return isUndivided(port & 0xff00, port | 0xff, first, last) ? 8 : 16
}

function isUndivided(low: number, high: number, first: number, last: number): boolean {
  return last < low || first > high || (first <= low && last >= high)
}

/** The equivalent of `bitsForRange` for a set of single ports. */
export class NamedPorts {
  /** The 8-bit and 1-bit prefixes of the ports. */
  readonly #blocks = new Set<number>()
  readonly #halves = new Set<number>()

  readonly #ports = new Set<number>()
  #ranges: readonly Range[] | undefined

  add(port: number): void {
    this.#ports.add(port)
    this.#ranges = undefined
    this.#blocks.add(port >>> 8)
    this.#halves.add(port >>> 15)
  }

  bitsFor(port: number): PortBits {
    if (port < firstWidened || this.#blocks.has(port >>> 8)) return 16
    return this.#halves.has(port >>> 15) ? 8 : 1
  }

  /** Excludes and names the ports. */
  guard(exclusions: Exclusions): void {
    this.#ranges ??= [...this.#ports].map((port) => ({ first: BigInt(port), last: BigInt(port) }))
    exclusions.excludeAll(this.#ranges)
    exclusions.named.add(this.#ranges)
  }
}
