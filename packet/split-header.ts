/** Fragments from which a receiver could assemble another transport header than a filter has read. */
import { readU16 } from './bytes.ts'
import { ipStart, transportStart } from './connection.ts'
import { etherTypeIpv6, protoTcp } from './extract.ts'
import { type FlowKey, fragFirst, fragNone } from './flow-key.ts'
import { etherType, ipFrag, ipProto } from './key-fields.ts'

/** The bytes of the transport header that a first fragment must have. */
export const headerSizes = { tcp: 20, other: 8 } as const

/** In IPv4 only TCP is at risk, because a fragment has at least 8 bytes. IPv6 forbids overlaps. */
export function maySplitHeader(key: FlowKey): boolean {
  if (ipFrag(key) === fragNone) return false
  return etherType(key) === etherTypeIpv6 ? ipFrag(key) === fragFirst : ipProto(key) === protoTcp
}

/** RFC 1858 and RFC 7112. The IP header has the true length: padding may follow. */
export function splitsHeader(frame: Uint8Array, key: FlowKey): boolean {
  if (!maySplitHeader(key)) return false
  const isIpv6 = etherType(key) === etherTypeIpv6
  const ip = ipStart(frame)
  const offset = isIpv6 ? 0 : readU16(frame, ip + 6) & 0x1fff
  if (offset !== 0) return offset === 1
  const start = transportStart(frame, isIpv6)
  const end = ip + (isIpv6 ? 40 + readU16(frame, ip + 4) : readU16(frame, ip + 2))
  const size = ipProto(key) === protoTcp ? headerSizes.tcp : headerSizes.other
  return start === 0 || Math.min(end, frame.length) < start + size
}
