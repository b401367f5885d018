/** The wait for a finding to end. */
import { setTimeout as sleep } from 'node:timers/promises'

/** A verdict also needs this many attempts, so that a stalled machine cannot cause one. */
const leastAttempts = 4

/** Repeats a check until it finds nothing or the time is over, and returns its last findings. */
export async function lasting(withinMs: number, check: () => Promise<string[]>): Promise<string[]> {
  const endMs = performance.now() + withinMs
  for (let attempts = 1; ; attempts++) {
    const isLast = performance.now() > endMs && attempts >= leastAttempts
    const findings = await check()
    if (findings.length === 0 || isLast) return findings
    await sleep(Math.min(200 * attempts, 1_000))
  }
}
