/** Detection of new connections that the datapath drops for lack of SNAT ports. */
import type { Problem } from '../../problems/index.ts'

/** The time for which port exhaustion is reported after the last dropped connection. */
const reportMs = 60_000

/** Turns the datapath's counters into a status problem. */
export class Shortage {
  #portless: number | undefined
  #lastMs = Number.NEGATIVE_INFINITY

  /** Returns the current problem, if any. `portless` counts the connections that found no SNAT port. */
  problem(portless: number, nowMs: number): Problem | undefined {
    if (portless > (this.#portless ?? portless)) this.#lastMs = nowMs
    this.#portless = portless
    if (nowMs - this.#lastMs >= reportMs) return undefined
    return { code: 'datapath-nat-ports-exhausted', count: portless }
  }
}
