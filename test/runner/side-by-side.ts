/** Runs jobs side by side while the machine has processors to spare: system tests mostly wait. */
import { availableParallelism, cpus } from 'node:os'
import { setTimeout as sleep } from 'node:timers/promises'

const limits = {
  /** A job shows within this time what it needs. */
  lookMs: 8_000,
  /** Processors that must have been idle for that long before one more job begins. */
  spareMin: 0.4,
} as const

/** Begins the jobs in their order, `countMax` at a time at most; resolves when all have ended. */
export async function runSideBySide(
  jobs: readonly (() => Promise<void>)[],
  countMax = 2 * availableParallelism() + 1,
): Promise<void> {
  const running = new Set<Promise<void>>()
  const countMin = Math.min(availableParallelism(), countMax)
  for (const job of jobs) {
    while (running.size >= countMin) {
      const spare = await Promise.race([spareProcessors(), ...running])
      if (running.size < countMax && (spare ?? 0) >= limits.spareMin) break
    }
    const begun: Promise<void> = job().finally(() => running.delete(begun))
    running.add(begun)
  }
  await Promise.all(running)
}

async function spareProcessors(): Promise<number> {
  const idleMs = () => cpus().reduce((sum, { times }) => sum + times.idle, 0)
  const before = idleMs()
  await sleep(limits.lookMs, undefined, { ref: false })
  return (idleMs() - before) / limits.lookMs
}
