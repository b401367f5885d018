/**
 * The kernel's `ct_state` and ours. Where it translates a destination it also makes sure that the
 * source is free, and says of the packet that both are translated (net/openvswitch/conntrack.c,
 * ovs_ct_nat). A zone of ours translates one end: the bit of the other is not looked at then.
 */
import { ctStates } from '../../../packet/ct.ts'

const bothEnds = ctStates.srcNat | ctStates.dstNat

/** Our bits of the kernel's. */
export function readStates(states: number): number {
  return states & 0xff & ~falseBit(states)
}

/** The bits that a flow must match to match those of a mask. */
export function widenStates(mask: number): number {
  return (mask & bothEnds) === 0 ? mask : mask | bothEnds | ctStates.reply
}

/** The kernel's mask for our bits under a widened mask. */
export function statesToMatch(states: number, mask: number): number {
  return mask & ~falseBit(states)
}

/** The bit that says nothing, since the packet is of a connection whose destination is translated. */
function falseBit(states: number): number {
  const sign = (states & ctStates.reply) === 0 ? ctStates.dstNat : ctStates.srcNat
  return (states & sign) === 0 ? 0 : bothEnds & ~sign
}
