/** The side effects of a simulation. */

import type { Action } from '../../packet/action.ts'
import type { Words6 } from '../../packet/address6.ts'
import type { DhcpLease } from '../../packet/dhcp-reply.ts'
import type { Dhcp6Lease } from '../../packet/dhcp6-reply.ts'
import type { VirtualVip } from '../device/balancer.ts'
import type { Probe, VirtualBridgePort, VirtualPort, VirtualRouterPort } from '../device/device.ts'
import type { DropReason } from '../explain/reason.ts'
import type { StateEntry, StateKey } from '../state/entry.ts'
import type { FragmentTrack } from '../state/fragment-table.ts'
import type { HeldPorts } from '../state/snat-ports.ts'

/** A side effect. The simulation only records it, and the forwarder commits it. */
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
  /** Replies to a neighbor solicitation through `port`, with `mac` as the target's address. */
  | {
      readonly kind: 'advertise'
      readonly port: VirtualPort
      readonly mac: number
      readonly isRouter: boolean
    }
  /** Replies to a router solicitation. */
  | { readonly kind: 'advertiseRouter'; readonly port: VirtualRouterPort }
  /** Sends an echo reply. `changes` turns the received packet into the one that arrived at `port`. */
  | {
      readonly kind: 'echo'
      readonly port: VirtualRouterPort
      readonly changes: readonly Action[]
    }
  /** Sends an ICMP error from `source`. */
  | {
      readonly kind: 'icmpError'
      readonly port: VirtualRouterPort
      readonly changes: readonly Action[]
      readonly type: number
      readonly code: number
      readonly source: number
      /** The variable field of the message, such as the MTU of the next hop. */
      readonly parameter: number
      readonly reason: DropReason
    }
  /** Sends an ICMPv6 error. */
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
  /** Sends a TCP reset or an ICMP error on behalf of the destination. With an `mtu`, the error is "too big". */
  | {
      readonly kind: 'rejection'
      readonly port: VirtualPort
      readonly changes: readonly Action[]
      readonly mtu: number
      readonly reason: DropReason
    }
  /** Replies to a DHCP client at its port. */
  | {
      readonly kind: 'dhcp'
      readonly port: VirtualBridgePort
      readonly lease: DhcpLease | Dhcp6Lease
      readonly serverMac: number
      /** The rewrites before the packet reached the port, for example by a trunk. */
      readonly changes: readonly Action[]
    }
  /** Adds a connection or a translation to flow state. */
  | {
      readonly kind: 'addState'
      readonly entry: StateEntry
      /** An older entry to replace, whose target is no longer valid. */
      readonly instead?: StateEntry | undefined
    }
  /** Deletes the packet's connection from a datapath zone and reverses its translation. */
  | { readonly kind: 'forgetConnection'; readonly zone: number }
  /** Tracks a datagram for its later fragments. */
  | { readonly kind: 'addFragment'; readonly track: FragmentTrack }
  /** Requests more source ports of a shared SNAT address. */
  | { readonly kind: 'wantPorts'; readonly held: HeldPorts }
  /** Records that a pool member has replied to a health check. */
  | { readonly kind: 'probeAnswer'; readonly probe: Probe }
  /** Records the member of a sticky VIP's client. */
  | {
      readonly kind: 'stick'
      readonly vip: VirtualVip
      readonly client: number
      readonly member: string
    }
  /** Updates the state of a connection. `flags` are the TCP flags. */
  | { readonly kind: 'useState'; readonly key: StateKey; readonly flags: number }

/** A change of an endpoint's MAC address. */
export interface ChangedMac {
  readonly port: string
  readonly from: number
  readonly to: number
}
