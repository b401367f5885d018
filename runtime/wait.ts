/** Bounded waits. A wait that must fail when its time is up uses `withTimeout` of values/error.ts. */
import { type Clock, realClock } from './clock.ts'
import { StoppedError } from './loop.ts'
import type { Source } from './trigger.ts'

/** Returns the result of `work`, or `fallback` after `ms`. The work continues. A timely rejection is passed on. */
export async function orAfter<Result, Fallback>(
  ms: number,
  work: Promise<Result>,
  fallback: Fallback,
  clock: Clock = realClock,
): Promise<Result | Fallback> {
  let cancel = () => {}
  const timeout = new Promise<Fallback>((resolve) => {
    cancel = clock.after(ms, () => resolve(fallback))
  })
  try {
    return await Promise.race([work, timeout])
  } finally {
    cancel()
  }
}

/** The bounds of `until`. A scope provides `signal` and `clock`. */
export interface UntilSettings {
  readonly withinMs: number
  readonly signal?: AbortSignal | undefined
  readonly clock?: Clock | undefined
}

/**
 * Tests `condition` now and after each event of `source`, such as a commit. Resolves with true as soon as it is met,
 * and with false after the time limit or the signal. Rejects if `condition` throws.
 */
export function until<Event>(
  source: Source<Event>,
  condition: () => boolean,
  { withinMs, signal, clock = realClock }: UntilSettings,
): Promise<boolean> {
  return new Promise((resolve, reject) => {
    if (condition()) return resolve(true)
    if (signal?.aborted) return resolve(false)
    const end = () => {
      stopWatching()
      cancelTimer()
      signal?.removeEventListener('abort', giveUp)
    }
    const giveUp = () => {
      end()
      resolve(false)
    }
    const stopWatching = source.watch(() => {
      try {
        if (!condition()) return
        resolve(true)
      } catch (error) {
        reject(error)
      }
      end()
    })
    const cancelTimer = clock.after(withinMs, giveUp)
    signal?.addEventListener('abort', giveUp)
  })
}

/** The part of a scope that a wait needs. Without a signal, the wait outlasts a shutdown. */
export interface Lifetime {
  readonly clock: Clock
  readonly signal?: AbortSignal
}

/** The pace of repeated attempts. */
export interface Pace {
  readonly everyMs: number
  readonly withinMs: number
}

/** Waits for `ms`. @throws StoppedError at a shutdown */
export async function pause({ clock, signal }: Lifetime, ms: number): Promise<void> {
  await clock.sleep(ms, signal)
  if (signal?.aborted)
    throw new StoppedError('the agent is stopping; start it, and repeat the command')
}

/**
 * Returns the first result of `read` that is neither false nor undefined, or undefined after the time limit.
 * @throws StoppedError at a shutdown
 */
export async function poll<Result>(
  lifetime: Lifetime,
  { everyMs, withinMs }: Pace,
  read: () => Result | false | undefined | Promise<Result | false | undefined>,
): Promise<Result | undefined> {
  for (const endMs = lifetime.clock.now() + withinMs; ; await pause(lifetime, everyMs)) {
    const result = await read()
    if (result !== undefined && result !== false) return result
    if (lifetime.clock.now() >= endMs) return undefined
  }
}

/** Repeats `work` after transient errors, and passes on the last one. @throws StoppedError at a shutdown */
export async function retry<Result>(
  lifetime: Lifetime,
  { everyMs, withinMs }: Pace,
  isTransient: (error: unknown) => boolean,
  work: () => Promise<Result>,
): Promise<Result> {
  for (const endMs = lifetime.clock.now() + withinMs; ; await pause(lifetime, everyMs))
    try {
      return await work()
    } catch (error) {
      if (!isTransient(error) || lifetime.clock.now() >= endMs) throw error
    }
}
