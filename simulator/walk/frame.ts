/** The per-device state of a simulation. */
import { createKey, type FlowKey } from '../../packet/flow-key.ts'
import type { Server } from '../device/balancer.ts'
import type { VirtualPort } from '../device/device.ts'
import type { StateEntry } from '../state/entry.ts'
import type { AnyAddress } from '../table/tag.ts'
import type { TupleKind } from './outcome.ts'

/** The limits that end forwarding loops. */
export const limits = {
  /** The number of devices on one path, as in Midokura's MidoNet. */
  devices: 12,
  /** The number of devices on all paths of a flood. */
  visits: 4096,
  /** The number of tunnels that a packet may cross, not counting a final one that bypasses all chains. */
  tunnels: 2,
} as const

/** The state of the packet at one device. */
export interface Frame {
  inPort: VirtualPort | undefined
  outPort: VirtualPort | undefined
  /** Whether the device's chains have applied DNAT. */
  dstRewritten: boolean
  /** The original destination, if static DNAT has changed it. */
  dstBefore: AnyAddress | undefined
  /** Whether the header has changed in this device. If so, `entered` holds the original. */
  isChanged: boolean
  readonly entered: FlowKey
  /** The remaining work of the load balancer. */
  balance: Balance | undefined
}

/** Creates an empty frame. */
export function createFrame(): Frame {
  return {
    inPort: undefined,
    outPort: undefined,
    dstRewritten: false,
    dstBefore: undefined,
    isChanged: false,
    entered: createKey(),
    balance: undefined,
  }
}

/** The work that remains for a balanced packet once its egress port is known. */
export type Balance =
  | { readonly kind: 'known'; readonly entry: StateEntry; readonly found: TupleKind }
  | {
      readonly kind: 'new'
      readonly member: Server
      /** The entry that the new one replaces. */
      readonly stale: StateEntry | undefined
    }
  | { readonly kind: 'back'; readonly entry: StateEntry }
  /** The datapath has translated the packet. */
  | { readonly kind: 'request' | 'reply' }
