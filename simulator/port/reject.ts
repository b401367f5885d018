/** The conditions under which a reject rule returns an error to the sender. */

import { etherTypeIpv6, protoIcmp, protoIcmpv6, protoTcp } from '../../packet/extract.ts'
import { fragLater } from '../../packet/flow-key.ts'
import { isIcmpErrorType } from '../../packet/icmp.ts'
import {
  etherType,
  flagsWord,
  icmpType,
  ipFrag,
  ipProto,
  isEthDstMulticast,
  tcpFlags,
} from '../../packet/key-fields.ts'
import { tcpRst } from '../../packet/tcp.ts'
import type { VirtualPort } from '../device/device.ts'
import { rejectionsTag } from '../table/tag.ts'
import type { Simulation } from '../walk/simulation.ts'
import { isIp } from '../walk/walk.ts'

/** Returns false for resets, ICMP errors, non-first fragments and multicast (RFC 1812 4.3.2.7, RFC 4443). */
export function mayReject(sim: Simulation): boolean {
  const { work } = sim
  if (!isIp(sim)) return false
  sim.seeEthDst()
  if (isEthDstMulticast(work)) return false
  sim.seeLaterFragment()
  if (ipFrag(work) === fragLater) return false
  sim.seeProtocol()
  const protocol = ipProto(work)
  if (protocol === protoTcp) {
    sim.seeBits(flagsWord, tcpRst)
    return (tcpFlags(work) & tcpRst) === 0
  }
  const isIpv6 = etherType(work) === etherTypeIpv6
  if (protocol !== (isIpv6 ? protoIcmpv6 : protoIcmp)) return true
  sim.seeTpSrc()
  const type = icmpType(work)
  // Neighbor discovery messages (types 133 to 137) get no error either.
  return isIpv6 ? type >= 128 && (type < 133 || type > 137) : !isIcmpErrorType(type)
}

/**
 * Returns false for a port that sends a flood of rejected packets. A container whose names are still unknown gets no
 * errors either: so are those of its peers, and its retransmissions will pass.
 */
export function getsErrors(sim: Simulation, port: VirtualPort): boolean {
  sim.tag(rejectionsTag(port.zone.number))
  return !port.zone.isMuted && (port.kind !== 'bridge' || !port.awaitsNames)
}
