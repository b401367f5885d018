/** An incremental, order-independent digest of a key-value set: the XOR of a hash of each pair. */
import { hash } from 'node:crypto'

/** Detects changes to a set of keys and values. */
export class Digest {
  #sum = 0n

  get text(): string {
    return this.#sum.toString(16).padStart(32, '0')
  }

  /** Replaces the value of a key. Undefined means that the key does not exist. */
  change(key: string, before: string | undefined, value: string | undefined): void {
    for (const version of [before, value])
      if (version !== undefined) this.#sum ^= hashOf(key, version)
  }
}

function hashOf(key: string, value: string): bigint {
  const hex = hash('sha256', `${key}\0${value}`)
  return BigInt(`0x${hex.slice(0, 32)}`)
}
