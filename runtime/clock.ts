/** The source of time and timers, which tests replace with a virtual clock. */
import { setTimeout as delay } from 'node:timers/promises'

/** A source of time and timers. */
export interface Clock {
  /** Returns monotonic milliseconds from an arbitrary origin. */
  now(): number
  /** Resolves after `ms`, or as soon as the signal is aborted. */
  sleep(ms: number, signal?: AbortSignal): Promise<void>
  /** Calls `run` once after `ms`. Returns a function that cancels the timer. */
  after(ms: number, run: () => void): () => void
  /** Calls `run` every `ms`. Returns a function that cancels the timer. */
  every(ms: number, run: () => void): () => void
}

/** The system's clock. */
export const realClock: Clock = {
  now: () => performance.now(),
  async sleep(ms, signal) {
    await delay(ms, undefined, { signal }).catch(() => {})
  },
  after(ms, run) {
    const timer = setTimeout(run, ms)
    return () => clearTimeout(timer)
  },
  every(ms, run) {
    const timer = setInterval(run, ms)
    return () => clearInterval(timer)
  },
}
