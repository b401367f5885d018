/** The replies that a running `busybox ping` or ping.py has printed, for tests that must lose no packet. */
import type { ChildProcess } from 'node:child_process'
import type { ExecutionContext } from 'ava'
import { eventually, waitFor } from '../../wait.ts'

export class Pings {
  #output = ''

  constructor({ stdout }: Pick<ChildProcess, 'stdout'>) {
    stdout?.on('data', (chunk) => {
      this.#output += chunk
    })
  }

  /** Sequence numbers, sorted: a packet may overtake one that waits for its flow. */
  get #answered(): readonly number[] {
    const numbers = [...this.#output.matchAll(/ seq=(\d+) /g)].map(([, number]) => Number(number))
    return numbers.toSorted((x, y) => x - y)
  }

  /** Waits for `count` further replies. @throws WaitError */
  async waitForReplies(count: number): Promise<void> {
    const target = this.#answered.length + count
    const read = () => this.#answered
    await waitFor(`reply ${target} of ping`, read, ({ length }) => length >= target, 60_000)
  }

  /** The number of requests up to the latest reply that had no reply. */
  get lost(): number {
    const answered = this.#answered
    return (answered.at(-1) ?? -1) + 1 - new Set(answered).size
  }

  /** Asserts that every request up to the latest reply, including the first, had one reply. */
  async assertNoLoss(t: ExecutionContext): Promise<void> {
    const latest = this.#answered.at(-1) ?? 0
    const missing = () => {
      const answered = new Set(this.#answered)
      return Array.from({ length: latest + 1 }, (_, at) => at).filter((at) => !answered.has(at))
    }
    // The packets that later ones have overtaken may still wait for the agent.
    await eventually(t, missing, [])
    const answered = this.#answered
    t.deepEqual(
      answered.filter((sequence, at) => sequence === answered[at - 1]),
      [],
      'duplicate replies',
    )
  }
}
