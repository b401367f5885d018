/**
 * The last use of the addresses that containers have resolved. An address stays allowed while it is in use, even if
 * each connection is too short to be found in the connection table.
 */
import type { Datapath, FlowId } from '../../datapath/datapath.ts'
import { parseIp, parseIpv6 } from '../../packet/address.ts'
import { addressAt, wordsOf6 } from '../../packet/address6.ts'
import { etherTypeIpv4, etherTypeIpv6 } from '../../packet/extract.ts'
import { type FlowKey, word } from '../../packet/flow-key.ts'
import { etherType, ipDstWord } from '../../packet/key-fields.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import type { VirtualPort } from '../../simulator/device/device.ts'
import type { Membership } from '../../simulator/table/group-table.ts'
import type { FlowTable } from './table.ts'

/** Returns the membership of a packet's destination among the addresses that a port has resolved. */
export function resolvedDestination(
  port: VirtualPort | undefined,
  key: FlowKey,
): Membership | undefined {
  const resolved = port?.kind === 'bridge' ? port.resolved : undefined
  if (resolved === undefined) return undefined
  if (etherType(key) === etherTypeIpv4) return resolved.find(word(key, ipDstWord))
  return etherType(key) === etherTypeIpv6 ? resolved.find6(...addressAt(key, ipDstWord)) : undefined
}

/** Follows the packets and the flows to resolved addresses. */
export class ResolvedUse {
  readonly #datapath: Datapath
  readonly #topology: VirtualTopology
  readonly #flows: FlowTable
  readonly #now: () => number
  /** The use before this time is unknown. */
  readonly #startMs: number
  readonly #destinations = new Map<FlowId, Membership>()
  readonly #usedMs = new WeakMap<Membership, number>()

  constructor(datapath: Datapath, topology: VirtualTopology, flows: FlowTable, now: () => number) {
    this.#flows = flows
    this.#datapath = datapath
    this.#topology = topology
    this.#now = now
    this.#startMs = now()
  }

  /** Call it for a packet that the agent forwards. */
  notePacket(key: FlowKey): void {
    const membership = resolvedDestination(this.#topology.ingressOf(key), key)
    if (membership !== undefined) this.#usedMs.set(membership, this.#now())
  }

  addFlow(id: FlowId, key: FlowKey): void {
    const membership = resolvedDestination(this.#topology.ingressOf(key), key)
    if (membership !== undefined) this.#destinations.set(id, membership)
  }

  /** Call it while the datapath still has the flow. */
  removeFlow(id: FlowId): void {
    this.#readFlow(id)
    this.#destinations.delete(id)
  }

  /** Returns whether a container has sent a packet to one of its resolved addresses within some time. */
  isUsed(portId: string, address: string, withinMs: number): boolean {
    const port = this.#topology.ports.get(portId)
    const resolved = port?.kind === 'bridge' ? port.resolved : undefined
    const address6 = parseIpv6(address)
    const membership =
      address6 === undefined
        ? resolved?.find(parseIp(address) ?? 0)
        : resolved?.find6(...wordsOf6(address6))
    if (withinMs === 0 || membership === undefined) return false
    for (const { id } of this.#flows.with(membership.tag)) this.#readFlow(id)
    return this.#now() - (this.#usedMs.get(membership) ?? this.#startMs) < withinMs
  }

  #readFlow(id: FlowId): void {
    const membership = this.#destinations.get(id)
    const stats = membership && this.#datapath.stats(id)
    if (membership === undefined || stats === undefined) return
    const usedMs = this.#usedMs.get(membership) ?? this.#startMs
    this.#usedMs.set(membership, Math.max(usedMs, this.#now() - stats.idleMs))
  }
}
