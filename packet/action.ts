/**
 * Datapath actions. They run in order, and an empty list drops the packet.
 *
 * Actions are plain values: the simulator produces them and a datapath encodes them. Set actions also update
 * the checksums. As in the Open vSwitch kernel module, they carry absolute values. A simulation that derives a
 * value from the packet, such as the TTL minus one, must add that field to the flow's mask. Only a flow with a
 * guard (guard.ts) may use `decrementTtl` instead.
 */
import type { CtAction } from './ct.ts'
import type { UnderlayAddress } from './tunnel-source.ts'

/** One step of a flow's action list. */
export type Action =
  /** Sends the packet in its current state to a vport. Later actions still run. */
  | { readonly kind: 'output'; readonly port: number }
  /** MAC addresses as 48-bit numbers. */
  | { readonly kind: 'setEth'; readonly dst: number; readonly src: number }
  /** Bit 0x1000 of `tci` is ignored, so a key's `vlan` can be passed unchanged. */
  | { readonly kind: 'pushVlan'; readonly tci: number }
  | { readonly kind: 'popVlan' }
  | { readonly kind: 'setIpSrc'; readonly address: number }
  | { readonly kind: 'setIpDst'; readonly address: number }
  | { readonly kind: 'setIpv6Src'; readonly address: bigint }
  | { readonly kind: 'setIpv6Dst'; readonly address: bigint }
  /** For IPv6, these set the hop limit and the traffic class. */
  | { readonly kind: 'setTtl'; readonly ttl: number }
  | { readonly kind: 'setTos'; readonly tos: number }
  /** Subtracts modulo 256. The flow's guard must exclude packets whose TTL would expire. */
  | { readonly kind: 'decrementTtl'; readonly count: number }
  /**
   * Turns the ICMPv6 message of a neighbor solicitation for `target` into the advertisement of `mac`. Its only
   * option must be the frame's source address. Any other packet goes to the agent.
   */
  | {
      readonly kind: 'advertise'
      readonly target: bigint
      readonly mac: number
      readonly isRouter: boolean
    }
  | { readonly kind: 'setTpSrc'; readonly port: number }
  | { readonly kind: 'setTpDst'; readonly port: number }
  /** Rewrites the body of an Ethernet/IPv4 ARP packet, to turn a request into a reply. */
  | {
      readonly kind: 'setArp'
      readonly op: number
      readonly sha: number
      readonly spa: number
      readonly tha: number
      readonly tpa: number
    }
  /** Sets the tunnel header for later outputs to tunnel vports. Both addresses have the same family. */
  | {
      readonly kind: 'setTunnel'
      readonly id: number
      readonly dst: UnderlayAddress
      readonly src: UnderlayAddress
    }
  /** Drops packets that exceed the meter's rate. Later actions do not run for them. */
  | { readonly kind: 'meter'; readonly id: number }
  /**
   * Runs `greater` if the frame is longer than `length` bytes, otherwise `lessEqual`. A VLAN tag does not
   * count. For a GSO packet, the length of one segment counts.
   */
  | {
      readonly kind: 'checkPacketLength'
      readonly length: number
      readonly greater: readonly Action[]
      readonly lessEqual: readonly Action[]
    }
  /** Runs actions on a copy of the packet. Later actions see the unchanged packet. */
  | { readonly kind: 'clone'; readonly actions: readonly Action[] }
  | CtAction
  /** Computes a connection hash, which is in the key's `hash` after `recirculate`. */
  | { readonly kind: 'hash' }
  /** Creates or updates the packet's connection in a zone. `mark` identifies the rules that allowed it. */
  | {
      readonly kind: 'track'
      readonly zone: number
      readonly mark: number
      /** See `CtAction.owner`. Must not be 0. */
      readonly owner?: number
      /**
       * For a datapath with `serverNames`, and a flow of whole TCP segments: the sorted TLS server names that the
       * connection may have. One that starts with `*.` is a wildcard. A packet that does not pass goes to the agent.
       */
      readonly names?: readonly string[]
    }
  /**
   * Passes only replies on a tracked connection of the zone. That includes ICMP errors about the connection,
   * and later fragments whose first fragment passed. Other packets are dropped, or go to the agent if
   * `isRefused` is set. Replies on a connection with a different `mark` always go to the agent.
   */
  | {
      readonly kind: 'checkReply'
      readonly zone: number
      readonly mark: number
      readonly isRefused: boolean
    }
  /**
   * Ends the list and looks the packet up again, with this id (1 to 65535) as the key's `recirculation`. Only
   * flows with that id match it, whatever their mask.
   */
  | { readonly kind: 'recirculate'; readonly id: number }
  /** Sends the packet to the agent. */
  | { readonly kind: 'userspace'; readonly reason: number }

/** The maximum nesting depth of `clone` and `checkPacketLength`. */
export const actionDepthMax = 4

/** Returns the action lists that are nested in an action. */
export function innerActions(action: Action): readonly (readonly Action[])[] {
  switch (action.kind) {
    case 'clone':
      return [action.actions]
    case 'checkPacketLength':
      return [action.greater, action.lessEqual]
    default:
      return none
  }
}

const none: readonly (readonly Action[])[] = []

/** Returns the nesting depth of a list. A flat list has depth 1. */
export function actionDepth(actions: readonly Action[]): number {
  let depth = 1
  for (const action of actions)
    for (const inner of innerActions(action)) depth = Math.max(depth, 1 + actionDepth(inner))
  return depth
}
