/** What a simulation leads to besides forwarding. */

import type { Action } from '../../packet/action.ts'
import type { Words6 } from '../../packet/address6.ts'
import type { DhcpLease } from '../../packet/dhcp-reply.ts'
import type { VirtualVip } from '../device/balancer.ts'
import type { Probe, VirtualBridgePort, VirtualPort, VirtualRouterPort } from '../device/device.ts'
import type { DropReason } from '../explain/reason.ts'
import type { StateEntry, StateKey } from '../state/entry.ts'
import type { FragmentTrack } from '../state/fragment-table.ts'
import type { HeldPorts } from '../state/snat-ports.ts'

/** What happens beside forwarding. Nothing of it is done before the forwarder commits it. */
export type Effect =
  | {
      readonly kind: 'learnMac'
      readonly port: VirtualBridgePort
      readonly mac: number
      readonly vlan: number
    }
  | {
      readonly kind: 'learnAddress'
      readonly port: VirtualBridgePort
      readonly address: number
      readonly mac: number
    }
  | { readonly kind: 'changeMac'; readonly change: ChangedMac }
  | {
      readonly kind: 'learnNeighbor'
      readonly port: VirtualRouterPort
      readonly address: number
      readonly mac: number
    }
  | {
      readonly kind: 'learnNeighbor6'
      readonly port: VirtualRouterPort
      readonly address: Words6
      readonly mac: number
    }
  /** Answers a neighbour solicitation, back through `port`: the target is at `mac`. */
  | {
      readonly kind: 'advertise'
      readonly port: VirtualPort
      readonly mac: number
      readonly isRouter: boolean
    }
  /** Answers a router solicitation. */
  | { readonly kind: 'advertiseRouter'; readonly port: VirtualRouterPort }
  /** Answers the packet as it was at `port`, after `changes`: an echo reply. */
  | {
      readonly kind: 'echo'
      readonly port: VirtualRouterPort
      readonly changes: readonly Action[]
    }
  /** Likewise, with an ICMP error from `source`. */
  | {
      readonly kind: 'icmpError'
      readonly port: VirtualRouterPort
      readonly changes: readonly Action[]
      readonly type: number
      readonly code: number
      readonly source: number
      /** Of the message, such as the MTU of the next hop. */
      readonly parameter: number
      /** Why the packet was dropped. */
      readonly reason: DropReason
    }
  /** Likewise, with an ICMPv6 error. */
  | {
      readonly kind: 'icmp6Error'
      readonly port: VirtualRouterPort
      readonly changes: readonly Action[]
      readonly type: number
      readonly code: number
      readonly source: bigint
      readonly parameter: number
      readonly reason: DropReason
    }
  /**
   * Likewise, in the name of the one it was for: a reset of a TCP connection, else an ICMP error;
   * with an `mtu`, that it is larger than that.
   */
  | {
      readonly kind: 'refusal'
      readonly port: VirtualPort
      readonly changes: readonly Action[]
      readonly mtu: number
      readonly reason: DropReason
    }
  /** Answers a DHCP client, at its port. */
  | {
      readonly kind: 'dhcp'
      readonly port: VirtualBridgePort
      readonly lease: DhcpLease
      readonly serverMac: number
      /** What was done to the packet on its way to the port, as by a trunk. */
      readonly changes: readonly Action[]
    }
  /** A connection or translation is to be remembered. */
  | {
      readonly kind: 'addState'
      readonly entry: StateEntry
      /** An older one in its place: its rule leads elsewhere now. */
      readonly instead?: StateEntry | undefined
    }
  /** The datapath is to forget the packet's connection in a zone, and the packet to be as before it. */
  | { readonly kind: 'forgetConnection'; readonly zone: number }
  /** Later fragments of a datagram are to follow its first one. */
  | { readonly kind: 'addFragment'; readonly track: FragmentTrack }
  /** This host's source ports of a shared address run short. */
  | { readonly kind: 'wantPorts'; readonly held: HeldPorts }
  /** A member of a pool has answered a health check. */
  | { readonly kind: 'probeAnswer'; readonly probe: Probe }
  /** A sticky VIP's client has gone to a member. */
  | {
      readonly kind: 'stick'
      readonly vip: VirtualVip
      readonly client: number
      readonly member: string
    }
  /** A connection was answered, closes, or goes on after that; `flags` are TCP's. */
  | { readonly kind: 'useState'; readonly key: StateKey; readonly flags: number }

/** A station's MAC address is to be another one. */
export interface ChangedMac {
  readonly port: string
  readonly from: number
  readonly to: number
}
