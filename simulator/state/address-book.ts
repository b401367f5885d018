/**
 * Interning of IPv6 addresses as numbers, so that flow state can store both families in one table. A number
 * stays valid while an entry references it, and until the next sweep after that.
 */
import type { Words6 } from '../../packet/address6.ts'
import { AddressTable } from '../table/address-table.ts'

/** The limits of the address book. */
export const limits = {
  /** The number of interned addresses. Connections of further addresses are not tracked. */
  addresses: 1_048_576,
  /** The number of unreferenced addresses at which they are reclaimed. */
  loose: 65_536,
} as const

interface Named {
  readonly words: Words6
  readonly number: number
  readonly hash: number
  holders: number
}

/** The number that represents no address. */
export const noNumber = 0

/** A reference-counted mapping between IPv6 addresses and numbers. */
export class AddressBook {
  readonly #byAddress = new AddressTable<Named>()
  readonly #byNumber = new Map<number, Named>()
  #next = 1
  #held = 0

  get size(): number {
    return this.#byAddress.size
  }

  /** Returns the number of an address, or `noNumber` if the book is full. */
  numberOf(a: number, b: number, c: number, d: number): number {
    const known = this.#byAddress.find(a, b, c, d)
    if (known !== undefined) return known.number
    if (this.#byAddress.size >= limits.addresses) return noNumber
    const words: Words6 = [a, b, c, d]
    const named = { words, number: this.#free(), hash: hashWords(words), holders: 0 }
    this.#byAddress.set(words, named)
    this.#byNumber.set(named.number, named)
    return named.number
  }

  wordsOf(number: number): Words6 | undefined {
    return this.#byNumber.get(number)?.words
  }

  /** Returns a hash of the address that does not depend on its number. */
  hashOf(number: number): number {
    return this.#byNumber.get(number)?.hash ?? 0
  }

  hold(number: number): void {
    const named = this.#byNumber.get(number)
    if (named !== undefined && named.holders++ === 0) this.#held++
  }

  release(number: number): void {
    const named = this.#byNumber.get(number)
    if (named !== undefined && --named.holders === 0) this.#held--
  }

  /** Reclaims unreferenced numbers. It must not run during a simulation. */
  sweep(): void {
    if (this.#byAddress.size - this.#held < limits.loose) return
    for (const named of [...this.#byAddress.values()]) {
      if (named.holders > 0) continue
      this.#byAddress.delete(named.words)
      this.#byNumber.delete(named.number)
    }
  }

  #free(): number {
    while (this.#byNumber.has(this.#next) || this.#next === noNumber)
      this.#next = (this.#next + 1) & 0x7fff_ffff
    const number = this.#next
    this.#next = (this.#next + 1) & 0x7fff_ffff
    return number
  }
}

/** Returns a 32-bit hash. */
function hashWords(words: Words6): number {
  let hash = 0
  for (const word of words) {
    const mixed = Math.imul(hash ^ word, 0x85eb_ca6b)
    hash = Math.imul(mixed ^ (mixed >>> 15), 0xc2b2_ae35) ^ (mixed >>> 13)
  }
  return hash >>> 0
}
