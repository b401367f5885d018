/**
 * Sets of addresses that compute the shortest prefix that distinguishes an address from all their elements. A flow
 * that depends on "none of these" needs to match only that prefix.
 */
import { commonBits, equalWords6, type Words6 } from '../../packet/address6.ts'

/** A set of IPv4 addresses. */
export class Distinguisher {
  /** Sorted and unique. */
  readonly addresses: readonly number[]

  constructor(addresses: Iterable<number>) {
    this.addresses = [...new Set([...addresses].map((address) => address >>> 0))].sort(
      (a, b) => a - b,
    )
  }

  /** Returns whether the address is in the set. */
  has(address: number): boolean {
    return this.addresses.includes(address >>> 0)
  }

  /** Returns the distinguishing prefix length, or 32 for an address in the set. */
  bitsFor(address: number): number {
    const own = address >>> 0
    let low = 0
    let high = this.addresses.length
    while (low < high) {
      const middle = (low + high) >>> 1
      if ((this.addresses[middle] ?? 0) < own) low = middle + 1
      else high = middle
    }
    // The longest common prefix is with an adjacent element.
    return Math.max(
      distinguishingBits(own, this.addresses[low]),
      distinguishingBits(own, this.addresses[low - 1]),
    )
  }
}

function distinguishingBits(a: number, b: number | undefined): number {
  return b === undefined ? 0 : Math.min(32, Math.clz32(a ^ b) + 1)
}

/** The IPv6 equivalent of `Distinguisher`. */
export class Distinguisher6 {
  /** Sorted. */
  readonly addresses: readonly Words6[]

  constructor(addresses: Iterable<Words6>) {
    this.addresses = [...addresses].sort(compare6)
  }

  /** Returns whether the address is in the set. */
  has(address: Words6): boolean {
    const next = this.addresses[this.#place(address)]
    return next !== undefined && equalWords6(next, address)
  }

  /** Returns the distinguishing prefix length, or 128 for an address in the set. */
  bitsFor(address: Words6): number {
    const at = this.#place(address)
    const bitsTo = (other: Words6 | undefined) =>
      other === undefined ? 0 : Math.min(128, commonBits(address, 0, other) + 1)
    return Math.max(bitsTo(this.addresses[at]), bitsTo(this.addresses[at - 1]))
  }

  /** Returns the index of the first element that is not lower than the address. */
  #place(address: Words6): number {
    let low = 0
    let high = this.addresses.length
    while (low < high) {
      const middle = (low + high) >>> 1
      if (compare6(this.addresses[middle] ?? address, address) < 0) low = middle + 1
      else high = middle
    }
    return low
  }
}

function compare6(a: Words6, b: Words6): number {
  return a[0] - b[0] || a[1] - b[1] || a[2] - b[2] || a[3] - b[3]
}
