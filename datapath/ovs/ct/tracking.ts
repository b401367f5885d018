/**
 * Connection tracking for the Open vSwitch datapath. Netfilter stores the connections, in zones and with
 * MidoNet's label. This file is the interface for flows, and connections.ts is the interface for the agent.
 */

import type { Action } from '../../../packet/action.ts'
import type { FlowKey } from '../../../packet/flow-key.ts'
import { hasCode } from '../../../values/error.ts'
import type { FlowId } from '../../datapath.ts'
import type { Module } from '../module.ts'
import { Census } from './census.ts'
import { KernelConnections } from './connections.ts'
import { type ForkPlan, Forks } from './forks.ts'
import { HiddenFlows, type HiddenName } from './hidden-flows.ts'
import { Lowering, type LoweringDependencies } from './lowering.ts'
import { PacketActions, type PacketActionsDependencies } from './packet-actions.ts'
import { ConntrackTable } from './table.ts'
import { setPolicies } from './timeouts.ts'
import { ZoneLimits } from './zone-limits.ts'
import { Zones } from './zones.ts'

/** The operations that tracking needs from the flow store. */
export interface TrackedFlows {
  /** Sends pending packets and flows to the kernel. */
  flush(): void
  /** Installs an existing flow again. */
  renew(id: FlowId, actions: readonly Action[]): void
}

/** The errors of a kernel without nfnetlink, without one of its subsystems, or without a protocol's timeouts. */
const missingModuleCodes = ['EPROTONOSUPPORT', 'EINVAL', 'EOPNOTSUPP', 'ENOENT'] as const

/**
 * Opens the netfilter table and sets the timeout policies. Returns undefined if the kernel lacks
 * nf_conntrack_netlink or nfnetlink_cttimeout.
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
    if (hasCode(error, ...missingModuleCodes)) return undefined
    throw error
  }
}

/** Manages the zones, forks and limits of flows. All methods throw DatapathError. */
export class Tracking {
  readonly connections: KernelConnections
  readonly #dependencies: LoweringDependencies & PacketActionsDependencies
  readonly #table: ConntrackTable
  readonly #census: Census
  readonly #lowered = new Map<FlowId, Lowering>()

  /** Takes ownership of `table`. */
  constructor(module: Module, table: ConntrackTable, flows: TrackedFlows) {
    const hidden = new HiddenFlows(module)
    const zones = new Zones(hidden)
    const zoneLimits = new ZoneLimits(module, zones, (zone) => {
      for (const [id, { limitedBy, original }] of [...this.#lowered])
        if (limitedBy.has(zone)) flows.renew(id, original)
    })
    const forks = new Forks(hidden, (zone, packets) => zoneLimits.countDrops(zone, packets))
    const census = new Census(table, zones)
    const flush = (): void => flows.flush()
    const connections = new KernelConnections({ table, zones, forks, census, zoneLimits, flush })
    this.connections = connections
    this.#table = table
    this.#census = census
    this.#dependencies = { zones, forks, zoneLimits, connections }
  }

  /** Adopts the hidden flows of a previous agent. The caller must then renew that agent's other flows. */
  adopt(names: readonly HiddenName[]): void {
    const { zones, forks, zoneLimits } = this.#dependencies
    for (const name of names) if (!zones.adopt(name)) forks.inherit(name)
    zoneLimits.clearInherited()
  }

  /** Lowers a flow's actions. The caller must `keep` or release the result. */
  lower(actions: readonly Action[], key: FlowKey, upcallPid: number): Lowering {
    return new Lowering(this.#dependencies, actions, key, upcallPid)
  }

  /** Records a flow's lowering. Undefined means that the flow is gone or needs none. */
  keep(id: FlowId, lowering: Lowering | undefined): void {
    this.#lowered.get(id)?.release()
    if (lowering === undefined) this.#lowered.delete(id)
    else this.#lowered.set(id, lowering)
  }

  /** Returns the kernel actions for a single packet. */
  forPacket(packet: Uint8Array, length: number, actions: readonly Action[]): PacketActions {
    return new PacketActions(this.#dependencies, packet, length, actions)
  }

  /** Returns the state that the flow before a fork matched, or undefined if the fork is gone. */
  before(forkId: number): ForkPlan['from'] | undefined {
    return this.#dependencies.forks.from(forkId)
  }

  close(): void {
    this.#census.close()
    this.#table.close()
  }
}
