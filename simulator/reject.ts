/** Of which packets their senders are told that a rule rejects them. */
import { etherTypeIpv6, protoIcmp, protoIcmpv6, protoTcp } from '../packet/extract.ts'
import { fragLater, word } from '../packet/flow-key.ts'
import { isIcmpErrorType } from '../packet/icmp.ts'
import { tcpRst } from '../packet/tcp.ts'
import type { Simulation } from './walk/simulation.ts'
import { isIp } from './walk/walk.ts'

/** Not about resets, ICMP errors or later fragments, nor to groups: RFC 1812, 4.3.2.7; RFC 4443. */
export function mayRefuse(sim: Simulation): boolean {
  const { work } = sim
  if (!isIp(sim)) return false
  sim.seeEthDst()
  if ((word(work, 3) & 0x100) !== 0) return false
  sim.seeFragment()
  if (word(work, 9) >>> 24 === fragLater) return false
  sim.seeProtocol()
  const protocol = word(work, 9) & 0xff
  if (protocol === protoTcp) {
    sim.seeBits(19, tcpRst)
    return (word(work, 19) & tcpRst) === 0
  }
  const isIpv6 = work[8] === etherTypeIpv6
  if (protocol !== (isIpv6 ? protoIcmpv6 : protoIcmp)) return true
  sim.seeTpSrc()
  const type = word(work, 18) & 0xffff
  // Nor about redirects and the rest of neighbour discovery, 133 to 137.
  return isIpv6 ? type >= 128 && (type < 133 || type > 137) : !isIcmpErrorType(type)
}
