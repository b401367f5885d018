/**
 * The sharing of the port proxy's connections. While there is room, any client may use it. Afterwards a new connection
 * displaces the oldest one of the port, and then of the client, that has the most, so that none locks the others out.
 */
import { parseIpv6 } from '../packet/address.ts'
import { largest, Offenders } from '../runtime/offenders.ts'

/** The numbers of proxied connections. */
export const limits = {
  perPort: 1_024,
  all: 4_096,
} as const

/** The part of a socket that the slots need. */
export interface ProxyClient {
  resetAndDestroy(): unknown
  once(event: 'close', listener: () => void): unknown
}

interface PortUse {
  size: number
  /** The connections of each client address, the oldest first. */
  readonly sources: Map<string, Set<ProxyClient>>
}

/** The proxied connections of all published ports. */
export class ProxySlots {
  /** The host ports that have lost or been refused a connection. */
  readonly full = new Offenders<number>()
  readonly #max: number
  readonly #ports = new Map<number, PortUse>()
  #size = 0

  constructor(max: number) {
    this.#max = Math.min(max, limits.all)
  }

  /** Gives a new connection a slot. Returns false if its own port and client already have the most. */
  take(client: ProxyClient, port: number, source: string, nowMs: number): boolean {
    const use = this.#ports.get(port) ?? { size: 0, sources: new Map() }
    if (use.size >= limits.perPort || this.#size >= this.#max) {
      const [fullest = port, other = use] = largest(this.#ports, use.size + 1) ?? []
      const own = other === use ? (use.sources.get(source)?.size ?? 0) + 1 : 0
      const [heaviest = '', [oldest] = []] = largest(other.sources, own) ?? []
      this.full.note(fullest, nowMs)
      if (oldest === undefined) return false
      this.#release(oldest, fullest, heaviest)
      oldest.resetAndDestroy()
    }
    this.#ports.set(port, use)
    use.sources.set(source, (use.sources.get(source) ?? new Set()).add(client))
    use.size++
    this.#size++
    client.once('close', () => this.#release(client, port, source))
    return true
  }

  #release(client: ProxyClient, port: number, source: string): void {
    const use = this.#ports.get(port)
    const clients = use?.sources.get(source)
    if (use === undefined || clients?.delete(client) !== true) return
    if (clients.size === 0) use.sources.delete(source)
    if (--use.size === 0) this.#ports.delete(port)
    this.#size--
  }
}

/**
 * Returns the client behind an IPv6 address. One machine can use a whole /64. All programs of this host share `::1`,
 * which no remote client can have.
 */
export function sourceOf(address: string): string {
  const value = parseIpv6(address.replace(/%.*/, ''))
  return value === undefined || value === 1n ? address : (value >> 64n).toString(16)
}
