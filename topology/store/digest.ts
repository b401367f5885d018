/** An incremental, order-independent digest of a key-value set: the XOR of a hash of each pair. */
import { hash } from 'node:crypto'

/** Detects changes to a set of keys and values. */
export class Digest {
  readonly #hashes = new Map<string, bigint>()
  #sum = 0n

  get text(): string {
    return this.#sum.toString(16).padStart(32, '0')
  }

  /** Sets a key, or removes it if `value` is undefined. */
  set(key: string, value: string | undefined): void {
    this.#sum ^= this.#hashes.get(key) ?? 0n
    if (value === undefined) {
      this.#hashes.delete(key)
      return
    }
    const pairHash = hashOf(key, value)
    this.#hashes.set(key, pairHash)
    this.#sum ^= pairHash
  }
}

function hashOf(key: string, value: string): bigint {
  const hex = hash('sha256', `${key}\0${value}`)
  return BigInt(`0x${hex.slice(0, 32)}`)
}
