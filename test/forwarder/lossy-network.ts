/** A simulated underlay that loses, duplicates and delays packets between hosts. */

import { type Random, randomOf } from '../lab/random.ts'

export interface LossyOptions {
  readonly seed: number
  /** The probabilities that a packet is lost and that it is duplicated. */
  readonly loss: number
  readonly repeat: number
  /** The maximum delay. Each packet gets an independent random delay. */
  readonly delayMs: number
}

interface Underway {
  readonly to: string
  readonly bytes: Uint8Array
  readonly atMs: number
  readonly order: number
}

/** The packets in flight, and the clock that delivers them. */
export class LossyNetwork {
  nowMs = 0
  options: LossyOptions
  readonly #receivers = new Map<string, (bytes: Uint8Array) => void>()
  #underway: Underway[] = []
  #order = 0
  readonly #random: Random

  constructor(options: LossyOptions) {
    this.options = options
    this.#random = randomOf(options.seed)
  }

  deliver(host: string, receive: (bytes: Uint8Array) => void): void {
    this.#receivers.set(host, receive)
  }

  /** The number of packets in flight. */
  get size(): number {
    return this.#underway.length
  }

  /** Sends a packet. With `isSpared` it may be delayed, but it arrives exactly once. */
  send(to: string, bytes: Uint8Array, isSpared = false): void {
    const { delayMs } = this.options
    const { loss, repeat } = isSpared ? { loss: 0, repeat: 0 } : this.options
    const copies = this.random() < repeat ? 2 : 1
    for (let left = copies; left > 0; left--) {
      if (this.random() < loss) continue
      const atMs = this.nowMs + Math.floor(this.random() * (delayMs + 1))
      this.#underway.push({ to, bytes: bytes.slice(), atMs, order: this.#order++ })
    }
  }

  /** Advances the clock and delivers the packets that are due. */
  run(ms: number): void {
    const endMs = this.nowMs + ms
    for (;;) {
      const next = this.#next(endMs)
      if (next === undefined) break
      this.nowMs = Math.max(this.nowMs, next.atMs)
      this.#receivers.get(next.to)?.(next.bytes)
    }
    this.nowMs = endMs
  }

  #next(endMs: number): Underway | undefined {
    let first: Underway | undefined
    for (const packet of this.#underway) {
      if (packet.atMs > endMs) continue
      const isEarlier = first === undefined || packet.atMs < first.atMs
      if (isEarlier || (packet.atMs === first?.atMs && packet.order < first.order)) first = packet
    }
    if (first !== undefined) this.#underway = this.#underway.filter((packet) => packet !== first)
    return first
  }

  /** Returns a seeded random number from 0 to 1. */
  random(): number {
    return this.#random.below(2 ** 32) / 2 ** 32
  }
}
