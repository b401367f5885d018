/** The peers of open connections. Each read covers the whole connection table, so ports are served in batches. */
import type { Connections } from '../../datapath/datapath.ts'
import { isClosed } from '../../packet/connection-life.ts'
import { type FlowKey, reverseKey } from '../../packet/flow-key.ts'
import type { VirtualBridgePort } from '../../simulator/device/device.ts'
import { replyOf } from './marks.ts'

/** The share of the time that reading may take. */
const share = 1 / 20

/** The ports that wait for the peers of their connections. */
export class OpenPeers {
  readonly #connections: Connections | undefined
  readonly #now: () => number
  /** The ports by their zones in the datapath. */
  readonly #waiting = new Map<number, VirtualBridgePort>()
  #nextMs = 0
  #isHurried = false

  constructor(connections: Connections | undefined, now: () => number) {
    this.#connections = connections
    this.#now = now
  }

  get isWaiting(): boolean {
    return this.#waiting.size > 0
  }

  get isDue(): boolean {
    return this.isWaiting && (this.#isHurried || this.#now() >= this.#nextMs)
  }

  request(port: VirtualBridgePort): void {
    this.#waiting.set(port.zone.tracked, port)
  }

  /** Ends the pauses, because the agent is about to stop. */
  hurry(): void {
    this.#isHurried = true
  }

  /** Passes a packet of each direction of the waiting ports' connections to `handle`. */
  read(handle: (port: VirtualBridgePort, key: FlowKey) => void): void {
    const startMs = this.#now()
    for (const connection of this.#connections?.list((zone) => this.#waiting.has(zone)) ?? []) {
      const port = this.#waiting.get(connection.zone)
      if (port === undefined || isClosed(connection.flags)) continue
      const reply = replyOf(connection)
      handle(port, reply)
      handle(port, reverseKey(reply))
    }
    this.#waiting.clear()
    this.#nextMs = startMs + (this.#now() - startMs) / share
  }
}
