/**
 * The agent behind a datapath that checks TLS server names. It gets the packets that the datapath has not passed: those
 * of denied names and of unusual hellos, and those that had no flow. It keeps no state of a connection, so the datapath
 * continues where the agent has stopped, and so does the next agent.
 */
import type { Opening, ServerNames } from '../../datapath/server-names.ts'
import type { FlowKey } from '../../packet/flow-key.ts'
import { buildAbort, buildRejection } from '../../packet/reject.ts'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import type { VirtualBridgePort } from '../../simulator/device/device.ts'
import { acceptsRequest } from '../../simulator/port/tracked.ts'
import { Handshake } from '../../simulator/state/tls-handshake.ts'
import type { Zone } from '../../simulator/state/zones.ts'
import { Simulation } from '../../simulator/walk/simulation.ts'
import { matchesName } from '../../topology/policy/entry.ts'
import {
  type Decision,
  isPlainSyn,
  judgeName,
  nameOf,
  type Packet,
  pass,
  resetBoth,
  unfit,
} from './decision.ts'
import type { Refusals } from './refusals.ts'
import type { SeenNames } from './seen-names.ts'

/** The dependencies of the check. */
export interface DatapathCheckDependencies {
  readonly serverNames: ServerNames
  readonly topology: VirtualTopology
  readonly names: SeenNames
  readonly refusals: Refusals
  readonly now: () => number
}

/** Continues the datapath's check, and reads its record. */
export class DatapathCheck {
  readonly #dependencies: DatapathCheckDependencies

  constructor(dependencies: DatapathCheckDependencies) {
    this.#dependencies = dependencies
  }

  /** Decides about a packet of a client. The datapath itself begins the opening when it sends a SYN. */
  inspect(packet: Packet, names: readonly string[]): Decision {
    const { port, context, segment } = packet
    if ((segment.flags & (tcpSyn | tcpAck)) === tcpSyn) return isPlainSyn(segment) ? pass : unfit
    const connection = this.#dependencies.serverNames.read(port.zone.tracked, context.key, names)
    if (connection.phase === 'accepted') return pass
    if (connection.phase === 'opening') return this.#readClient(packet, connection, names)
    if ((segment.flags & tcpSyn) !== 0) return unfit
    if (this.keepsName(port.zone, context.key, names)) return pass
    const toServer = buildAbort(context.packet)
    const toClient = buildRejection(context.packet)
    return { kind: 'stop', reason: 'rule-reject', toServer, toClient }
  }

  /** Returns whether a connection can continue with some names. Another one may take the place of its entry. */
  keepsName({ tracked: zone }: Zone, key: FlowKey, names: readonly string[]): boolean {
    const { serverNames } = this.#dependencies
    const connection = serverNames.read(zone, key, names)
    if (connection.phase !== 'verified') return connection.phase === 'opening'
    const { entry: before = '', hasSent } = connection
    const entry =
      findEntry(names, before) ?? names.find((name) => matchesName(before, name) && hasSent(name))
    if (entry !== undefined && entry !== before) serverNames.setEntry(zone, key, entry)
    return entry !== undefined
  }

  /** Hands the datapath a connection that an agent has verified alone. */
  restore(port: VirtualBridgePort, key: FlowKey, sent: string): void {
    const sim = new Simulation()
    const names = acceptsRequest(sim, port, key, false) ? sim.inspection?.names : undefined
    const entry = findEntry(names ?? [], sent)
    if (entry !== undefined)
      this.#dependencies.serverNames.verify(port.zone.tracked, key, { sent, entry })
  }

  /** Moves the datapath's record to `names`. */
  collect(): void {
    const { serverNames, topology, names, now } = this.#dependencies
    const portOf = (zone: number) => topology.zones.ofDatapath(zone)?.zone.id
    const { sent, lost } = serverNames.take()
    const nowMs = now()
    for (const { zone, key, name, connections, ageMs, idleMs } of sent) {
      const port = portOf(zone)
      const times = { firstMs: nowMs - Math.round(ageMs), lastMs: nowMs - Math.round(idleMs) }
      if (port !== undefined)
        names.note(port, key, name, { kind: 'allowed' }, { connections, ...times })
    }
    for (const port of lost.flatMap((zone) => portOf(zone) ?? [])) names.noteLoss(port)
  }

  #readClient(packet: Packet, opening: Opening, allowed: readonly string[]): Decision {
    const { serverNames, names, refusals } = this.#dependencies
    const { port, context, segment } = packet
    const handshake = Handshake.from(opening)
    const progress = handshake.readClient(segment)
    if (typeof progress === 'string') return progress === 'pass' ? pass : unfit
    // These are the further segments of a denied hello.
    if (opening.isReset) return unfit
    const sent = nameOf(progress)
    const entry = findEntry(allowed, sent ?? '')
    if (sent !== undefined && entry === undefined) {
      names.note(port.id, context.key, sent, judgeName(port, context.key, sent))
      return resetBoth(context, handshake)
    }
    const { stream, hello } = progress
    const name = hello.kind === 'complete' && entry ? { sent: hello.name, entry } : undefined
    const result = serverNames.hold(port.zone.tracked, context.key, opening, { stream, name })
    if (result === 'changed') return unfit
    if (result === 'full') {
      refusals.note(port.id)
      return { kind: 'stop', reason: 'tls-limit' }
    }
    if (name !== undefined) names.note(port.id, context.key, sent, { kind: 'allowed' })
    return pass
  }
}

/** Returns the narrowest of some names that covers a name or a wildcard. */
function findEntry(names: readonly string[], covered: string): string | undefined {
  const matching = names.filter((name) => matchesName(name, covered))
  return matching.includes(covered) ? covered : matching.sort((a, b) => b.length - a.length)[0]
}
