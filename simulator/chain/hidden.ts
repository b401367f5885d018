/**
 * Detection of hidden header fields. Filters fail closed: a chain drops a packet if its receiver could parse
 * different headers than the rules did. Conditions call these functions before they read a field.
 */

import { readU16 } from '../../packet/bytes.ts'
import { ipStart, transportStart } from '../../packet/connection.ts'
import { protoUnreadable } from '../../packet/extension.ts'
import { etherTypeIpv6, isVlanType, protoTcp } from '../../packet/extract.ts'
import { fragFirst, fragNone } from '../../packet/flow-key.ts'
import { etherType, ipFrag, ipProto } from '../../packet/key-fields.ts'
import type { Simulation } from '../walk/simulation.ts'

/** Checks for stacked VLAN tags before a rule matches the EtherType or any higher field. */
export function noteHiddenByTags(sim: Simulation): void {
  sim.seeEthType()
  if (isVlanType(etherType(sim.work))) sim.context.isHidden = true
}

/** Checks for an unreadable IPv6 header chain before a rule matches the protocol. */
export function noteHiddenProtocol(sim: Simulation): void {
  const { work, context } = sim
  if (etherType(work) !== etherTypeIpv6) return
  sim.seeFragment()
  if (ipProto(work) === protoUnreadable) context.isHidden = true
  else if (ipFrag(work) === fragFirst) noteSplitHeader(sim)
}

/**
 * Checks for a split transport header before a rule matches ports. In IPv4 only TCP is at risk, because a
 * fragment has at least 8 bytes, which hold the header of the other protocols.
 */
export function noteHiddenPorts(sim: Simulation): void {
  const { work } = sim
  noteHiddenProtocol(sim)
  const isFragment = ipFrag(work) !== fragNone
  if (isFragment && etherType(work) !== etherTypeIpv6 && ipProto(work) === protoTcp)
    noteSplitHeader(sim)
}

/** The flow key has neither a fragment's length nor its offset, so the agent reads each such packet. */
function noteSplitHeader({ work, context }: Simulation): void {
  // The chains of an uplink only translate.
  if (context.plan !== undefined) return
  context.unkeyed = true
  const { packet } = context
  if (
    packet !== undefined &&
    splitsHeader(packet, etherType(work) === etherTypeIpv6, ipProto(work))
  )
    context.isHidden = true
}

/** RFC 1858 and RFC 7112. The IP header has the true length: padding may follow. */
function splitsHeader(frame: Uint8Array, isIpv6: boolean, protocol: number): boolean {
  const ip = ipStart(frame)
  const offset = isIpv6 ? 0 : readU16(frame, ip + 6) & 0x1fff
  if (offset !== 0) return offset === 1
  const start = transportStart(frame, isIpv6)
  const end = ip + (isIpv6 ? 40 + readU16(frame, ip + 4) : readU16(frame, ip + 2))
  return start === 0 || Math.min(end, frame.length) < start + (protocol === protoTcp ? 20 : 8)
}
