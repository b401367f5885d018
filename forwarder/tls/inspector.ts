/**
 * The check of the TLS server name. The inspector reads the packets for which a simulation asks it:
 *
 *   SYN ─▶ opening ── the server acknowledges an allowed hello ──▶ verified: the kernel forwards it
 *             └────── another name, no name or no TLS ───────────▶ denied: both ends get a reset
 *
 * In observe mode, it only records the name, and every packet passes.
 */
import { etherTypeIpv6 } from '../../packet/extract.ts'
import { type FlowKey, writeField } from '../../packet/flow-key.ts'
import { etherType } from '../../packet/key-fields.ts'
import { buildAbort, buildRejection } from '../../packet/reject.ts'
import { isMultipath, readSegment, type Segment } from '../../packet/segment.ts'
import { tcpAck, tcpFin, tcpRst, tcpSyn, tcpUrg } from '../../packet/tcp.ts'
import { runChain } from '../../simulator/chain/chain.ts'
import type { VirtualBridgePort } from '../../simulator/device/device.ts'
import type { DropReason } from '../../simulator/explain/reason.ts'
import { idOf, type TlsConnection } from '../../simulator/state/tls-connections.ts'
import type { Handshake, Progress } from '../../simulator/state/tls-handshake.ts'
import type { Inspection } from '../../simulator/walk/outcome.ts'
import { Simulation } from '../../simulator/walk/simulation.ts'
import type { PacketContext } from '../packet-context.ts'
import { type NameVerdict, SeenNames } from './seen-names.ts'
import { limits, TlsTables, type TlsTablesDependencies } from './tables.ts'

/** What is to happen with an inspected packet. */
export type Decision =
  | { readonly kind: 'pass' }
  /** The connection is verified. `clientKey` is the key of its other direction, if a flow may be installed for it. */
  | { readonly kind: 'verified'; readonly clientKey: FlowKey | undefined }
  /** `toServer` takes the place of the packet, and `toClient` leaves through the container's port. */
  | {
      readonly kind: 'stop'
      readonly reason: DropReason
      readonly toClient?: Uint8Array | undefined
      readonly toServer?: Uint8Array | undefined
    }

const pass: Decision = { kind: 'pass' }
const unfit: Decision = { kind: 'stop', reason: 'tls-segment' }

/** An inspected packet. */
interface Packet {
  readonly port: VirtualBridgePort
  readonly context: PacketContext
  readonly segment: Segment
}

/** Reads the first packets of connections. */
export class Inspector {
  readonly tables: TlsTables
  readonly names: SeenNames
  /** A separate simulation, because the packet's own is still in use. */
  readonly #sim = new Simulation()
  /** The sequence numbers of recent silent connections. A client repeats a SYN for longer than observe mode waits. */
  readonly #silent = new Map<string, number | undefined>()

  constructor(dependencies: TlsTablesDependencies) {
    this.names = new SeenNames(dependencies.now)
    this.tables = new TlsTables(dependencies, (port, connection) =>
      this.#noteSilent(port, connection),
    )
  }

  /** Decides about a packet that its simulation has forwarded. */
  inspect(
    { port, sender, connection }: Inspection,
    context: PacketContext,
    isObserved: boolean,
  ): Decision {
    const segment = readSegment(context.packet, etherType(context.key) === etherTypeIpv6)
    const isPassive = port.tls?.isPassive === true
    if (segment === undefined) return isPassive ? pass : unfit
    const packet = { port, context, segment }
    if (isPassive) return this.#observe(packet, connection, isObserved)
    if (connection?.handshake === undefined) return this.#open(packet)
    const { handshake } = connection
    if (sender === 'client') return this.#readClient(packet, connection, handshake)
    if (!handshake.readServer(segment)) return pass
    this.tables.verify(port, connection)
    return { kind: 'verified', clientKey: dataKeyOf(connection) }
  }

  #open({ port, context, segment }: Packet): Decision {
    const { sequence, flags, payload } = segment
    // After a timeout, a client repeats the SYN without Fast Open and without Multipath TCP.
    if (
      payload.length > 0 ||
      (flags & (tcpSyn | tcpFin | tcpRst | tcpUrg)) !== tcpSyn ||
      isMultipath(segment)
    )
      return unfit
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
    const verdict = name === undefined ? undefined : this.#judge(port, connection.key, name)
    if (name !== undefined && verdict?.kind === 'denied') {
      this.names.note(port.id, connection.key, name, verdict)
      this.tables.deny(port, connection)
      const toServer = buildAbort(context.packet, handshake.next)
      const toClient = buildRejection(context.packet)
      return { kind: 'stop', reason: 'server-name', toServer, toClient }
    }
    if (!this.tables.hold(port, connection, progress)) return { kind: 'stop', reason: 'tls-limit' }
    if (name === undefined || verdict === undefined || progress.hello.kind === 'partial')
      return pass
    connection.name = name
    this.names.note(port.id, connection.key, name, verdict)
    // An entry without `/tls` allows this connection, so there is no hello to protect.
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
    else this.names.note(port.id, connection.key, name, this.#judge(port, connection.key, name))
    this.tables.remove(port, connection)
    return pass
  }

  #noteSilent(port: string, { id, key, handshake, isObserved }: TlsConnection): void {
    const [oldest = ''] = this.#silent.set(`${port} ${id}`, handshake?.initial).keys()
    if (this.#silent.size > limits.connections) this.#silent.delete(oldest)
    this.names.note(port, key, undefined, { kind: isObserved ? 'observed' : 'allowed' })
  }

  /** Evaluates the container's list for a connection with a name. */
  #judge(port: VirtualBridgePort, key: FlowKey, name: string): NameVerdict {
    const sim = this.#sim
    const run = (serverName: string | undefined): NameVerdict['kind'] => {
      if (port.inbound === undefined) return 'allowed'
      sim.start(key)
      sim.context.enter(0, port)
      sim.context.begin(port.zone, key)
      sim.context.assumed = 'forward'
      sim.context.serverName = serverName
      if (runChain(sim, port.inbound) !== 'accept') return 'denied'
      return sim.isObserved ? 'observed' : 'allowed'
    }
    const kind = run(name)
    if (kind === 'allowed') return { kind }
    const by = sim.deniedBy?.id ?? ''
    return { kind, by, isByName: run(undefined) === 'allowed' }
  }
}

/** Returns the name to judge: an empty one for a stream that cannot have any, and undefined if it is still to come. */
function nameOf({ hello }: Progress): string | undefined {
  return hello.kind === 'invalid' ? '' : hello.name
}

function dataKeyOf({ key, isInstallable }: TlsConnection): FlowKey | undefined {
  if (!isInstallable) return undefined
  const data = key.slice()
  writeField(data, 'tcpFlags', tcpAck)
  return data
}
