/** Runs tasks side by side while the machine has idle processors, because system tests often wait. */
import { availableParallelism, cpus } from 'node:os'
import { setTimeout as sleep } from 'node:timers/promises'

const limits = {
  /** The time over which idleness is measured. A new task shows its load within it. */
  sampleMs: 2_000,
  /** The processors that must have been idle during the sample before one more task starts. */
  idleMin: 0.25,
} as const

export interface Schedulable {
  /**
   * The processors of its guest or its soak, or 0. Guests never share a processor: their programs have timeouts,
   * and an emulated processor that is descheduled stalls the others.
   */
  readonly reserved: number
  readonly run: () => Promise<void>
}

/** Starts the tasks in order, as far as their guests fit. `least` run at a time in any case, and at most `most`. */
export async function runSideBySide(
  tasks: readonly Schedulable[],
  least: number,
  most = 3 * least,
): Promise<void> {
  const waiting = [...tasks]
  const running = new Map<Promise<void>, number>()
  const total = () => [...running.values()].reduce((sum, reserved) => sum + reserved, 0)
  const fits = ({ reserved }: Schedulable) =>
    total() === 0 || total() + reserved <= availableParallelism()
  while (waiting.length > 0) {
    if (running.size >= Math.min(least, most) || !waiting.some(fits)) {
      const idle = await Promise.race([idleProcessors(), ...running.keys()])
      if (running.size >= most || (idle ?? 0) < limits.idleMin) continue
    }
    const next = waiting.find(fits)
    if (next === undefined) continue
    waiting.splice(waiting.indexOf(next), 1)
    const started: Promise<void> = next.run().finally(() => running.delete(started))
    running.set(started, next.reserved)
  }
  await Promise.all(running.keys())
}

async function idleProcessors(): Promise<number> {
  const idleMs = () => cpus().reduce((sum, { times }) => sum + times.idle, 0)
  const before = idleMs()
  await sleep(limits.sampleMs, undefined, { ref: false })
  return (idleMs() - before) / limits.sampleMs
}
