/**
 * The 256 values of the datapath's `hash`, dealt out in runs to those that have a share: to each at least
 * one, the rest in proportion. A flow matches the first bits of a value, so a run takes a few flows.
 */

export const spreadBits = 8
const values = 1 << spreadBits

export class Spread<T extends { readonly share: number }> {
  readonly #owners: (T | undefined)[] = []

  /** Of at most 256, each with a share above 0. */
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

  /** Who has a value, and how many of its first bits say so. */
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
