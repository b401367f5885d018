/** A clock that advances only on demand, and runs due timers in order. */
import { setImmediate } from 'node:timers/promises'
import type { Clock } from '../../runtime/clock.ts'

interface Due {
  readonly at: number
  readonly serial: number
  readonly run: () => void
  stopped: boolean
}

/** A `Clock` for deterministic tests. */
export class VirtualClock implements Clock {
  /** A binary heap, earliest first. */
  readonly #heap: Due[] = []
  #now = 0
  #serial = 0

  now(): number {
    return this.#now
  }

  after(ms: number, run: () => void): () => void {
    const due = { at: this.#now + Math.max(0, ms), serial: this.#serial++, run, stopped: false }
    this.#push(due)
    return () => {
      due.stopped = true
    }
  }

  every(ms: number, run: () => void): () => void {
    let stop = () => {}
    const next = (): void => {
      stop = this.after(ms, () => {
        next()
        run()
      })
    }
    next()
    return () => stop()
  }

  sleep(ms: number, signal?: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
      const done = (): void => {
        stop()
        signal?.removeEventListener('abort', done)
        resolve()
      }
      const stop = this.after(ms, done)
      signal?.addEventListener('abort', done)
    })
  }

  /** Advances time until `holds` is true, for at most `ms`. Returns whether it became true. */
  async until(holds: () => boolean, ms = 60_000): Promise<boolean> {
    const end = this.#now + ms
    await setImmediate()
    while (!holds()) {
      const due = this.#heap[0]
      if (due === undefined || due.at > end) return false
      this.#pop()
      if (due.stopped) continue
      this.#now = due.at
      due.run()
      // Pending promises settle before the next timer fires.
      if (this.#heap[0]?.at !== this.#now) await setImmediate()
    }
    return true
  }

  /** Advances time by `ms`, and runs the timers that become due. */
  async advance(ms: number): Promise<void> {
    let isOver = false
    this.after(ms, () => {
      isOver = true
    })
    await this.until(() => isOver && this.#heap[0]?.at !== this.#now, ms)
    await setImmediate()
  }

  #push(due: Due): void {
    const heap = this.#heap
    let at = heap.length
    heap.push(due)
    while (at > 0) {
      const above = (at - 1) >>> 1
      const parent = heap[above]
      if (parent === undefined || isBefore(parent, due)) break
      heap[at] = parent
      at = above
    }
    heap[at] = due
  }

  #pop(): void {
    const heap = this.#heap
    const last = heap.pop()
    if (last === undefined || heap.length === 0) return
    let at = 0
    for (;;) {
      const [left, right] = [heap[2 * at + 1], heap[2 * at + 2]]
      const isLeft = right === undefined || (left !== undefined && isBefore(left, right))
      const child = isLeft ? left : right
      if (child === undefined || isBefore(last, child)) break
      heap[at] = child
      at = 2 * at + (isLeft ? 1 : 2)
    }
    heap[at] = last
  }
}

function isBefore(a: Due, b: Due): boolean {
  return a.at < b.at || (a.at === b.at && a.serial < b.serial)
}

/** A clock that a test sets, and whose timers never fire. Loops then run only when the test calls them. */
export function manualClock(ms = 1_000_000): Clock & { ms: number } {
  const clock = {
    ms,
    now: () => clock.ms,
    sleep: async () => {},
    after: () => () => {},
    every: () => () => {},
  }
  return clock
}
