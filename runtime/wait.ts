/** Bounded waits. A wait that must fail when its time is up uses `withTimeout` of text/error.ts. */
import { type Clock, realClock } from './clock.ts'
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

/** Applies `work` to all items, with at most `concurrency` calls at a time. The results keep their order. */
export async function mapConcurrently<Item, Result>(
  items: readonly Item[],
  concurrency: number,
  work: (item: Item) => Promise<Result>,
): Promise<Result[]> {
  const results: Result[] = []
  const queue = items.entries()
  const take = async () => {
    for (const [at, item] of queue) results[at] = await work(item)
  }
  await Promise.all(Array.from({ length: Math.min(concurrency, items.length) }, take))
  return results
}
