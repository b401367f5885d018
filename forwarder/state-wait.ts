/**
 * The queue of packets that may have overtaken their flow state. A packet is released when any key that it
 * failed to find arrives, and is processed without the state after its deadline.
 */

import type { Tag } from '../simulator/table/tag.ts'
import type { ParkedPacket } from './parking.ts'

/** The size of the queue. */
export const limits = {
  packets: 256,
} as const

interface Waiting {
  readonly packet: ParkedPacket
  readonly tags: readonly Tag[]
  readonly endsMs: number
}

/** The packets that wait for flow state. */
export class StateWaiting {
  #waiting: Waiting[] = []
  #released = 0
  #expired = 0

  get count(): number {
    return this.#waiting.length
  }

  /** The numbers of packets that were released and that expired. */
  get counters(): { readonly released: number; readonly expired: number } {
    return { released: this.#released, expired: this.#expired }
  }

  /** Queues a packet until `endsMs`. Returns false if the queue is full. */
  add(packet: ParkedPacket, tags: readonly Tag[], endsMs: number): boolean {
    if (this.#waiting.length >= limits.packets) return false
    this.#waiting.push({ packet, tags, endsMs })
    return true
  }

  /** Releases the packets that wait for one of the tags. */
  release(tags: readonly Tag[]): readonly ParkedPacket[] {
    if (this.#waiting.length === 0 || tags.length === 0) return none
    const changed = new Set(tags)
    return this.#take((waiting) => waiting.tags.some((tag) => changed.has(tag)))
  }

  /** Releases all packets. */
  releaseAll(): readonly ParkedPacket[] {
    return this.#waiting.length === 0 ? none : this.#take(() => true)
  }

  /** Removes and returns the expired packets. */
  expired(nowMs: number): readonly ParkedPacket[] {
    if (this.nextMs() > nowMs) return none
    const before = this.#released
    const expired = this.#take(({ endsMs }) => endsMs <= nowMs)
    this.#released = before
    this.#expired += expired.length
    return expired
  }

  nextMs(): number {
    let next = Number.POSITIVE_INFINITY
    for (const { endsMs } of this.#waiting) next = Math.min(next, endsMs)
    return next
  }

  #take(isMeant: (waiting: Waiting) => boolean): readonly ParkedPacket[] {
    const taken = this.#waiting.filter(isMeant)
    if (taken.length > 0) this.#waiting = this.#waiting.filter((waiting) => !isMeant(waiting))
    this.#released += taken.length
    return taken.map(({ packet }) => packet)
  }
}

const none: readonly never[] = []
