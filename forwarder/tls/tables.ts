/** The lives and limits of the connections whose server name the agent alone reads. */
import type { Datapath } from '../../datapath/datapath.ts'
import { handshakeLimits } from '../../packet/client-hello.ts'
import { keyOf } from '../../packet/connection.ts'
import { connectionFlags, isClosed } from '../../packet/connection-life.ts'
import { etherTypeIpv6, protoTcp } from '../../packet/extract.ts'
import type { FlowKey } from '../../packet/flow-key.ts'
import {
  etherType,
  ipDst,
  ipDstWord,
  ipSrc,
  ipSrcWord,
  portsWord,
  tpPorts,
} from '../../packet/key-fields.ts'
import { isVlanAware } from '../../simulator/bridge/vlan.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import type { VirtualBridgePort } from '../../simulator/device/device.ts'
import { isTracked } from '../../simulator/port/tracked.ts'
import { isClosing, keyKinds, zoneOf } from '../../simulator/state/entry.ts'
import {
  keyOfId,
  type TlsConnection,
  type TlsConnections,
} from '../../simulator/state/tls-connections.ts'
import { Handshake, type Progress } from '../../simulator/state/tls-handshake.ts'
import { numberAt } from '../../simulator/state/tuple.ts'
import type { Tag } from '../../simulator/table/tag.ts'
import type { PacketContext } from '../packet-context.ts'
import type { Refusals } from './refusals.ts'

/** The limits of one container. */
export const limits = {
  /** The connections whose hello observe mode waits for. */
  observed: 4_096,
  /** The bytes of the hellos that no server has acknowledged yet. */
  heldBytes: 1 << 20,
  /** The time for which observe mode waits for a hello, and that time if a command asks for the record. */
  observedMs: 10_000,
  observedDueMs: 2_000,
  /** The time for which a connection can repeat its last segments after both FINs, while there is room. */
  closedMs: 10_000,
  /** The time within which the datapath tracks a connection after the agent has sent its SYN. */
  untrackedMs: 1_000,
  /** The size from which each new connection has others examined, and their number then and at the limit. */
  sweepFrom: 128,
  sweptEarly: 3,
  sweptAtLimit: 64,
  /** The connections that are examined in each second. */
  sweptInTime: 64,
  /** The new connections in observe mode after which the flows of the earlier ones are removed. */
  observedFlows: 256,
} as const

/** A change of the verified connections. Without a name, the connection has ended. */
export type VerifiedLine = readonly [port: string, id: string, name?: string]

/** The dependencies of the tables. */
export interface TlsTablesDependencies {
  readonly datapath: Datapath
  readonly topology: VirtualTopology
  readonly now: () => number
  readonly invalidate: (tags: readonly Tag[]) => void
  /** The connections of one container. */
  readonly portLimit: number
}

/** The tables of all ports. */
export class TlsTables {
  readonly #dependencies: TlsTablesDependencies
  readonly #onSilent: (port: string, connection: TlsConnection) => void
  /** The tables that may have connections, by port. */
  readonly #tables = new Map<string, TlsConnections>()
  readonly #refusals: Refusals
  #changes: VerifiedLine[] = []

  /** `onSilent` receives each connection that is removed before its name is known. */
  constructor(
    dependencies: TlsTablesDependencies,
    refusals: Refusals,
    onSilent: (port: string, connection: TlsConnection) => void,
  ) {
    this.#dependencies = dependencies
    this.#refusals = refusals
    this.#onSilent = onSilent
  }

  /** Adds the connection of a SYN. Returns undefined if the container has too many. */
  open(
    port: VirtualBridgePort,
    { key, installable }: PacketContext,
    sequence: number,
  ): TlsConnection | undefined {
    const { now, invalidate, portLimit } = this.#dependencies
    const table = port.tls
    if (table === undefined) return undefined
    const earlier = table.find(key, 'client')
    if (earlier !== undefined) this.#expire(port, earlier)
    if (!table.isPassive && table.size >= limits.sweepFrom)
      this.#sweep(port, table.size < portLimit ? limits.sweptEarly : limits.sweptAtLimit)
    const oldest = table.isPassive && table.size >= limits.observed && table.rotate()
    if (oldest) this.#expire(port, oldest)
    if (!table.isPassive && table.size >= portLimit) return void this.#refuse(port)
    const connection = table.create(key.slice(), new Handshake(sequence), now())
    connection.isInstallable = installable
    invalidate(table.add(connection))
    if (table.isPassive && ++table.opened % limits.observedFlows === 0) invalidate([table.tag])
    this.#tables.set(port.id, table)
    return connection
  }

  /** Keeps new bytes of a hello. Returns false if the container has too many. */
  hold(port: VirtualBridgePort, connection: TlsConnection, progress: Progress): boolean {
    const { tls: table } = port
    const { handshake } = connection
    if (table === undefined || handshake === undefined) return false
    const others = table.heldBytes - handshake.size
    if (others + progress.stream.length > limits.heldBytes) {
      if (table.isPassive) return false
      this.#sweep(port, limits.sweptAtLimit)
      return this.#refuse(port)
    }
    handshake.accept(progress)
    table.heldBytes = others + handshake.size
    connection.lastMs = this.#dependencies.now()
    return true
  }

  verify(port: VirtualBridgePort, connection: TlsConnection): void {
    this.#release(port, connection)
    connection.phase = 'verified'
    this.#changes.push([port.id, connection.id, connection.name ?? ''])
  }

  deny(port: VirtualBridgePort, connection: TlsConnection): void {
    connection.phase = 'denied'
    if (!this.isLingering(connection)) this.remove(port, connection)
  }

