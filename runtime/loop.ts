/**
 * The scheduler of all background work on the main thread. A component declares its triggers and writes one pass,
 * which may throw. The loop runs one pass at a time, coalesces triggers, backs off after a failure, and reports a
 * failure that persists or a pass that does not end.
 */
import createDebug from 'debug'
import type { Problem } from '../problems/index.ts'
import { errorMessage } from '../values/error.ts'
import type { Clock } from './clock.ts'
import { Findings, type Health } from './health.ts'
import type { Trigger, Triggered } from './trigger.ts'

const log = createDebug('midonet:runtime')

/** The defaults of all loops. */
export const limits = {
  /** The cooldown lasts this many times the duration of the last pass, and at most `cooldownMs`. */
  cooldownFactor: 9,
  cooldownMs: 1_000,
  retry: { firstMs: 1_000, mostMs: 30_000 },
  /** A pass that takes longer is reported. */
  stalledMs: 120_000,
} as const

/** The delay that sets no timer. Only a trigger or a call then starts the next pass. */
export const idle = Number.POSITIVE_INFINITY

/** Does the work of a loop. It may return the delay until the next pass in milliseconds, or `idle`. */
export type Pass =
  | (() => number | undefined | Promise<number | undefined>)
  | (() => void | Promise<void>)

/** The declaration of a loop. */
export interface LoopSettings {
  /** The name in problems and metrics, such as `policy-host-peers`. It must not contain the name of an object. */
  readonly name: string
  readonly pass: Pass
  readonly triggers?: readonly Trigger[]
  /** The delay of the first pass. The default is 0. */
  readonly firstMs?: number
  /** The delay after a pass that returns none. The default is `idle`. */
  readonly everyMs?: number | undefined
  /** The delay after a failure, which doubles up to `mostMs`. */
  readonly retry?: { readonly firstMs: number; readonly mostMs: number }
  /** Set to false if a caller waits for the pass. It then starts in the tick of its trigger, without a cooldown. */
  readonly hasCooldown?: boolean
  /** Returns the problem for a failed pass, if the catalog has a better one than `task-failed`. */
  readonly problem?: (reason: string, error: unknown) => Problem | undefined
}

/** The counters of all loops with one name. */
export interface LoopCounters {
  passes: number
  failures: number
  seconds: number
}

/** The services that a loop receives from its scope. */
export interface LoopDependencies {
  readonly clock: Clock
  readonly health: Health
  readonly counters: LoopCounters
}

interface Failure {
  readonly error: unknown
}

/** The loop was stopped before the pass that a caller was waiting for. */
export class StoppedError extends Error {
  override readonly name = 'StoppedError'
  readonly code = 'STOPPED'
}

/** A running loop. `Scope.loop` creates it. */
export class Loop implements Triggered {
  readonly #settings: LoopSettings
  readonly #dependencies: LoopDependencies
  readonly #findings: Findings
  readonly #stops: (() => void)[]
  /** The callers of `run` that wait for the next pass. */
  #callers: ((failure: Failure | undefined) => void)[] = []
  #dueMs = idle
  #cancelTimer: (() => void) | undefined
  #cooldownEndMs = 0
  #running: { readonly sinceMs: number; readonly done: Promise<void> } | undefined
  #failures = 0
  /** The failure of an event handler that no pass has made up for yet. */
  #missed: { readonly reason: string } | undefined
  #passes = 0
  #isStopped = false

