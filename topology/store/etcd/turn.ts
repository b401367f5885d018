/**
 * Fairness for commits that compare the head (conflict.ts). The starts of containers on other hosts could make such a
 * commit fail forever, so it claims a turn by writing the head. The other hosts wait until the head changes again.
 */
import { randomUUID } from 'node:crypto'
import type { Clock } from '../../../runtime/clock.ts'
import type { EtcdCalls } from './client.ts'
import { headMarks, wideKey } from './conflict.ts'
import { headKey } from './history.ts'

/** The longest wait for another host's turn, in case that host has failed. */
const turnMs = 500

/** The head, as the watch has last reported it. */
export class Head {
  readonly #clock: Clock
  #value: string | undefined
  #sinceMs = 0
  #claim: string | undefined

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Undefined until a snapshot or a watch event has contained the head. */
  get value(): string | undefined {
    return this.#value
  }

  /** The end of another host's turn, or undefined if there is none. */
  get takenUntilMs(): number | undefined {
    if (this.#value?.startsWith(headMarks.turn) !== true || this.#value === this.#claim)
      return undefined
    const endMs = this.#sinceMs + turnMs
    return this.#clock.now() < endMs ? endMs : undefined
  }

  set(value: string | undefined): void {
    this.#value = value
    this.#sinceMs = this.#clock.now()
  }

  /**
   * Claims a turn if the last commit was of the kind that does not wait for others. Returns the revision that the
   * watch must reach before the next attempt. @throws StoreError
   */
  async claim(client: Pick<EtcdCalls, 'txn'>): Promise<number> {
    if (this.#value?.startsWith(headMarks.narrow) !== true) return 0
    const value = `${headMarks.turn}${randomUUID()}`
    this.#claim = value
    const { succeeded, revision, seen } = await client.txn(
      [{ key: headKey, below: headMarks.turn }],
      [
        { put: headKey, value },
        { put: wideKey, value: '' },
      ],
    )
    return succeeded ? revision : seen
  }
}