  /** Returns whether a server may still be waiting for the rest of a connection's hello. */
  isLingering({ handshake, lastMs }: TlsConnection): boolean {
    return (
      (handshake?.size ?? 0) > 0 && this.#dependencies.now() - lastMs < handshakeLimits.lingerMs
    )
  }

  remove(port: VirtualBridgePort, connection: TlsConnection): void {
    this.#release(port, connection)
    port.tls?.remove(connection)
    if (connection.phase !== 'verified') return
    this.#dependencies.invalidate([connection.tag])
    this.#changes.push([port.id, connection.id])
  }

  /** Removes some of the connections that have ended. With `isDue`, observe mode hardly waits for a hello. */
  tick(isDue = false): void {
    const nowMs = this.#dependencies.now()
    const earliestMs = nowMs - (isDue ? limits.observedDueMs : limits.observedMs)
    for (const [id, table] of this.#tables) {
      const port = this.#portOf(id)
      if (port?.tls !== table) {
        for (const connection of table.entries())
          if (isSilent(connection)) this.#onSilent(id, connection)
        this.#tables.delete(id)
      } else if (table.size === 0) this.#tables.delete(id)
      else if (!table.isPassive) this.#sweep(port, limits.sweptInTime)
      else
        for (const connection of table.entries())
          if (connection.lastMs <= earliestMs) this.#expire(port, connection)
    }
  }

  /** Returns and clears the changes since the last call. */
  takeChanges(): readonly VerifiedLine[] {
    if (this.#changes.length === 0) return noChanges
    const changes = this.#changes
    this.#changes = []
    return changes
  }

  /** Returns the lines of all verified connections. */
  verified(): readonly VerifiedLine[] {
    return [...this.#tables].flatMap(([port, table]) =>
      [...table.entries()].flatMap(({ id, phase, name = '' }) =>
        phase === 'verified' ? [[port, id, name] as const] : [],
      ),
    )
  }

  /** Adds the connections that the previous agent has verified. `handOver` returns whether the datapath takes one. */
  restore(
    lines: readonly VerifiedLine[],
    handOver: (port: VirtualBridgePort, key: FlowKey, name: string) => boolean = () => false,
  ): void {
    const latest = new Map(lines.map((line) => [`${line[0]} ${line[1]}`, line]))
    for (const [portId, id, name] of latest.values()) {
      const port = this.#portOf(portId)
      const key = keyOfId(id)
      if (port?.tls?.isPassive !== false || key === undefined || name === undefined) continue
      if (handOver(port, key, name)) {
        this.#changes.push([portId, id])
        continue
      }
      const connection = port.tls.create(key, undefined, 0)
      port.tls.remove(connection)
      Object.assign(connection, { phase: 'verified', name })
      this.#dependencies.invalidate(port.tls.add(connection))
      this.#tables.set(portId, port.tls)
    }
  }

  #portOf(id: string): VirtualBridgePort | undefined {
    const port = this.#dependencies.topology.ports.get(id)
    return port?.kind === 'bridge' ? port : undefined
  }

  #refuse({ id }: VirtualBridgePort): false {
    this.#refusals.note(id)
    return false
  }

  #release({ tls: table }: VirtualBridgePort, connection: TlsConnection): void {
    if (table !== undefined) table.heldBytes -= connection.handshake?.size ?? 0
    connection.handshake = undefined
  }

  #sweep(port: VirtualBridgePort, count: number): void {
    for (let left = Math.min(count, port.tls?.size ?? 0); left > 0; left--) {
      const connection = port.tls?.rotate()
      if (connection !== undefined && this.#hasEnded(port, connection))
        this.#expire(port, connection)
    }
  }

  #expire(port: VirtualBridgePort, connection: TlsConnection): void {
    if (isSilent(connection)) this.#onSilent(port.id, connection)
    this.remove(port, connection)
  }

  /** The flows of a verified connection also match its FIN, so that it can end without the agent. */
  #hasEnded(port: VirtualBridgePort, connection: TlsConnection): boolean {
    const { datapath, now, portLimit } = this.#dependencies
    const { key, phase, lastMs } = connection
    if (this.isLingering(connection)) return false
    if (phase === 'denied') return true
    const hasStayedClosed = () => {
      connection.closedMs ??= now()
      return (port.tls?.size ?? 0) >= portLimit || now() - connection.closedMs >= limits.closedMs
    }
    if (!isTracked(port)) return !isInFlowState(port, key) && hasStayedClosed()
    const src = key.subarray(ipSrcWord, ipDstWord)
    const dst = key.subarray(ipDstWord, portsWord)
    const isIpv6 = etherType(key) === etherTypeIpv6
    const tracked = keyOf(protoTcp, isIpv6, { src, dst, ports: tpPorts(key) }, undefined)
    const flags = datapath.connections?.flagsOf(port.zone.tracked, tracked)
    if (flags === undefined) return now() - lastMs >= limits.untrackedMs
    return (flags & connectionFlags.reset) !== 0 || (isClosed(flags) && hasStayedClosed())
  }
}

function isSilent({ phase, name }: TlsConnection): boolean {
  return phase === 'opening' && name === undefined
}

function isInFlowState(port: VirtualBridgePort, key: FlowKey): boolean {
  const { number, state } = isVlanAware(port.bridge)
    ? port.zone.zones.inVlan(port.zone, 0)
    : port.zone
  const isIpv6 = etherType(key) === etherTypeIpv6
  const src = isIpv6 ? numberAt(state.book, key, ipSrcWord) : ipSrc(key)
  const dst = isIpv6 ? numberAt(state.book, key, ipDstWord) : ipDst(key)
  const zone = zoneOf(number, isIpv6)
  const found = state.find(zone, keyKinds.track, protoTcp, src, dst, tpPorts(key) | 0)
  return found !== undefined && !isClosing(found.entry)
}

const noChanges: readonly VerifiedLine[] = []
