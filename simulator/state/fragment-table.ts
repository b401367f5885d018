/**
 * The translations of first fragments. Later fragments have no ports, so they are translated from this table.
 *
 * The table is bounded in size and time. As in reassembly (RFC 791; at most a minute in RFC 8200), late
 * fragments are lost.
 */

import { type Tuple, TupleTable } from '../table/tuple-table.ts'
import type { AddressBook } from './address-book.ts'

/** The limits of fragment tracking. */
export const limits = {
  /** The number of tracked datagrams. The oldest is evicted first. */
  datagrams: 4096,
  /** The reassembly timeout of Linux. */
  ageMs: 30_000,
} as const

/** A datagram as it reached a rule, with its Identification in `ports`, and its translated address. */
export interface FragmentTrack extends Tuple {
  readonly isSource: boolean
  /** An IPv4 address, or a number in `book`. */
  readonly address: number
  /** Set for IPv6. */
  readonly book: AddressBook | undefined
}

/** The tracked datagrams. */
export class FragmentTable {
  readonly #tracks = new TupleTable<FragmentTrack>()
  /** The creation time of each entry, in insertion order. */
  readonly #ages = new Map<FragmentTrack, number>()

  get size(): number {
    return this.#ages.size
  }

  find(zone: number, src: number, dst: number, id: number): FragmentTrack | undefined {
    return this.#tracks.find(zone, src, dst, id)
  }

  /** Adds a datagram. Identifications are reused, so it replaces an older one with the same key. */
  add(track: FragmentTrack, nowMs: number): void {
    const old = this.#tracks.find(track.zone, track.src, track.dst, track.ports)
    if (old !== undefined) this.#remove(old)
    const [oldest] = this.#ages.keys()
    if (oldest !== undefined && this.#ages.size >= limits.datagrams) this.#remove(oldest)
    this.#tracks.add(track)
    this.#ages.set(track, nowMs)
    for (const number of numbersOf(track)) track.book?.hold(number)
  }

  sweep(nowMs: number): void {
    for (const [track, sinceMs] of this.#ages) {
      if (nowMs - sinceMs < limits.ageMs) return
      this.#remove(track)
    }
  }

  #remove(track: FragmentTrack): void {
    this.#tracks.delete(track)
    this.#ages.delete(track)
    for (const number of numbersOf(track)) track.book?.release(number)
  }
}

function numbersOf({ src, dst, address }: FragmentTrack): readonly number[] {
  return [src, dst, address]
}
