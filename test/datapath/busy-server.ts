/** A server with lists between its clients and its backends, on any connection tracker. */
import { formatIp } from '../../packet/address.ts'
import { openedBy } from '../../packet/connection-life.ts'
import { Peers, type Way } from './segment.ts'
import { type Ends, type TrackedNet, turned, udp } from './suite-track.ts'

type Passes = (way: Way, packet: Uint8Array) => boolean

let clients = 0
const nextEnds = (): Ends => ({
  src: formatIp(0x2c00_0000 + ++clients),
  dst: '10.0.2.1',
  srcPort: 40_000,
  dstPort: 53,
})

/** The connections that one side opens. Each has a new source address, and only replies can come back. */
export class Clients {
  readonly #passes: Passes
  readonly #prepare: () => void
  readonly #held: Peers[] = []

  constructor(passes: Passes, prepare = () => {}) {
    this.#passes = passes
    this.#prepare = prepare
  }

  static of(tracked: TrackedNet, opener: 'peer' | 'workload'): Clients {
    return new Clients(
      (way, packet) => tracked.passes(way, packet),
      () => tracked.allow(openedBy[opener]),
    )
  }

  /** Each of these methods returns the number of successes. */
  hold(count: number): number {
    return this.#repeat(count, () => {
      const peers = new Peers(nextEnds())
      const isOpen =
        this.#passes('there', peers.send('there', 'syn')) &&
        this.#passes('back', peers.send('back', 'synAck')) &&
        this.#passes('there', peers.send('there', 'ack'))
      if (isOpen) this.#held.push(peers)
      return isOpen
    })
  }

  /** Lets the server speak first on each held connection. */
  alive(): number {
    this.#prepare()
    return this.#held.filter((peers) => this.#passes('back', peers.send('back', 'ack'))).length
  }

  reset(): void {
    this.#prepare()
    for (const peers of this.#held.splice(0)) this.#passes('there', peers.send('there', 'reset'))
  }

  /** Exchanges one datagram in each direction. `meanwhile` runs before each answer. */
  ask(count: number, meanwhile?: () => unknown): number {
    return this.#repeat(count, () => {
      const ends = nextEnds()
      const isSent = this.#passes('there', udp(ends))
      meanwhile?.()
      if (meanwhile) this.#prepare()
      return isSent && this.#passes('back', udp(turned(ends)))
    })
  }

  floodSyns(count: number): number {
    return this.#repeat(count, () =>
      this.#passes('there', new Peers(nextEnds()).send('there', 'syn')),
    )
  }

  #repeat(count: number, attempt: () => boolean): number {
    this.#prepare()
    return Array.from({ length: count }, attempt).filter(Boolean).length
  }
}
