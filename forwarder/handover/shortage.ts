/** New connections that the datapath has refused for want of room or ports, as a sentence. */
import type { PortUse } from './handover.ts'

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
    const look = 'look at midonet dpctl dump-conntrack'
    if (full[0] !== undefined) {
      const ports = full.map(({ port, refused }) => `${port} (${refused} refused)`).join(', ')
      return `ports with ${full[0].limit} tracked connections get no more: ${ports}; ${look}, or raise MIDONET_PORT_CONNECTION_LIMIT`
    }
    if (nowMs - this.#lastMs >= toldMs) return undefined
    return `${portless} new connections found no free source port, since too many to one server are open; ${look}, and spread them over more addresses or ports of it`
  }
}
