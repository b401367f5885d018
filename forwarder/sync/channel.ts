/**
 * A reliable channel for flow state records between two hosts. The network may lose, duplicate and reorder
 * messages. Each message is retransmitted a bounded number of times until it is acknowledged. Duplicates are
 * ignored, so a late copy has no effect.
 *
 *  add ─▶ queue ─flush─▶ sent, unacknowledged ─ack─▶ done
 *                             └─ resent after 50 ms, 100 ms, … ─▶ abandoned: the host is behind
 */
import { decode, encode, MalformedError, TruncatedError } from '../../packet/bytes.ts'
import {
  limits as messageLimits,
  type StateMessage,
  type StateRecord,
  stateMessage,
  takeFitting,
} from './message.ts'

/** The window and timers of a channel. */
export const limits = {
  /** The number of unacknowledged messages. Further records stay queued. */
  window: 64,
  /** The number of queued records. Further records are dropped, and the host counts as behind. */
  queued: 8192,
  /** The retransmission timeout, which doubles with each try. */
  retryMs: 50,
  retries: 7,
  /** Sequence numbers this far below the highest count as received. */
  remembered: 1024,
  /** The number of deliveries after which a message that cannot be applied is acknowledged anyway. */
  offers: 4,
  /** The time for which the messages of a host's previous run are ignored. The retransmissions last longer. */
  previousRunMs: 2_000,
} as const

interface Sent {
  readonly bytes: Uint8Array
  /** The number of records that were queued before its first one. */
  readonly position: number
  nextMs: number
  waitMs: number
  tries: number
}

/** The message counters of all channels. */
export interface ChannelCounters {
  sent: number
  again: number
  acknowledged: number
  givenUp: number
  taken: number
  repeated: number
  malformed: number
}

/** Creates the counters that channels share. */
export function createCounters(): ChannelCounters {
  const sent = 0
  const again = 0
  const acknowledged = 0
  const givenUp = 0
  const taken = 0
  const repeated = 0
  const malformed = 0
  return { sent, again, acknowledged, givenUp, taken, repeated, malformed }
}

/** The identity of a message from one host. */
export interface MessageName {
  readonly epoch: number
  readonly number: number
}

/** The dependencies of a channel. */
export interface ChannelDependencies {
  /** The identifier of this run of the agent. */
  readonly epoch: number
  /** Sends a message without a delivery guarantee. */
  send(bytes: Uint8Array): void
  /** Applies a record. Returns false if that is not possible yet, because the topology is behind. */
  take(record: StateRecord, message: MessageName, nowMs: number): boolean
  readonly counters: ChannelCounters
}

/** Both directions of the channel to one host. */
export class StateChannel {
  readonly #dependencies: ChannelDependencies
  readonly #queue: StateRecord[] = []
  /** The number of records that have ever been queued. */
  #queued = 0
  /** The records that wait for the acknowledgement of those before their position. */
  readonly #held: { readonly record: StateRecord; readonly position: number }[] = []
  readonly #sent = new Map<number, Sent>()
  #number = 0
  /** Whether records were lost, so that the host has incomplete state. */
  #isBehind = false
  readonly #received = new Received()
  #acks: number[] = []

  constructor(dependencies: ChannelDependencies) {
    this.#dependencies = dependencies
  }

  /** Whether the queue has room for bulk transfers. */
  get hasRoom(): boolean {
    return this.#queue.length < limits.queued / 2
  }

  /** Returns and clears whether the host has missed records. If so, the caller resends everything. */
  takeBehind(): boolean {
    const isBehind = this.#isBehind
    this.#isBehind = false
    return isBehind
  }

  /** Whether nothing is queued or in flight. */
  get isIdle(): boolean {
    return this.#queue.length + this.#held.length + this.#sent.size + this.#acks.length === 0
  }

  add(record: StateRecord): void {
    if (this.#queue.length < limits.queued) {
      this.#queue.push(record)
      this.#queued++
    } else this.#isBehind = true
  }

