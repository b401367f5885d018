/** Runs jobs side by side while the machine has idle processors, because system tests often wait. */
import { cpus } from 'node:os'
import { setTimeout as sleep } from 'node:timers/promises'

const limits = {
  /** The time over which idleness is measured. A new job shows its load within it. */
  sampleMs: 2_000,
  /** The processors that must have been idle during the sample before one more job starts. */
  idleMin: 0.25,
} as const

/** Starts the jobs in order. At least `least` and at most `most` run at a time. */
export async function runSideBySide(
  jobs: readonly (() => Promise<void>)[],
  least: number,
  most = 3 * least,
): Promise<void> {
  const running = new Set<Promise<void>>()
  for (const job of jobs) {
    while (running.size >= Math.min(least, most)) {
      const idle = await Promise.race([idleProcessors(), ...running])
      if (running.size < most && (idle ?? 0) >= limits.idleMin) break
    }
    const started: Promise<void> = job().finally(() => running.delete(started))
    running.add(started)
  }
  await Promise.all(running)
}

async function idleProcessors(): Promise<number> {
  const idleMs = () => cpus().reduce((sum, { times }) => sum + times.idle, 0)
  const before = idleMs()
  await sleep(limits.sampleMs, undefined, { ref: false })
  return (idleMs() - before) / limits.sampleMs
}
