/**
 * The check of open connections after the rules of their port have changed. A connection has the mark of the rules
 * that allowed it, and a reply with an old mark needs the agent. An idle connection gets the new mark in advance.
 */
import type { Connections, TrackedConnection } from '../../datapath/datapath.ts'
import { composeFrame } from '../../packet/compose.ts'
import {
  connectionProtocol,
  isEchoKey,
  isIpv6Connection,
  reverseTuple,
} from '../../packet/connection.ts'
import { isClosed, openedBy } from '../../packet/connection-life.ts'
import { etherTypeIpv4, etherTypeIpv6 } from '../../packet/extract.ts'
import { createKey, type FlowKey, readField, writeField } from '../../packet/flow-key.ts'
import { ipDstWord, ipSrcWord, portsWord } from '../../packet/key-fields.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { allowsRequest, isTracked, markOf } from '../../simulator/port/tracked.ts'
import { Simulation } from '../../simulator/walk/simulation.ts'
import { valueAt } from '../../values/lookup.ts'
import { originOf } from '../offload/convert.ts'

const slice = 64

/** The fields that a rule can match, but that a connection does not record. */
const unknownFields = ['ethSrc', 'ethDst', 'ipTos'] as const

/** Renews the marks of connections. */
export class MarkRenewal {
  readonly #connections: Connections
  readonly #topology: VirtualTopology
  readonly #sim = new Simulation()
  /** By datapath zone, the mark for which its connections were last listed. */
  #marks = new Map<number, number>()
  #waiting: TrackedConnection[] = []

  constructor(connections: Connections, topology: VirtualTopology) {
    this.#connections = connections
    this.#topology = topology
  }

  get hasWork(): boolean {
    return this.#waiting.length > 0
  }

  /** Finds the connections with an old mark. It reads the table only if the rules of a known port have changed. */
  survey(ports: readonly string[], isFirst: boolean): void {
    const before = this.#marks
    const marks = new Map<number, number>()
    for (const id of ports) {
      const port = this.#topology.ports.get(id)
      if (port !== undefined && (port.inbound ?? port.outbound) !== undefined && isTracked(port))
        marks.set(port.zone.tracked, markOf(port))
    }
    this.#marks = marks
    const isChanged = (zone: number) =>
      marks.has(zone) && (before.has(zone) ? before.get(zone) !== marks.get(zone) : isFirst)
    if (![...marks.keys()].some(isChanged)) return
    const isOld = ({ zone, mark, flags, key }: TrackedConnection) =>
      (mark & ~openedBy.mask) !== marks.get(zone) && !isClosed(flags) && !isEchoKey(key)
    const kept = this.#waiting.filter(({ zone }) => !isChanged(zone))
    this.#waiting = [...kept, ...[...this.#connections.list(isChanged)].filter(isOld)]
  }

  step(): void {
    for (const connection of this.#waiting.splice(-slice)) {
      const { ports, zones } = this.#topology
      const port = valueAt(ports, zones.ofDatapath(connection.zone)?.zone.id)
      const side = (connection.mark & openedBy.mask) >>> 0
      // The next reply shows which side has opened a connection without one.
      if (port === undefined || side === 0) continue
      const isOfPeer = side === openedBy.peer
      const reply = replyOf(connection)
      if (!allowsRequest(this.#sim, port, reply, isOfPeer)) continue
      if (unknownFields.some((name) => readField(this.#sim.mask, name) !== 0)) continue
      const mark = markOf(port, isOfPeer ? 'peer' : 'workload')
      const frame = composeFrame(reply)
      // A connection of the other side may have taken the entry.
      if (this.#connections.verdict(frame, connection.zone, mark) === 'stale')
        this.#connections.setMark(frame, connection.zone, mark)
    }
  }
}

/** Returns the key of a packet in a connection's reply direction. */
export function replyOf(connection: TrackedConnection): FlowKey {
  const { src, dst, ports } = reverseTuple(originOf(connection))
  const key = createKey()
  writeField(key, 'ethType', isIpv6Connection(connection.key) ? etherTypeIpv6 : etherTypeIpv4)
  writeField(key, 'ipProto', connectionProtocol(connection.key))
  key.set(src, ipSrcWord)
  key.set(dst, ipDstWord)
  key[portsWord] = ports
  return key
}
