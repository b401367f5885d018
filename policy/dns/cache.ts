/**
 * The answers of one container's upstream servers, within their TTLs. Containers share no cache, because the time of a
 * lookup would show what another has asked for.
 */
import { LRUCache } from 'lru-cache'
import { type Answer, agedBy, lifetimeOf } from './message.ts'

/** The limits of one container's cache. */
export const limits = {
  /** The memory of the answers, and what one takes beside its message and for each record. */
  bytes: 512 * 1024,
  overheadBytes: 256,
  /** The longest time for a negative answer. A program may be waiting for a record that it has just created. */
  negativeS: 5,
} as const

interface Kept {
  readonly answer: Answer
  readonly sinceMs: number
  readonly untilMs: number
}

/** Keeps answers, and gives concurrent lookups one query. A key must have all that an answer depends on. */
export class AnswerCache {
  readonly #now: () => number
  readonly #kept = new LRUCache<string, Kept>({
    maxSize: limits.bytes,
    sizeCalculation: ({ answer: { bytes, records } }) =>
      bytes.length + limits.overheadBytes * (1 + records.length),
  })
  readonly #asked = new Map<string, Promise<Answer | undefined>>()

  constructor(now: () => number) {
    this.#now = now
  }

  /** Returns an answer with the time that is left of its TTLs. */
  find(key: string): Answer | undefined {
    const kept = this.#kept.get(key)
    const nowMs = this.#now()
    if (kept === undefined || nowMs >= kept.untilMs) return undefined
    return agedBy(kept.answer, Math.floor((nowMs - kept.sinceMs) / 1000))
  }

  /** Calls `ask`, unless the same question is waiting for its answer on the same transport. */
  fetch(
    key: string,
    transport: string,
    ask: () => Promise<Answer | undefined>,
  ): Promise<Answer | undefined> {
    const id = `${transport} ${key}`
    const asked =
      this.#asked.get(id) ?? this.#keep(key, ask()).finally(() => this.#asked.delete(id))
    this.#asked.set(id, asked)
    return asked
  }

  async #keep(key: string, asked: Promise<Answer | undefined>): Promise<Answer | undefined> {
    const answer = await asked
    const lifeS = answer === undefined ? 0 : lifetimeOf(answer, limits.negativeS)
    const sinceMs = this.#now()
    if (answer !== undefined && lifeS > 0)
      this.#kept.set(key, { answer, sinceMs, untilMs: sinceMs + lifeS * 1000 })
    return answer
  }
}
