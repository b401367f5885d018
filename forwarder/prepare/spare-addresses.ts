/**
 * The resolved addresses whose flows can wait. A client connects to the first address of an answer, and preparing the
 * others at once would delay the lookups that follow.
 */
import type { ResolvedAddress } from '../../simulator/compile/port-policy.ts'

/** The addresses wait for a pause in the lookups, but not forever. */
export const limits = { pauseMs: 50, mostMs: 1_000 } as const

/** The addresses that wait. */
export class SpareAddresses {
  readonly #now: () => number
  #waiting: ResolvedAddress[] = []
  #dueMs = 0
  #latestMs = 0
  #isHurried = false

  constructor(now: () => number) {
    this.#now = now
  }

  get isWaiting(): boolean {
    return this.#waiting.length > 0
  }

  get isDue(): boolean {
    return this.isWaiting && (this.#isHurried || this.#now() >= this.#dueMs)
  }

  /** Returns the first address of each port and family, and keeps the others. */
  add(addresses: readonly ResolvedAddress[]): Iterable<ResolvedAddress> {
    const nowMs = this.#now()
    if (!this.isWaiting) this.#latestMs = nowMs + limits.mostMs
    this.#dueMs = Math.min(nowMs + limits.pauseMs, this.#latestMs)
    const firsts = new Map<string, ResolvedAddress>()
    for (const resolved of addresses) {
      const key = `${resolved.port} ${resolved.address.includes(':')}`
      const first = firsts.get(key)
      if (first === undefined) firsts.set(key, resolved)
      else if (first.address !== resolved.address) this.#waiting.push(resolved)
    }
    return firsts.values()
  }

  /** Ends the pauses, because the agent is about to stop. */
  hurry(): void {
    this.#isHurried = true
  }

  take(): readonly ResolvedAddress[] {
    return this.#waiting.splice(0)
  }
}
