/** Packets dropped, by reason; of new connections that found no port or no room, what to do. */
import { formatIp } from '../../packet/address.ts'
import { addressAt, formatWords6 } from '../../packet/address6.ts'
import { etherTypeIpv6 } from '../../packet/extract.ts'
import { word } from '../../packet/flow-key.ts'
import { noFreePort, stateFull } from '../../simulator/walk/closed-tuples.ts'
import type { Simulation } from '../../simulator/walk/simulation.ts'

export const limits = {
  /** How long a shortage is reported after the last packet that met it. */
  toldMs: 60_000,
} as const

export class Drops {
  readonly #counts = new Map<string, number>()
  #shortage = { count: 0, lastMs: Number.NEGATIVE_INFINITY, reason: '', to: '' }

  get counts(): Readonly<Record<string, number>> {
    return Object.fromEntries([...this.#counts].sort(([a], [b]) => (a < b ? -1 : 1)))
  }

  count(reason: string): void {
    this.#counts.set(reason, (this.#counts.get(reason) ?? 0) + 1)
  }

  /** Counts the packet of a simulation. */
  countPacket(sim: Simulation, nowMs: number): void {
    const { reason, key } = sim
    this.count(reason)
    if (reason !== noFreePort && reason !== stateFull) return
    const { count, lastMs } = this.#shortage
    const address =
      key[8] === etherTypeIpv6 ? formatWords6(addressAt(key, 14)) : formatIp(word(key, 14))
    const to = `${address} port ${word(key, 18) >>> 16}`
    const isNew = nowMs - lastMs >= limits.toldMs
    this.#shortage = { count: isNew ? 1 : count + 1, lastMs: nowMs, reason, to }
  }

  /** What new connections lack, in a sentence; undefined while they lack nothing. */
  problem(nowMs: number, onPorts = adviceOnPorts): string | undefined {
    const { count, lastMs, reason, to } = this.#shortage
    if (nowMs - lastMs >= limits.toldMs) return undefined
    const who = `new connections are dropped (${count} lately, the last one to ${to})`
    return `${who}: ${reason === noFreePort ? onPorts : adviceOnRoom}`
  }
}

const adviceOnPorts =
  'all ports of the address they are translated to are in use; ' +
  'let clients keep connections open, or give the snat rule more addresses'
const adviceOnRoom = 'this host remembers as many connections as it can; find out who opens so many'
