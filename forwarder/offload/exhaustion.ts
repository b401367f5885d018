/** Detection of connections that are dropped for lack of a resource. */
import type { Problem } from '../../problems/index.ts'

/** The time for which a shortage is reported after the last dropped connection. */
const reportMs = 60_000

/** Follows a counter of dropped connections. */
class Shortage {
  #count: number | undefined
  #lastMs = Number.NEGATIVE_INFINITY

  /** Without `initial`, the first reading is the baseline, because a counter in the kernel outlives the agent. */
  constructor(initial?: number) {
    this.#count = initial
  }

  /** Returns whether the counter has grown recently. */
  isCurrent(count: number, nowMs: number): boolean {
    if (count > (this.#count ?? count)) this.#lastMs = nowMs
    this.#count = count
    return nowMs - this.#lastMs < reportMs
  }
}

/** Turns the counters of the datapath and of flow state into problems. */
export class Exhaustion {
  readonly #ports = new Shortage()
  readonly #entries = new Shortage(0)

  /** `portless` connections have found no SNAT port, and `lost` ones no room in flow state. */
  problem(portless: number, lost: number, nowMs: number): Problem | undefined {
    const lacksPorts = this.#ports.isCurrent(portless, nowMs)
    if (this.#entries.isCurrent(lost, nowMs)) return { code: 'connections-lost', count: lost }
    return lacksPorts ? { code: 'datapath-nat-ports-exhausted', count: portless } : undefined
  }
}
