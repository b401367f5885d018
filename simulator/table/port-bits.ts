/**
 * How many of a port's first bits tell it from the ports that rules and VIPs name. Answers come to
 * whatever port a client has picked, and a scan to all: flows that read all of it would serve one
 * connection each. There are only three lengths, since each makes masks of its own.
 */

export type PortBits = 1 | 8 | 16

/** Lower ones are read whole: they may be codes of ICMP, which have no first 8 bits in a datapath. */
const firstWidened = 0x100

/** For the ports from `first` to `last`: all ports that agree in so many bits are in it, or none is. */
export function bitsForRange(port: number, first: number, last: number): PortBits {
  if (port < firstWidened) return 16
  if (isUndivided(port & 0x8000, port | 0x7fff, first, last)) return 1
  return isUndivided(port & 0xff00, port | 0xff, first, last) ? 8 : 16
}

function isUndivided(low: number, high: number, first: number, last: number): boolean {
  return last < low || first > high || (first <= low && last >= high)
}

/** The same for single ports. */
export class NamedPorts {
  /** Their first 8 bits, and their first bit. */
  readonly #blocks = new Set<number>()
  readonly #halves = new Set<number>()

  add(port: number): void {
    this.#blocks.add(port >>> 8)
    this.#halves.add(port >>> 15)
  }

  bitsFor(port: number): PortBits {
    if (port < firstWidened || this.#blocks.has(port >>> 8)) return 16
    return this.#halves.has(port >>> 15) ? 8 : 1
  }
}
