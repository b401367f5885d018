/**
 * The sharing of the port proxy's connections. While there is room, any client may use it. Afterwards a new connection
 * displaces the oldest one of the port, and then of the client, that has the most, so that none locks the others out.
 */
import { parseIpv6 } from '../../packet/address.ts'
import { largest } from '../../runtime/offenders.ts'

/** A connection, or one direction of it. */
export interface SlotUser {
  /** The host port. */
  readonly port: number
  /** The client, as `sourceOf` returns it. */
  readonly source: string
  readonly reset: () => void
}

interface PortUse {
  size: number
  /** The connections of each client address, the oldest first. */
  readonly sources: Map<string, Set<SlotUser>>
}

/** A number of slots that all published ports share. */
export class ProxySlots {
  readonly #onFull: (port: number) => void
  readonly #max: number
  readonly #maxPerPort: number
  readonly #ports = new Map<number, PortUse>()
  #size = 0

  /** `onFull` receives each host port that loses or is refused a connection. */
  constructor(onFull: (port: number) => void, max: number, maxPerPort = max) {
    this.#onFull = onFull
    this.#max = max
    this.#maxPerPort = maxPerPort
  }

  /** Gives a connection a slot. Resets it and returns false if its own port and client already have the most. */
  take(user: SlotUser): boolean {
    const { port, source } = user
    const use: PortUse = this.#ports.get(port) ?? { size: 0, sources: new Map() }
    if (use.sources.get(source)?.has(user)) return true
    if (use.size >= this.#maxPerPort || this.#size >= this.#max) {
      const [, fullest = use] = largest(this.#ports, use.size + 1) ?? []
      const own = fullest === use ? (use.sources.get(source)?.size ?? 0) + 1 : 0
      const [, [loser = user] = []] = largest(fullest.sources, own) ?? []
      this.#onFull(loser.port)
      this.release(loser)
      loser.reset()
      if (loser === user) return false
    }
    this.#ports.set(port, use)
    use.sources.set(source, (use.sources.get(source) ?? new Set<SlotUser>()).add(user))
    use.size++
    this.#size++
    return true
  }

  /** Frees the slot of a connection, if it has one. */
  release(user: SlotUser): void {
    const use = this.#ports.get(user.port)
    const users = use?.sources.get(user.source)
    if (use === undefined || users?.delete(user) !== true) return
    if (users.size === 0) use.sources.delete(user.source)
    if (--use.size === 0) this.#ports.delete(user.port)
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
