/** New connections that the datapath has refused for want of room or ports, as a sentence. */
import type { PortUse } from './migration.ts'

/** How long it is told that a connection found no port. */
const toldMs = 60_000

export class Shortage {
  #portless: number | undefined
  #lastMs = Number.NEGATIVE_INFINITY

  /** Undefined while there is none. `portless` is the datapath's count of those without a port. */
  problem(uses: readonly PortUse[], portless: number, nowMs: number): string | undefined {
    if (portless > (this.#portless ?? portless)) this.#lastMs = nowMs
    this.#portless = portless
    const full = uses.filter(({ open, limit }) => open >= limit)
    if (full[0] !== undefined) {
      const ports = full.map(({ port, refused }) => `${port} (${refused} refused)`).join(', ')
      return `ports with ${full[0].limit} tracked connections get no more: ${ports}; ${adviceOnRoom}`
    }
    if (nowMs - this.#lastMs >= toldMs) return undefined
    return `new connections are dropped (${portless} so far): ${adviceOnPorts}`
  }
}

const adviceOnRoom = 'look at midonet dpctl dump-conntrack, or raise MIDONET_PORT_CONNECTION_LIMIT'
const adviceOnPorts =
  'all ports of the address they are translated to are in use for one server; ' +
  'look at midonet dpctl dump-conntrack, and let clients keep connections open'
