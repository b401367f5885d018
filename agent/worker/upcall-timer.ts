/** Times some of the worker's rounds, for the metrics; the others do not pay for a clock. */

const limits = { sampleMs: 10, tellMs: 1_000 } as const

export class UpcallTimer {
  readonly #tell: (seconds: readonly number[]) => void
  #samples: number[] = []
  #isDue = true
  #sampledMs = 0
  #toldMs = 0

  constructor(tell: (seconds: readonly number[]) => void) {
    this.#tell = tell
  }

  /** Runs a round, which says how many packets it has handled. */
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

  /** To be called after each round. */
  tick(nowMs: number): void {
    this.#isDue = nowMs - this.#sampledMs >= limits.sampleMs
    if (this.#samples.length === 0 || nowMs - this.#toldMs < limits.tellMs) return
    this.#toldMs = nowMs
    this.#tell(this.#samples)
    this.#samples = []
  }
}
