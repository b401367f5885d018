/** What a walk notes of each device on its way. */
import { createKey, type FlowKey } from '../../packet/flow-key.ts'
import type { VirtualMember } from '../device/balancer.ts'
import type { VirtualPort } from '../device/device.ts'
import type { StateEntry } from '../state/entry.ts'
import type { AnyAddress } from '../table/tag.ts'
import type { TupleKind } from './outcome.ts'

export const limits = {
  /** Devices on one path through the topology, as the original's. */
  devices: 12,
  /** Devices on all paths of a flood. */
  steps: 4096,
  /** Tunnels that one packet goes through, but for a last one past all chains. */
  tunnels: 2,
} as const

/** The passage of one device. */
export interface Frame {
  inPort: VirtualPort | undefined
  outPort: VirtualPort | undefined
  /** Whether the device's chains gave the packet another destination. */
  dstRewritten: boolean
  /** With `dstRewritten`: the destination before, when a rule without state changed it. */
  dstBefore: AnyAddress | undefined
  /**
   * Whether the header has changed since it came to the device; how it was is in `entered` then.
   */
  isChanged: boolean
  readonly entered: FlowKey
  /** What a load balancer has still to do. */
  balance: Balance | undefined
}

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

/** What is left to do for a balanced packet when its way out is known. */
export type Balance =
  | { readonly kind: 'known'; readonly entry: StateEntry; readonly found: TupleKind }
  | {
      readonly kind: 'new'
      readonly member: VirtualMember
      /** What stood in its place. */
      readonly stale: StateEntry | undefined
    }
  | { readonly kind: 'back'; readonly entry: StateEntry }
  /** By the datapath: `led` to a member with the source that it had; else nothing is left. */
  | { readonly kind: 'led' | 'done' }
