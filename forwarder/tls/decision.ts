/** What the two checks of the TLS server name share: that of the agent alone, and that behind the datapath's. */
import type { FlowKey } from '../../packet/flow-key.ts'
import { buildAbort, buildRejection } from '../../packet/reject.ts'
import { isMultipath, type Segment } from '../../packet/segment.ts'
import { tcpFin, tcpRst, tcpSyn, tcpUrg } from '../../packet/tcp.ts'
import { runChain } from '../../simulator/chain/chain.ts'
import type { VirtualBridgePort } from '../../simulator/device/device.ts'
import type { DropReason } from '../../simulator/explain/reason.ts'
import type { Handshake, Progress } from '../../simulator/state/tls-handshake.ts'
import { Simulation } from '../../simulator/walk/simulation.ts'
import type { PacketContext } from '../packet-context.ts'
import type { NameVerdict } from './seen-names.ts'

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

/** Lets the packet continue. */
export const pass: Decision = { kind: 'pass' }
/** Drops a segment that does not fit into its connection. */
export const unfit: Decision = { kind: 'stop', reason: 'tls-segment' }

/** An inspected packet. */
export interface Packet {
  readonly port: VirtualBridgePort
  readonly context: PacketContext
  readonly segment: Segment
}

/** Returns whether a segment may open a connection. After a timeout, a client omits Fast Open and Multipath TCP. */
export function isPlainSyn(segment: Segment): boolean {
  const { flags, payload } = segment
  const isSyn = (flags & (tcpSyn | tcpFin | tcpRst | tcpUrg)) === tcpSyn
  return isSyn && payload.length === 0 && !isMultipath(segment)
}

/** Resets both ends of a connection whose name is denied. */
export function resetBoth({ packet }: PacketContext, handshake: Handshake): Decision {
  const toServer = buildAbort(packet, handshake.next)
  return { kind: 'stop', reason: 'server-name', toServer, toClient: buildRejection(packet) }
}

/** Returns the name to judge: an empty one for a stream that cannot have any, and undefined if it is still to come. */
export function nameOf({ hello }: Progress): string | undefined {
  return hello.kind === 'invalid' ? '' : hello.name
}

/** A separate simulation, because the packet's own is still in use. */
const sim = new Simulation()

/** Evaluates a container's list for a connection with a name. */
export function judgeName(port: VirtualBridgePort, key: FlowKey, name: string): NameVerdict {
  const run = (serverName: string | undefined): NameVerdict['kind'] => {
    if (port.inbound === undefined) return 'allowed'
    sim.start(key)
    sim.context.enter(0, port)
    sim.context.begin(port.zone, key)
    sim.context.assumed = 'forward'
    sim.context.allowedNames = port.tls?.isPassive === false ? 'any' : undefined
    sim.context.serverName = serverName
    if (runChain(sim, port.inbound) !== 'accept') return 'denied'
    return sim.isObserved ? 'observed' : 'allowed'
  }
  const kind = run(name)
  if (kind === 'allowed') return { kind }
  const by = sim.deniedBy?.id ?? ''
  return { kind, by, isByName: run(undefined) === 'allowed' }
}
