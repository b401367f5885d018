/**
 * The queue of packets that wait for address resolution. A next hop is requested immediately and then every
 * second. A packet waits for at most three seconds.
 */
import type { Offload } from '../datapath/datapath.ts'
import type { FlowKey } from '../packet/flow-key.ts'
import type { AnyAddress, Tag } from '../simulator/table/tag.ts'
import type { Missing } from '../simulator/walk/outcome.ts'

/** The sizes and timers of the queue. */
export const limits = {
  packets: 256,
  /** The number of packets per next hop. */
  packetsPerHop: 64,
  waitMs: 3_000,
  askMs: 1_000,
} as const

/** A packet with the data to simulate it again. It refers to ports by id, because they may be replaced. */
export interface ParkedPacket {
  readonly packet: Uint8Array
  readonly offload: Offload | undefined
  readonly key: FlowKey
  /** The ingress port, the egress port of a generated packet, or empty for a tunneled packet. */
  readonly start: string
  readonly generated: boolean
  readonly endsMs: number
  /** Whether the packet has already waited for flow state and must not wait again. */
  readonly hasWaited?: boolean
}

/** A pending address resolution and the packets that wait for it. */
export interface Ask {
  readonly port: string
  readonly address: AnyAddress
  readonly tag: Tag
  nextMs: number
  packets: ParkedPacket[]
}

/** The parked packets by next hop. */
export class Parking {
  readonly #asks = new Map<Tag, Ask>()
  #count = 0

  /** The number of parked packets. */
  get count(): number {
    return this.#count
  }

  /** Parks a packet. Returns the resolution if it is new, `asked` if it is pending, or `full`. */
  park(missing: Missing, packet: ParkedPacket, nowMs: number): 'asked' | 'full' | Ask {
    const known = this.#asks.get(missing.tag)
    if (this.#count >= limits.packets || (known?.packets.length ?? 0) >= limits.packetsPerHop)
      return 'full'
    this.#count++
    if (known !== undefined) {
      known.packets.push(packet)
      return 'asked'
    }
    const { port, address, tag } = missing
    const ask = { port: port.id, address, tag, nextMs: nowMs + limits.askMs, packets: [packet] }
    this.#asks.set(tag, ask)
    return ask
  }

  /** Releases the packets that wait for a tag. */
  release(tag: Tag): readonly ParkedPacket[] {
    const ask = this.#asks.get(tag)
    if (ask === undefined) return []
    this.#asks.delete(tag)
    this.#count -= ask.packets.length
    return ask.packets
  }

  /** Releases all packets. */
  releaseAll(): readonly ParkedPacket[] {
    return [...this.#asks.keys()].flatMap((tag) => this.release(tag))
  }

  /** Returns the resolutions whose request must be repeated. */
  due(nowMs: number): readonly Ask[] {
    const due = [...this.#asks.values()].filter(({ nextMs }) => nextMs <= nowMs)
    for (const ask of due) ask.nextMs = nowMs + limits.askMs
    return due
  }

  /** Removes and returns the expired packets, each with its unresolved next hop. */
  expired(nowMs: number): readonly (readonly [Ask, ParkedPacket])[] {
    const expired: [Ask, ParkedPacket][] = []
    for (const ask of this.#asks.values()) {
      const left = ask.packets.filter(({ endsMs }) => endsMs > nowMs)
      if (left.length === ask.packets.length) continue
      for (const packet of ask.packets) if (packet.endsMs <= nowMs) expired.push([ask, packet])
      this.#count -= ask.packets.length - left.length
      ask.packets = left
      if (left.length === 0) this.#asks.delete(ask.tag)
    }
    return expired
  }

  /** Returns the time of the next timer, or Infinity if no packet is waiting. */
  nextMs(): number {
    let next = Number.POSITIVE_INFINITY
    for (const ask of this.#asks.values())
      next = Math.min(next, ask.nextMs, ask.packets[0]?.endsMs ?? next)
    return next
  }
}