  /** Adds a record that must not overtake the earlier ones. Later records do not wait for it. */
  addLast(record: StateRecord): void {
    if (this.#held.length < limits.queued) this.#held.push({ record, position: this.#queued })
    else this.#isBehind = true
    // The host waits for it, so the backoff of an earlier outage must not delay it.
    for (const sent of this.#sent.values())
      if (sent.tries > 0) Object.assign(sent, { nextMs: 0, waitMs: limits.retryMs })
  }

  /** Queues the held records whose predecessors have been acknowledged or abandoned. */
  #release(): void {
    const [oldest] = this.#sent.values()
    const finished = oldest?.position ?? this.#queued - this.#queue.length
    const first = this.#held.findIndex(({ position }) => position > finished)
    for (const { record } of this.#held.splice(0, first < 0 ? this.#held.length : first))
      this.add(record)
  }

  /** Sends queued records as far as the window allows, and pending acknowledgements. */
  flush(nowMs: number): void {
    const { epoch, counters } = this.#dependencies
    if (this.#held.length > 0) this.#release()
    while (this.#queue.length > 0 && this.#sent.size < limits.window) {
      const position = this.#queued - this.#queue.length
      const records = takeFitting(this.#queue)
      const number = ++this.#number
      const bytes = encode(stateMessage, { kind: 'records', epoch, number, records })
      const waitMs = limits.retryMs
      this.#sent.set(number, { bytes, position, nextMs: nowMs + waitMs, waitMs, tries: 0 })
      counters.sent++
      this.#dependencies.send(bytes)
    }
    if (this.#acks.length === 0) return
    const numbers = this.#acks
    this.#acks = []
    const ack = { kind: 'ack', epoch: this.#received.epoch, numbers } as const
    this.#dependencies.send(encode(stateMessage, ack))
  }

  /** Handles bytes from the host. Returns whether they were a valid message. */
  receive(bytes: Uint8Array, nowMs: number): boolean {
    const message = readMessage(bytes)
    if (message === undefined) {
      this.#dependencies.counters.malformed++
      return false
    }
    if (message.kind === 'ack') this.#handleAck(message)
    else this.#handleRecords(message, nowMs)
    return true
  }

  /** Retransmits the messages that are due, and abandons those without retries left. */
  tick(nowMs: number): void {
    const { counters } = this.#dependencies
    for (const [number, sent] of this.#sent) {
      if (sent.nextMs > nowMs) continue
      if (sent.tries >= limits.retries) {
        this.#sent.delete(number)
        counters.givenUp++
        this.#isBehind = true
        continue
      }
      sent.tries++
      sent.waitMs *= 2
      sent.nextMs = nowMs + sent.waitMs
      counters.again++
      this.#dependencies.send(sent.bytes)
    }
    // An unresponsive host gets a full transfer when it responds again.
    if (this.#isBehind && this.#sent.size === 0) this.#queue.length = 0
    this.flush(nowMs)
  }

  /** Returns the time of the next retransmission, or Infinity if there is none. */
  nextMs(): number {
    let next = Number.POSITIVE_INFINITY
    for (const { nextMs } of this.#sent.values()) next = Math.min(next, nextMs)
    return next
  }

  #handleAck({ epoch, numbers }: Extract<StateMessage, { kind: 'ack' }>): void {
    // Acknowledgements for another run of this agent are ignored.
    if (epoch !== this.#dependencies.epoch) return
    for (const number of numbers)
      if (this.#sent.delete(number)) this.#dependencies.counters.acknowledged++
  }

  #handleRecords(
    { epoch, number, records }: Extract<StateMessage, { kind: 'records' }>,
    nowMs: number,
  ): void {
    const { counters, take } = this.#dependencies
    const received = this.#received
    if (!received.begin(epoch, nowMs)) {
      counters.repeated++
      return
    }
    if (received.has(number)) counters.repeated++
    else {
      const isTaken = records.map((record) => take(record, { epoch, number }, nowMs)).every(Boolean)
      if (!isTaken && received.offer(number) < limits.offers) return
      counters.taken++
      received.add(number)
    }
    if (this.#acks.length < messageLimits.numbers) this.#acks.push(number)
  }
}

/** The messages that were received from the host's current run. */
class Received {
  epoch = 0
  /** The previous epoch, whose late messages must not be mistaken for a new run. */
  #before = 0
  #beganMs = 0
  #highest = 0
  #numbers = new Set<number>()
  #offers = new Map<number, number>()

  /**
   * Returns whether a message belongs to the current run. A new epoch starts a new run. Epochs have no order, so one
   * that keeps sending is the current one, even if a late message of its predecessor has displaced it.
   */
  begin(epoch: number, nowMs: number): boolean {
    if (epoch === this.epoch) return true
    if (epoch === this.#before && nowMs - this.#beganMs < limits.previousRunMs) return false
    this.#beganMs = nowMs
    this.#before = this.epoch
    this.epoch = epoch
    this.#highest = 0
    this.#numbers = new Set()
    this.#offers = new Map()
    return true
  }

  has(number: number): boolean {
    return number <= this.#highest - limits.remembered || this.#numbers.has(number)
  }

  add(number: number): void {
    this.#numbers.add(number)
    this.#offers.delete(number)
    const above = number - this.#highest
    if (above <= 0) return
    const from = Math.max(0, this.#highest - limits.remembered)
    this.#highest = number
    const last = number - limits.remembered
    // After a large jump, filtering the set is cheaper than deleting each number.
    if (above > limits.remembered)
      this.#numbers = new Set([...this.#numbers].filter((number) => number > last))
    else for (let old = from; old <= last; old++) this.#numbers.delete(old)
  }

  /** Counts a delivery of a message that could not be applied, and returns the total. */
  offer(number: number): number {
    const count = (this.#offers.get(number) ?? 0) + 1
    if (this.#offers.size < limits.remembered || this.#offers.has(number))
      this.#offers.set(number, count)
    return count
  }
}

function readMessage(bytes: Uint8Array): StateMessage | undefined {
  try {
    return decode(stateMessage, bytes)
  } catch (error) {
    if (error instanceof TruncatedError || error instanceof MalformedError) return undefined
    throw error
  }
}
