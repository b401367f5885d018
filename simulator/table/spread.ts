/** The width of the datapath's `hash`. */

export const spreadBits = 8
const values = 1 << spreadBits

/**
 * A division of the 256 hash values into contiguous ranges in proportion to the members' shares, with at
 * least one value each. A flow matches a prefix of the hash, so a range needs only a few flows.
 */
export class Spread<T extends { readonly share: number }> {
  readonly #owners: (T | undefined)[] = []

  /** `all` has at most 256 elements, each with a positive share. */
  constructor(all: readonly T[]) {
    const total = all.reduce((sum, { share }) => sum + share, 0)
    let dealt = 0
    for (const [index, one] of all.entries()) {
      dealt += one.share
      const fair = Math.round((dealt * values) / total)
      const end = Math.min(Math.max(fair, this.#owners.length + 1), values - all.length + index + 1)
      while (this.#owners.length < end) this.#owners.push(one)
    }
  }

  /** Returns the owner of a value, and the prefix length that determines it. */
  at(value: number): { readonly member: T | undefined; readonly bits: number } {
    const member = this.#owners[value]
    let bits = 0
    for (; bits < spreadBits; bits++) {
      const rest = (values >>> bits) - 1
      if (this.#owners[value & ~rest] === member && this.#owners[value | rest] === member) break
    }
    return { member, bits }
  }
}
