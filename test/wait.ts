/** Waiting for a condition. A wait that times out reports the last value that it read. */
import { setTimeout as sleep } from 'node:timers/promises'
import { inspect, isDeepStrictEqual } from 'node:util'
import type { ExecutionContext } from 'ava'
import { slowness } from './lab/slowness.ts'

/** A value to equal deeply, a pattern for a text, or a predicate. */
export type Expected<T> = T | RegExp | ((value: T) => boolean)

export class WaitError extends Error {
  override readonly name = 'WaitError'
  readonly code = 'WAIT_TIMEOUT'
}

const limits = {
  /** Generous on purpose: a timeout detects a hang. Speed is measured by the benchmarks. */
  timeoutMs: 30_000,
  /** The pause between two reads grows, because a read takes CPU time from what it waits for. */
  firstPauseMs: 10,
  longestPauseMs: 400,
} as const

/**
 * Reads until the value is as expected, and returns it. An error of `read` ends the wait.
 * `what` completes the sentence "timed out waiting for …". @throws WaitError
 */
export async function waitFor<T>(
  what: string,
  read: () => T | Promise<T>,
  expected: Expected<NoInfer<T>>,
  timeoutMs: number = limits.timeoutMs,
): Promise<T> {
  const allowedMs = timeoutMs * slowness
  const end = performance.now() + allowedMs
  for (let pauseMs: number = limits.firstPauseMs; ; pauseMs *= 1.5) {
    // Checked before the read, so that a stalled machine always gets one more attempt.
    const isLast = performance.now() > end
    const value = await read()
    if (matches(value, expected)) return value
    if (isLast)
      throw new WaitError(
        `timed out after ${allowedMs / 1000} s waiting for ${what}\nexpected: ${show(expected)}\nlast value: ${show(value)}`,
      )
    await sleep(Math.min(pauseMs, limits.longestPauseMs) * slowness)
  }
}

/** `waitFor` as an assertion of a test. The source of `read` describes the wait. */
export async function eventually<T>(
  t: ExecutionContext,
  read: () => T | Promise<T>,
  expected: Expected<NoInfer<T>>,
  timeoutMs?: number,
): Promise<T> {
  const value = await waitFor(String(read), read, expected, timeoutMs)
  t.true(matches(value, expected))
  return value
}

function matches<T>(value: T, expected: Expected<T>): boolean {
  if (expected instanceof RegExp) return typeof value === 'string' && value.search(expected) >= 0
  if (expected instanceof Function) return expected(value)
  return isDeepStrictEqual(value, expected)
}

function show(value: unknown): string {
  return value instanceof Function ? String(value) : inspect(value, { depth: 6 })
}
