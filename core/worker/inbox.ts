/** The messages of the main thread, which take turns with the packets so that neither can starve the other. */

/** The limits of a turn. */
export const limits = {
  /** The time after which a turn ends, unless the work before it has taken longer. */
  turnMs: 20,
} as const

/** Hands out the waiting messages in turns. */
export class Inbox<Message> {
  /** Whether the last turn has ended before the queue was empty. */
  isBehind = false
  readonly #receive: () => Message | undefined
  readonly #now: () => number
  #endedMs = 0
  #isExtended = false

  /** `receive` returns the next waiting message, without blocking. */
  constructor(receive: () => Message | undefined, now: () => number) {
    this.#receive = receive
    this.#now = now
  }

  /** Makes the current turn last until the queue is empty. */
  extendTurn(): void {
    this.#isExtended = true
  }

  /** Yields the messages of one turn. The time in which the caller handles them counts. */
  *turn(): Iterable<Message> {
    let message = this.#receive()
    const wasBehind = this.isBehind
    this.isBehind = false
    this.#isExtended = false
    if (message === undefined) return
    const startMs = this.#now()
    // Under a flood, a backlog of messages still gets half of the time.
    const turnMs = Math.max(limits.turnMs, wasBehind ? startMs - this.#endedMs : 0)
    for (; message !== undefined; message = this.#receive()) {
      yield message
      this.#endedMs = this.#now()
      this.isBehind = !this.#isExtended && this.#endedMs - startMs >= turnMs
      if (this.isBehind) return
    }
  }
}
