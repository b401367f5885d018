/**
 * The check of the TLS server name. The inspector reads the packets for which a simulation asks it:
 *
 *   SYN ─▶ opening ── the server acknowledges an allowed hello ──▶ verified: the kernel forwards it
 *             └────── another name, no name or no TLS ───────────▶ denied: both ends get a reset
 *
 * In observe mode, it only records the name, and every packet passes. Where the datapath checks names itself, the
 * packets that it leaves to the agent go to datapath-check.ts.
 */
import { etherTypeIpv6 } from '../../packet/extract.ts'
import { type FlowKey, writeField } from '../../packet/flow-key.ts'
import { etherType } from '../../packet/key-fields.ts'
import { buildRejection } from '../../packet/reject.ts'
import { readSegment } from '../../packet/segment.ts'
import { tcpAck, tcpFin, tcpRst } from '../../packet/tcp.ts'
import { hasNamesInDatapath } from '../../simulator/port/tracked.ts'
import { idOf, type TlsConnection } from '../../simulator/state/tls-connections.ts'
import type { Handshake } from '../../simulator/state/tls-handshake.ts'
import type { Inspection } from '../../simulator/walk/outcome.ts'
import type { PacketContext } from '../packet-context.ts'
import { DatapathCheck } from './datapath-check.ts'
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
import { Refusals } from './refusals.ts'
import { SeenNames } from './seen-names.ts'
import { limits, TlsTables, type TlsTablesDependencies, type VerifiedLine } from './tables.ts'

/** Reads the first packets of connections. */
export class Inspector {
  readonly tables: TlsTables
  readonly names: SeenNames
  readonly refusals: Refusals
  readonly #check: DatapathCheck | undefined
  /** The sequence numbers of recent silent connections. A client repeats a SYN for longer than observe mode waits. */
  readonly #silent = new Map<string, number | undefined>()

  constructor(dependencies: TlsTablesDependencies) {
    const { datapath, topology, now } = dependencies
    const { serverNames } = datapath
    const names = new SeenNames(now)
    const refusals = new Refusals(now)
    const check = serverNames && new DatapathCheck({ serverNames, topology, names, refusals, now })
    topology.zones.keepsName = check?.keepsName.bind(check)
    this.names = names
    this.refusals = refusals
    this.#check = check
    this.tables = new TlsTables(dependencies, refusals, (port, connection) =>
      this.#noteSilent(port, connection),
    )
  }

  /** Brings `names` up to date. With `isDue`, observe mode hardly waits for a hello. */
  tick(isDue = false): void {
    this.refusals.tick()
    this.tables.tick(isDue)
    this.#check?.collect()
  }

  /** Adds the connections that the previous agent has verified alone. */
  restore(lines: readonly VerifiedLine[]): void {
    this.tables.restore(lines, (port, key, name) => {
      if (hasNamesInDatapath(port)) this.#check?.restore(port, key, name)
      return hasNamesInDatapath(port)
    })
  }

  /** Decides about a packet that its simulation has forwarded. */
  inspect(
    { port, sender, connection, names }: Inspection,
    context: PacketContext,
    isObserved: boolean,
  ): Decision {
    const segment = readSegment(context.packet, etherType(context.key) === etherTypeIpv6)
    const isPassive = port.tls?.isPassive === true
    if (segment === undefined) return isPassive ? pass : unfit
    const packet = { port, context, segment }
    if (names !== undefined) return this.#check?.inspect(packet, names) ?? unfit
    if (isPassive) return this.#observe(packet, connection, isObserved)
    if (connection?.handshake === undefined) return this.#open(packet)
    const { handshake } = connection
    if (sender === 'client') return this.#readClient(packet, connection, handshake)
    if (!handshake.readServer(segment)) return pass
    this.tables.verify(port, connection)
    return { kind: 'verified', clientKey: dataKeyOf(connection) }
  }

  #open({ port, context, segment }: Packet): Decision {
    const { sequence } = segment
    if (!isPlainSyn(segment)) return unfit
    const earlier = port.tls?.find(context.key, 'client')
    if (earlier?.phase === 'opening' && earlier.handshake?.initial === sequence) return pass
    // The server may still have a part of the earlier hello, which other bytes must not continue.
    if (earlier !== undefined && this.tables.isLingering(earlier)) return unfit
    if (this.tables.open(port, context, sequence) !== undefined) return pass
    this.names.note(port.id, context.key, undefined, { kind: 'denied' })
    return { kind: 'stop', reason: 'tls-limit', toClient: buildRejection(context.packet) }
  }

  #readClient(packet: Packet, connection: TlsConnection, handshake: Handshake): Decision {
    const { port, context, segment } = packet
    const progress = handshake.readClient(segment)
    if (typeof progress === 'string') return progress === 'pass' ? pass : unfit
    const name = nameOf(progress)
    const verdict = name === undefined ? undefined : judgeName(port, connection.key, name)
    if (name !== undefined && verdict?.kind === 'denied') {
      this.names.note(port.id, connection.key, name, verdict)
      this.tables.deny(port, connection)
      return resetBoth(context, handshake)
    }
    if (!this.tables.hold(port, connection, progress)) return { kind: 'stop', reason: 'tls-limit' }
    if (name === undefined || verdict === undefined || progress.hello.kind === 'partial')
      return pass
    connection.name = name
    this.names.note(port.id, connection.key, name, verdict)
    // An unchecked entry allows this connection, so there is no hello to protect.
    if (name === '') this.tables.verify(port, connection)
    return pass
  }

  #observe(
    { port, context, segment }: Packet,
    connection: TlsConnection | undefined,
    isObserved: boolean,
  ): Decision {
    if (connection?.handshake === undefined) {
      const earlier = port.tls?.find(context.key, 'client')
      if (earlier?.handshake?.initial === segment.sequence) return pass
      if (this.#silent.get(`${port.id} ${idOf(context.key, 'client')}`) === segment.sequence)
        return pass
      const opened = this.tables.open(port, context, segment.sequence)
      if (opened !== undefined) opened.isObserved = isObserved
      return pass
    }
    const progress = connection.handshake.readPayload(segment)
    const isLast = (segment.flags & (tcpFin | tcpRst)) !== 0
    const isPartial = typeof progress === 'string' || progress.hello.kind === 'partial'
    const isHeld = typeof progress === 'string' || this.tables.hold(port, connection, progress)
    if (isPartial && isHeld && !isLast) return pass
    const name = typeof progress === 'string' ? undefined : nameOf(progress)
    if (name === undefined) this.#noteSilent(port.id, connection)
    else this.names.note(port.id, connection.key, name, judgeName(port, connection.key, name))
    this.tables.remove(port, connection)
    return pass
  }

  #noteSilent(port: string, { id, key, handshake, isObserved }: TlsConnection): void {
    const [oldest = ''] = this.#silent.set(`${port} ${id}`, handshake?.initial).keys()
    if (this.#silent.size > limits.observed) this.#silent.delete(oldest)
    this.names.note(port, key, undefined, { kind: isObserved ? 'observed' : 'allowed' })
  }
}

function dataKeyOf({ key, isInstallable }: TlsConnection): FlowKey | undefined {
  if (!isInstallable) return undefined
  const data = key.slice()
  writeField(data, 'tcpFlags', tcpAck)
  return data
}
