/** The result types of a simulation. */

import type { VirtualBridgePort, VirtualPort, VirtualRouterPort } from '../device/device.ts'
import type { TlsConnection, TlsSide } from '../state/tls-connections.ts'
import type { AnyAddress, Tag } from '../table/tag.ts'

/** An entry that expires without traffic. */
export interface Aging {
  lastSeenMs: number
}

/** The unresolved next hop that a parked packet waits for. */
export interface Missing {
  readonly port: VirtualRouterPort
  readonly address: AnyAddress
  readonly tag: Tag
}

/**
 * The fate of a packet. `forward` and `drop` create flows. `park` waits for a next hop. `consumed` means that
 * the agent handled the packet, and it will also receive the next one.
 */
export type OutcomeKind = 'forward' | 'drop' | 'park' | 'consumed'

/** A bridge's decision to send the frame to all ports except the ingress port. */
export const flood = { kind: 'flood' } as const

/** The target of a redirect rule. */
export class Redirection {
  port: VirtualPort | undefined
  /** Whether the packet enters through the port instead of leaving through it. */
  isInward = false
}

/** The result of a NAT rule. `skip` means that it had nothing to translate and counts as not matching. */
export type NatOutcome = 'done' | 'skip' | 'drop'

/** The source of a packet's tuple. `error` means that it comes from the packet that an ICMP error quotes. */
export type TupleKind = 'none' | 'plain' | 'error'

/** A packet that the forwarder must read before it may pass. */
export interface Inspection {
  readonly port: VirtualBridgePort
  readonly sender: TlsSide
  /** Undefined for a SYN, and for another segment without ACK that belongs to no connection. */
  readonly connection: TlsConnection | undefined
  /** The allowed names, if the datapath has the connection's state. It then reads the packets of the flow itself. */
  readonly names?: readonly string[]
}
