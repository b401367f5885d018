/** A periodic task that can be rescheduled early, for example to query Docker after an event. */

/** The cooldown between passes. */
export const limits = {
  /** The cooldown lasts this many times the duration of the last pass, and at most `cooldownMs`. */
  cooldownFactor: 9,
  cooldownMs: 1_000,
} as const

/**
 * Runs a task periodically, or sooner on request. Requests are coalesced into a single pass. A cooldown
 * limits passes to a tenth of the time, because they query Docker, which is busiest when events are frequent.
 */
export class Poller {
  /** Runs a pass and returns the delay until the next pass in milliseconds. Never rejects. */
  readonly #work: () => Promise<number>
  readonly #now: () => number
  #timer: NodeJS.Timeout | undefined
  #dueAt = Number.POSITIVE_INFINITY
  #cooldownUntil = 0
  #running: Promise<number> | undefined
  #started = false

  /** `work` must not reject. `now` returns monotonic time in milliseconds. */
  constructor(work: () => Promise<number>, now: () => number = () => performance.now()) {
    this.#work = work
    this.#now = now
  }

  get isStarted(): boolean {
    return this.#started
  }

  /** Starts polling. The first pass begins after `ms`. */
  start(ms = 0): void {
    if (this.#started) return
    this.#started = true
    this.within(ms)
  }

  stop(): void {
    this.#started = false
    clearTimeout(this.#timer)
    this.#dueAt = Number.POSITIVE_INFINITY
  }

  /** Schedules a pass within `ms`, or at the end of the cooldown. Does nothing while the poller is stopped. */
  within(ms: number): void {
    const now = this.#now()
    const dueAt = Math.max(now + ms, this.#cooldownUntil)
    if (!this.#started || dueAt >= this.#dueAt) return
    this.#dueAt = dueAt
    clearTimeout(this.#timer)
    this.#timer = setTimeout(() => void this.#fire(), dueAt - now)
    this.#timer.unref()
  }

  /** Runs a pass now, or waits for the pass that is running. */
  async run(): Promise<void> {
    await this.#pass()
  }

  #pass(): Promise<number> {
    const begun = this.#now()
    this.#running ??= this.#work().finally(() => {
      this.#running = undefined
      const now = this.#now()
      this.#cooldownUntil = now + Math.min(limits.cooldownMs, (now - begun) * limits.cooldownFactor)
    })
    return this.#running
  }

  async #fire(): Promise<void> {
    this.#dueAt = Number.POSITIVE_INFINITY
    // A running pass may have missed the event that caused this request.
    await this.#running
    if (this.#now() < this.#cooldownUntil) this.within(0)
    else this.within(await this.#pass())
  }
}