  constructor(settings: LoopSettings, dependencies: LoopDependencies) {
    const { clock, health } = dependencies
    this.#settings = settings
    this.#dependencies = dependencies
    this.#findings = new Findings(clock)
    this.#stops = [
      health.addFindings(this.#findings),
      health.addSource(settings.name, () => [this.#stalledProblem()]),
      health.addCheck(async () => this.isFailing && (await this.run())),
      ...(settings.triggers ?? []).map((trigger) => trigger(this)),
    ]
    this.within(settings.firstMs ?? 0)
  }

  get name(): string {
    return this.#settings.name
  }

  /** The number of completed passes, including those that failed. */
  get passes(): number {
    return this.#passes
  }

  /** Whether the last pass has failed. */
  get isFailing(): boolean {
    return this.#failures > 0
  }

  /** Schedules a pass within `ms`, or at the end of the cooldown. A pass that is running does not count. */
  within(ms: number): void {
    const dueMs = this.#dependencies.clock.now() + ms
    if (this.#isStopped || dueMs >= this.#dueMs) return
    this.#dueMs = dueMs
    if (ms === 0 && this.#settings.hasCooldown === false) queueMicrotask(() => this.#startIfDue())
    else this.#setTimer()
  }

  /** Resolves after a pass that began after this call, or when the loop is stopped. Never rejects. */
  async run(): Promise<void> {
    await this.#request()
  }

  /** Like `run`, but rejects with the exception of the pass. @throws StoppedError */
  async runOrThrow(): Promise<void> {
    const failure = await this.#request()
    if (failure !== undefined) throw failure.error
  }

  guard(handle: () => void): void {
    try {
      handle()
    } catch (error) {
      this.#missed = { reason: errorMessage(error) }
      this.#report(error)
      this.within(0)
    }
  }

  /** Ends the loop. Resolves when its current pass has ended. */
  async stop(): Promise<void> {
    this.#isStopped = true
    this.#cancelTimer?.()
    for (const stop of this.#stops.splice(0)) stop()
    for (const resolve of this.#callers.splice(0)) resolve(stopped())
    await this.#running?.done
  }

  #request(): Promise<Failure | undefined> {
    if (this.#isStopped) return Promise.resolve(stopped())
    return new Promise((resolve) => {
      this.#callers.push(resolve)
      if (this.#running === undefined) this.#start()
    })
  }

  #setTimer(): void {
    const { clock } = this.#dependencies
    this.#cancelTimer?.()
    if (this.#isStopped || this.#running !== undefined || this.#dueMs === idle) return
    const delayMs = Math.max(this.#dueMs, this.#cooldownEndMs) - clock.now()
    this.#cancelTimer = clock.after(Math.max(0, Math.ceil(delayMs)), () => this.#start())
  }

  #startIfDue(): void {
    const isDue = this.#dueMs <= this.#dependencies.clock.now()
    if (isDue && !this.#isStopped && this.#running === undefined) this.#start()
  }

  #start(): void {
    const sinceMs = this.#dependencies.clock.now()
    const callers = this.#callers
    this.#callers = []
    this.#cancelTimer?.()
    this.#dueMs = idle
    // The pass starts after `#running` is set, so that it can schedule its successor.
    const done = Promise.resolve()
      .then(() => this.#attempt())
      .then(({ delayMs, failure }) => {
        this.#finish(sinceMs, delayMs)
        for (const resolve of callers) resolve(failure)
      })
    this.#running = { sinceMs, done }
  }

  /** Runs the pass, and returns the delay until the next one. */
  async #attempt(): Promise<{ readonly delayMs: number; readonly failure?: Failure }> {
    const { name, pass, everyMs = idle, retry = limits.retry } = this.#settings
    const missed = this.#missed
    try {
      const delayMs = await pass()
      this.#failures = 0
      if (missed !== undefined)
        this.#dependencies.health.recordRepair(
          `task ${name} caught up with a change that it had failed to handle: ${missed.reason}`,
        )
      if (this.#missed === missed) this.#missed = undefined
      if (this.#missed === undefined) this.#findings.set([])
      return { delayMs: typeof delayMs === 'number' ? delayMs : everyMs }
    } catch (error) {
      this.#report(error)
      const delayMs = Math.min(retry.mostMs, retry.firstMs * 2 ** this.#failures++)
      return { delayMs, failure: { error } }
    }
  }

  #finish(sinceMs: number, delayMs: number): void {
    const { clock, counters } = this.#dependencies
    const nowMs = clock.now()
    const isTriggered = this.#dueMs <= nowMs
    this.#running = undefined
    this.#passes++
    counters.passes++
    counters.seconds += (nowMs - sinceMs) / 1000
    // Most passes query Docker or the store, which are busiest when triggers are frequent.
    const hasCooldown = this.#settings.hasCooldown !== false
    const cooldownMs = Math.min(limits.cooldownMs, (nowMs - sinceMs) * limits.cooldownFactor)
    if (hasCooldown) this.#cooldownEndMs = nowMs + cooldownMs
    this.#dueMs = Math.min(this.#dueMs, nowMs + delayMs)
    if (this.#isStopped) return
    if (this.#callers.length > 0 || (isTriggered && !hasCooldown && !this.isFailing)) this.#start()
    else this.#setTimer()
  }

  #report(error: unknown): void {
    const { name: task, problem } = this.#settings
    const reason = errorMessage(error)
    log('%s failed: %O', task, error)
    this.#dependencies.counters.failures++
    this.#findings.set([problem?.(reason, error) ?? { code: 'task-failed', task, reason }])
  }

  #stalledProblem(): Problem | undefined {
    const nowMs = this.#dependencies.clock.now()
    const runningMs = nowMs - (this.#running?.sinceMs ?? nowMs)
    if (runningMs < limits.stalledMs) return undefined
    return { code: 'task-stalled', task: this.name, minutes: Math.floor(runningMs / 60_000) }
  }
}

function stopped(): Failure {
  return { error: new StoppedError('the agent is stopping') }
}
