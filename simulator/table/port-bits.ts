/**
 * How many of a port's first bits tell it from the ports that rules and VIPs name. Answers come to
 * whatever port a client has picked, from 32768 on: flows that read all of it would serve one connection
 * each. There are only three lengths, since each makes masks of its own.
 */

export type PortBits = 1 | 8 | 16

/** Linux's lowest, ip_local_port_range; others begin higher. */
const firstEphemeral = 0x8000

/** For the ports from `first` to `last`: all ports that agree in so many bits are in it, or none is. */
export function bitsForRange(port: number, first: number, last: number): PortBits {
  if (port < firstEphemeral) return 16
  if (isUndivided(firstEphemeral, 0xffff, first, last)) return 1
  return isUndivided(port & 0xff00, port | 0xff, first, last) ? 8 : 16
}

function isUndivided(low: number, high: number, first: number, last: number): boolean {
  return last < low || first > high || (first <= low && last >= high)
}

/** The same for single ports. */
export class NamedPorts {
  /** The first 8 bits of those that a client may pick. */
  readonly #blocks = new Set<number>()

  add(port: number): void {
    if (port >= firstEphemeral) this.#blocks.add(port >>> 8)
  }

  bitsFor(port: number): PortBits {
    if (port < firstEphemeral || this.#blocks.has(port >>> 8)) return 16
    return this.#blocks.size === 0 ? 1 : 8
  }
}
