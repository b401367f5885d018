/** The callers that wait until a component has applied a revision of the store. */
import type { Clock } from './clock.ts'

interface Waiter {
  readonly revision: number
  readonly deadlineMs: number
  readonly resolve: () => void
  readonly reject: (error: Error) => void
}

/** The time limit of a wait, and the error that ends it. */
export interface ProgressSettings {
  readonly clock: Clock
  readonly withinMs: number
  readonly timeoutError: () => Error
}

/** A list of waiting callers. Its owner knows the applied revision, and calls `reach` when that changes. */
export class Progress {
  readonly #settings: ProgressSettings
  /** The waiters in order of arrival, and therefore of their deadlines. */
  #waiters: readonly Waiter[] = []
  /** One timer serves all waiters, because changes are frequent and take about a millisecond. */
  #cancelTimer: (() => void) | undefined

  constructor(settings: ProgressSettings) {
    this.#settings = settings
  }

  get size(): number {
    return this.#waiters.length
  }

  /** The lowest revision that a caller waits for. */
  get lowest(): number | undefined {
    return this.size === 0 ? undefined : Math.min(...this.#waiters.map(({ revision }) => revision))
  }

  /** Resolves when `reach` is called with this revision or a later one. */
  wait(revision: number): Promise<void> {
    const { clock, withinMs } = this.#settings
    return new Promise((resolve, reject) => {
      const deadlineMs = clock.now() + withinMs
      this.#waiters = [...this.#waiters, { revision, deadlineMs, resolve, reject }]
      this.#cancelTimer ??= clock.after(withinMs, () => this.#expire())
    })
  }

  /** Resolves the callers that wait for `revision` or an earlier one. Returns whether there were any. */
  reach(revision: number): boolean {
    const reached = this.#take((waiter) => waiter.revision <= revision)
    for (const { resolve } of reached) resolve()
    return reached.length > 0
  }

  /** Rejects the callers that wait for `revision` or an earlier one. */
  fail(revision: number, error: Error): void {
    for (const { reject } of this.#take((waiter) => waiter.revision <= revision)) reject(error)
  }

  /** Rejects all callers, and cancels the timer. */
  close(error: Error): void {
    this.fail(Number.POSITIVE_INFINITY, error)
    this.#cancelTimer?.()
    this.#cancelTimer = undefined
  }

  #take(isDone: (waiter: Waiter) => boolean): readonly Waiter[] {
    const done = this.#waiters.filter(isDone)
    if (done.length > 0) this.#waiters = this.#waiters.filter((waiter) => !isDone(waiter))
    return done
  }

  #expire(): void {
    const { clock, timeoutError } = this.#settings
    const nowMs = clock.now()
    for (const { reject } of this.#take(({ deadlineMs }) => deadlineMs <= nowMs))
      reject(timeoutError())
    const [next] = this.#waiters
    this.#cancelTimer =
      next && clock.after(Math.ceil(next.deadlineMs - nowMs), () => this.#expire())
  }
}
