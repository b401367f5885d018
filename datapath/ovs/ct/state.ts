/**
 * Conversion between the kernel's `ct_state` and MidoNet's. When the kernel translates a destination, it also
 * makes the source unique and reports both as translated (ovs_ct_nat in net/openvswitch/conntrack.c). A
 * MidoNet zone translates only one endpoint, so the bit for the other is ignored.
 */
import { ctStates } from '../../../packet/ct.ts'

const bothEnds = ctStates.srcNat | ctStates.dstNat

/** Converts the kernel's state to MidoNet's. */
export function readStates(states: number): number {
  return states & 0xff & ~falseBit(states)
}

/** Returns the bits that a kernel flow must match to implement a mask. */
export function widenStates(mask: number): number {
  return (mask & bothEnds) === 0 ? mask : mask | bothEnds | ctStates.reply
}

/** Returns the kernel's mask for a state under a widened mask. */
export function statesToMatch(states: number, mask: number): number {
  return mask & ~falseBit(states)
}

/** Returns the bit that is meaningless because the connection's destination is translated. */
function falseBit(states: number): number {
  const sign = (states & ctStates.reply) === 0 ? ctStates.dstNat : ctStates.srcNat
  return (states & sign) === 0 ? 0 : bothEnds & ~sign
}
