/**
 * Connections on the module: netfilter keeps them, in zones and with a label of ours. This is what
 * the flows see of it; `connections` is what the agent does.
 */
import type { Action } from '../../../packet/action.ts'
import type { FlowKey } from '../../../packet/flow-key.ts'
import { DatapathError, type FlowId } from '../../datapath.ts'
import { SystemCallError } from '../../linux/syscall.ts'
import type { Module } from '../module.ts'
import { Census } from './census.ts'
import { KernelConnections } from './connections.ts'
import { type ForkPlan, Forks } from './forks.ts'
import { HiddenFlows, type HiddenName } from './hidden-flows.ts'
import { Lowering, type LoweringParts } from './lowering.ts'
import { InHand, type InHandParts } from './packet-actions.ts'
import { ConntrackTable } from './table.ts'
import { setPolicies } from './timeouts.ts'
import { ZoneLimits } from './zone-limits.ts'
import { Zones } from './zones.ts'

/** What is asked of who keeps the flows. */
export interface TrackedFlows {
  /** Brings packets and flows that wait to the kernel. */
  flush(): void
  /** Installs a flow that is there once more. */
  renew(id: FlowId, actions: readonly Action[]): void
}

/**
 * Netfilter's table with our timeouts; undefined where the kernel lacks nf_conntrack_netlink or
 * nfnetlink_cttimeout.
 */
export function openTable(): ConntrackTable | undefined {
  let table: ConntrackTable | undefined
  try {
    table = new ConntrackTable()
    table.size()
    setPolicies(table)
    return table
  } catch (error) {
    table?.close()
    if (error instanceof DatapathError || error instanceof SystemCallError) return undefined
    throw error
  }
}

/** All methods throw DatapathError. */
export class Tracking {
  readonly connections: KernelConnections
  readonly #parts: LoweringParts & InHandParts
  readonly #table: ConntrackTable
  readonly #census: Census
  readonly #lowered = new Map<FlowId, Lowering>()

  /** The table is closed with it. */
  constructor(module: Module, table: ConntrackTable, flows: TrackedFlows) {
    const hidden = new HiddenFlows(module)
    const zones = new Zones(hidden)
    const zoneLimits = new ZoneLimits(module, zones, (zone) => {
      for (const [id, { limitedBy, asked }] of [...this.#lowered])
        if (limitedBy.has(zone)) flows.renew(id, asked)
    })
    const forks = new Forks(hidden, (zone, packets) => zoneLimits.refuse(zone, packets))
    const census = new Census(table, zones)
    const flush = (): void => flows.flush()
    const connections = new KernelConnections({ table, zones, forks, census, zoneLimits, flush })
    this.connections = connections
    this.#table = table
    this.#census = census
    this.#parts = { zones, forks, zoneLimits, connections }
  }

  /** Takes over the hidden flows of an agent before; its other flows are to be renewed then. */
  adopt(names: readonly HiddenName[]): void {
    const { zones, forks, zoneLimits } = this.#parts
    for (const name of names) if (!zones.adopt(name)) forks.inherit(name)
    zoneLimits.clearInherited()
  }

  /** What the kernel is to do for a flow's actions; `keep` or release it. */
  lower(actions: readonly Action[], key: FlowKey, upcallPid: number): Lowering {
    return new Lowering(this.#parts, actions, key, upcallPid)
  }

  /** A flow has these actions from now on; undefined when it is gone, or has such that need nothing. */
  keep(id: FlowId, lowering: Lowering | undefined): void {
    this.#lowered.get(id)?.release()
    if (lowering === undefined) this.#lowered.delete(id)
    else this.#lowered.set(id, lowering)
  }

  /** What the kernel is to do for one packet. */
  inHand(packet: Uint8Array, length: number, actions: readonly Action[]): InHand {
    return new InHand(this.#parts, packet, length, actions)
  }

  /** What the flow matched that has led a packet to a fork; undefined when that is gone. */
  before(forkId: number): ForkPlan['from'] | undefined {
    return this.#parts.forks.from(forkId)
  }

  close(): void {
    this.#census.close()
    this.#table.close()
  }
}
