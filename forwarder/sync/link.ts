/**
 * The transport of flow state messages. They are Ethernet frames in the same tunnels as data packets, so they
 * arrive before packets that are sent later. They use a reserved tunnel key. The tunnel source identifies the
 * sender, which must be a member of the zone.
 *
 *  ac:ca:ba:00:15:02  ac:ca:ba:00:15:01  0x88b5 (IEEE 802, local experiments)  message
 */

import { type Datapath, DatapathError } from '../../datapath/datapath.ts'
import type { Action } from '../../packet/action.ts'
import type { FlowKey } from '../../packet/flow-key.ts'
import { inPort, tunnelId, tunnelSrc } from '../../packet/key-fields.ts'
import type { Peers } from '../../simulator/compile/peer.ts'
import type { TunnelPath } from '../../simulator/device/remote.ts'
import { stateKey } from '../../simulator/device/tunnel-key.ts'

const head = Uint8Array.of(
  ...[0xac, 0xca, 0xba, 0x00, 0x15, 0x02, 0xac, 0xca, 0xba, 0x00, 0x15, 0x01, 0x88, 0xb5],
)

/** Sends messages to other hosts and identifies the senders of received ones. */
export class StateLink {
  readonly #datapath: Datapath
  readonly #peers: Peers
  #failures = 0

  constructor(datapath: Datapath, peers: Peers) {
    this.#datapath = datapath
    this.#peers = peers
  }

  /** The number of messages that the datapath failed to send. */
  get failures(): number {
    return this.#failures
  }

  /** The hosts that are reachable through a tunnel. */
  get hosts(): ReadonlyMap<string, TunnelPath> {
    return this.#peers.tunnelPaths
  }

  send(host: string, message: Uint8Array): void {
    const way = this.#peers.tunnelPaths.get(host)
    if (way === undefined) return
    const frame = new Uint8Array(head.length + message.length)
    frame.set(head)
    frame.set(message, head.length)
    const header: Action = { kind: 'setTunnel', id: stateKey, dst: way.dst, src: way.src }
    try {
      this.#datapath.execute(frame, undefined, 0, [header, way.output])
    } catch (error) {
      if (!(error instanceof DatapathError)) throw error
      this.#failures++
    }
  }

  /** Returns the host that sent a tunneled packet, or undefined if it is not a zone member. */
  sourceOf(key: FlowKey): string | undefined {
    return this.#peers.tunnelOf(inPort(key))?.hosts.get(tunnelSrc(key))
  }
}

/** Returns whether a packet is a message between agents. */
export function isStateKey(key: FlowKey): boolean {
  return tunnelId(key) === stateKey
}

/** Returns the message in a frame. */
export function messageOf(frame: Uint8Array): Uint8Array {
  return frame.subarray(head.length)
}
