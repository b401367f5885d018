/** Sampling of the worker's upcall processing time for the metrics. */

const limits = { sampleMs: 10, reportMs: 1_000 } as const

/** Times at most one round every 10 ms, so that the other rounds do not read the clock. */
export class UpcallTimer {
  readonly #report: (seconds: readonly number[]) => void
  #samples: number[] = []
  #isDue = true
  #sampledMs = 0
  #reportedMs = 0

  constructor(report: (seconds: readonly number[]) => void) {
    this.#report = report
  }

  /** Runs `round`, which returns the number of packets that it handled. */
  time(round: () => number): number {
    if (!this.#isDue) return round()
    const startMs = performance.now()
    const handled = round()
    if (handled > 0) {
      this.#sampledMs = performance.now()
      this.#samples.push((this.#sampledMs - startMs) / 1000)
    }
    return handled
  }

  /** Reports the collected samples once a second. Call it after each round. */
  tick(nowMs: number): void {
    this.#isDue = nowMs - this.#sampledMs >= limits.sampleMs
    if (this.#samples.length === 0 || nowMs - this.#reportedMs < limits.reportMs) return
    this.#reportedMs = nowMs
    this.#report(this.#samples)
    this.#samples = []
  }
}
