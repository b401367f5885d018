/**
 * A set of IPv4 addresses that computes the shortest prefix that distinguishes an address from all its
 * elements. A flow that depends on "none of these" needs to match only that prefix.
 */
export class Distinguisher {
  /** Sorted and unique. */
  readonly addresses: readonly number[]

  constructor(addresses: Iterable<number>) {
    this.addresses = [...new Set([...addresses].map((one) => one >>> 0))].sort((a, b) => a - b)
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
