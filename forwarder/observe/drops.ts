/** Drop counters by reason, and the status problem for exhausted NAT ports or a full flow state table. */

import { formatIp } from '../../packet/address.ts'
import { addressAt, formatWords6 } from '../../packet/address6.ts'
import { etherTypeIpv6 } from '../../packet/extract.ts'
import { etherType, ipDst, ipDstWord, tpDst } from '../../packet/key-fields.ts'
import type { Problem } from '../../problems/index.ts'
import { type Reason, reasonLabel } from '../../simulator/explain/reason.ts'
import type { Simulation } from '../../simulator/walk/simulation.ts'
import type { SharedPortShortage } from '../snat/blocks.ts'

/** The limits of drop reporting. */
export const limits = {
  /** The time for which a shortage is reported after the last packet that it affected. */
  reportMs: 60_000,
} as const

/** The counters of packets that the agent has dropped. */
export class Drops {
  readonly #counts = new Map<Reason, number>()
  /** Drops at access ports by VLAN, because the label of that reason includes the VLAN. */
  readonly #countsByVlan = new Map<number, number>()
  #shortage = { count: 0, lastMs: Number.NEGATIVE_INFINITY, reason: '', to: '' }

  /** The counts by reason code. */
  get byCode(): Readonly<Partial<Record<Reason, number>>> {
    return sortedRecord([...this.#counts])
  }

  /** The counts by reason label. */
  get byLabel(): Readonly<Record<string, number>> {
    const vlanReason = 'tagged-on-access-port'
    return sortedRecord([
      ...[...this.#counts]
        .filter(([reason]) => reason !== vlanReason)
        .map(([reason, count]) => [reasonLabel(reason), count] as const),
      ...[...this.#countsByVlan].map(
        ([vlan, count]) => [reasonLabel(vlanReason, vlan), count] as const,
      ),
    ])
  }

  count(reason: Reason): void {
    this.#counts.set(reason, (this.#counts.get(reason) ?? 0) + 1)
  }

  /** Counts the packet that a simulation has dropped. */
  countSimulated({ reason, accessVlan }: Simulation): void {
    this.count(reason || 'no-egress-port')
    if (reason === 'tagged-on-access-port')
      this.#countsByVlan.set(accessVlan, (this.#countsByVlan.get(accessVlan) ?? 0) + 1)
  }

  /** Records a shortage if the simulation has dropped its packet because of one. */
  noteShortage({ reason, key }: Simulation, nowMs: number): void {
    if (reason !== 'nat-ports-exhausted' && reason !== 'flow-state-full') return
    const { count, lastMs } = this.#shortage
    const address =
      etherType(key) === etherTypeIpv6
        ? formatWords6(addressAt(key, ipDstWord))
        : formatIp(ipDst(key))
    const to = `${address} port ${tpDst(key)}`
    const isNew = nowMs - lastMs >= limits.reportMs
    this.#shortage = { count: isNew ? 1 : count + 1, lastMs: nowMs, reason, to }
  }

  /** Returns the current shortage, if any. `cause` is set if other hosts share the SNAT ports. */
  problem(nowMs: number, cause: SharedPortShortage | undefined): Problem | undefined {
    const { count, lastMs, reason, to: destination } = this.#shortage
    if (nowMs - lastMs >= limits.reportMs) return undefined
    if (reason !== 'nat-ports-exhausted') return { code: 'flow-state-full', count, destination }
    return { ...(cause ?? { code: 'nat-ports-exhausted' }), count, destination }
  }
}

function sortedRecord(entries: (readonly [string, number])[]): Record<string, number> {
  return Object.fromEntries(entries.sort(([a], [b]) => (a < b ? -1 : 1)))
}
