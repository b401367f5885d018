/**
 * A hash table keyed by IPv6 address. An address is four words, as in the flow key, so a lookup allocates
 * nothing. The design is that of mac-table.ts.
 */
import type { Words6 } from '../../packet/address6.ts'

/** A map from IPv6 addresses to values. */
export class AddressTable<T> {
  #mask = 3
  #size = 0
  #words = new Uint32Array(16)
  #values: (T | undefined)[] = new Array<T | undefined>(4).fill(undefined)

  get size(): number {
    return this.#size
  }

  find(a: number, b: number, c: number, d: number): T | undefined {
    return this.#values[this.#slot(a, b, c, d)]
  }

  get([a, b, c, d]: Words6): T | undefined {
    return this.find(a, b, c, d)
  }

  set(words: Words6, value: T): void {
    if ((this.#size + 1) * 2 > this.#mask + 1) this.#grow()
    const [a, b, c, d] = words
    const at = this.#slot(a, b, c, d)
    if (this.#values[at] === undefined) this.#size++
    this.#words.set(words, at * 4)
    this.#values[at] = value
  }

  delete([a, b, c, d]: Words6): boolean {
    const at = this.#slot(a, b, c, d)
    if (this.#values[at] === undefined) return false
    this.#size--
    this.#closeGap(at)
    return true
  }

  clear(): void {
    this.#values.fill(undefined)
    this.#size = 0
  }

  *values(): IterableIterator<T> {
    for (const value of this.#values) if (value !== undefined) yield value
  }

  /** Returns the slot that holds an address, or the slot where it would be inserted. */
  #slot(a: number, b: number, c: number, d: number): number {
    let at = hashAddress(a, b, c, d) & this.#mask
    const words = this.#words
    while (this.#values[at] !== undefined) {
      const from = at * 4
      const isSame = words[from + 3] === d && words[from + 2] === c && words[from + 1] === b
      if (isSame && words[from] === a) return at
      at = (at + 1) & this.#mask
    }
    return at
  }

  /** Shifts back the following entries that the gap would separate from their initial slot. */
  #closeGap(start: number): void {
    let gap = start
    for (let at = (gap + 1) & this.#mask; ; at = (at + 1) & this.#mask) {
      const value = this.#values[at]
      if (value === undefined) break
      const distance = (at - this.#initialSlot(at)) & this.#mask
      if (distance < ((at - gap) & this.#mask)) continue
      this.#words.copyWithin(gap * 4, at * 4, at * 4 + 4)
      this.#values[gap] = value
      gap = at
    }
    this.#values[gap] = undefined
  }

  #initialSlot(at: number): number {
    const words = this.#words
    const from = at * 4
    const a = words[from] ?? 0
    const b = words[from + 1] ?? 0
    const c = words[from + 2] ?? 0
    const d = words[from + 3] ?? 0
    return hashAddress(a, b, c, d) & this.#mask
  }

  #grow(): void {
    const words = this.#words
    const values = this.#values
    const length = values.length * 2
    this.#mask = length - 1
    this.#size = 0
    this.#words = new Uint32Array(length * 4)
    this.#values = new Array<T | undefined>(length).fill(undefined)
    for (const [at, value] of values.entries()) {
      const [a = 0, b = 0, c = 0, d = 0] = words.subarray(at * 4, at * 4 + 4)
      if (value !== undefined) this.set([a, b, c, d], value)
    }
  }
}

function hashAddress(a: number, b: number, c: number, d: number): number {
  let mixed = Math.imul(a ^ Math.imul(b, 0x9e37_79b1), 0x85eb_ca6b)
  mixed = Math.imul(mixed ^ (mixed >>> 15) ^ c, 0xc2b2_ae35)
  mixed = Math.imul(mixed ^ (mixed >>> 13) ^ d, 0x27d4_eb2f)
  return (mixed ^ (mixed >>> 16)) >>> 0
}
