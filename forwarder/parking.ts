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
  retryMs: 1_000,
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
export interface Resolution {
  readonly port: string
  readonly address: AnyAddress
  readonly tag: Tag
  nextMs: number
  packets: ParkedPacket[]
}

/** The parked packets by next hop. */
export class Parking {
  readonly #resolutions = new Map<Tag, Resolution>()
  #count = 0

  /** The number of parked packets. */
  get count(): number {
    return this.#count
  }

  /** Parks a packet. Returns the resolution if it is new, `asked` if it is pending, or `full`. */
  park(missing: Missing, packet: ParkedPacket, nowMs: number): 'asked' | 'full' | Resolution {
    const known = this.#resolutions.get(missing.tag)
    if (this.#count >= limits.packets || (known?.packets.length ?? 0) >= limits.packetsPerHop)
      return 'full'
    this.#count++
    if (known !== undefined) {
      known.packets.push(packet)
      return 'asked'
    }
    const { port, address, tag } = missing
    const resolution = {
      port: port.id,
      address,
      tag,
      nextMs: nowMs + limits.retryMs,
      packets: [packet],
    }
    this.#resolutions.set(tag, resolution)
    return resolution
  }

  /** Releases the packets that wait for a tag. */
  release(tag: Tag): readonly ParkedPacket[] {
    const resolution = this.#resolutions.get(tag)
    if (resolution === undefined) return []
    this.#resolutions.delete(tag)
    this.#count -= resolution.packets.length
    return resolution.packets
  }

  /** Releases all packets. */
  releaseAll(): readonly ParkedPacket[] {
    return [...this.#resolutions.keys()].flatMap((tag) => this.release(tag))
  }

  /** Returns the resolutions whose request must be repeated. */
  due(nowMs: number): readonly Resolution[] {
    const due = [...this.#resolutions.values()].filter(({ nextMs }) => nextMs <= nowMs)
    for (const resolution of due) resolution.nextMs = nowMs + limits.retryMs
    return due
  }

  /** Removes and returns the expired packets, each with its unresolved next hop. */
  expired(nowMs: number): readonly (readonly [Resolution, ParkedPacket])[] {
    const expired: [Resolution, ParkedPacket][] = []
    for (const resolution of this.#resolutions.values()) {
      const left = resolution.packets.filter(({ endsMs }) => endsMs > nowMs)
      if (left.length === resolution.packets.length) continue
      for (const packet of resolution.packets)
        if (packet.endsMs <= nowMs) expired.push([resolution, packet])
      this.#count -= resolution.packets.length - left.length
      resolution.packets = left
      if (left.length === 0) this.#resolutions.delete(resolution.tag)
    }
    return expired
  }

  /** Returns the time of the next timer, or Infinity if no packet is waiting. */
  nextMs(): number {
    let next = Number.POSITIVE_INFINITY
    for (const resolution of this.#resolutions.values())
      next = Math.min(next, resolution.nextMs, resolution.packets[0]?.endsMs ?? next)
    return next
  }
}
