/**
 * The parser from a frame to its flow key. It runs for every upcall, so it reads by offset and allocates
 * nothing. The eBPF program follows the same rules, and a differential test compares the two:
 *
 * 1. A frame shorter than 14 bytes has no key. Otherwise all words are 0, except as follows.
 * 2. inPort is given. ethDst, ethSrc and ethType are the first 14 bytes.
 * 3. If ethType is 0x8100 and there are 18 bytes, `vlan` is the TCI with bit 0x1000 set, and ethType is the
 *    inner type. Further tags, and 0x88a8, are treated as a plain ethType.
 * 4. An ethType below 0x600 is a length. ethType becomes 0 and parsing stops.
 * 5. IPv4 (0x0800) needs 20 bytes and IHL >= 5, or only ethType is set. The version and the total length are
 *    ignored. ipFrag is `fragLater` if the fragment offset is not 0, or else `fragFirst` if more fragments
 *    follow. L4 starts after 4 * IHL bytes.
 * 6. IPv6 (0x86dd) needs 40 bytes, or only ethType is set. ipTos is the traffic class. Up to 8 extension
 *    headers (0, 43, 44, 51, 60) are followed, and each needs 4 bytes. ipProto is the protocol after them. A
 *    fragment header with offset 0 gives `fragFirst`. Any other offset gives `fragLater` and ipProto 44.
 *    Truncated headers give ipProto 59. A ninth header, or a routing header with segments left, gives 255.
 * 7. L4 fields are 0 in later fragments and in truncated headers. TCP (6) needs 14 bytes and gives the ports
 *    and the low 8 flags. UDP (17) and SCTP (132) need 4 bytes. ICMP (1) over IPv4 and ICMPv6 (58) over IPv6
 *    need 2 bytes, and put the type in tpSrc and the code in tpDst.
 * 8. ARP (0x0806) needs 28 bytes and must be for Ethernet and IPv4 (1, 0x0800, 6, 4), or only ethType is set.
 */

import { readU16, readU32 } from './bytes.ts'
import { isExtension, walkExtensions } from './extension.ts'
import { clearKey, type FlowKey, fragFirst, fragLater, fragNone } from './flow-key.ts'
import {
  arpShaHighWord,
  arpShaLowWord,
  arpThaHighWord,
  arpThaLowWord,
  ethDstHighWord,
  ethDstLowWord,
  etherTypeWord,
  ethSrcHighWord,
  ethSrcLowWord,
  flagsWord,
  inPortWord,
  ipDstWord,
  ipHeaderWord,
  ipSrcWord,
  portsWord,
  vlanPresentBit,
  vlanWord,
} from './key-fields.ts'

/** The EtherType of IPv4. */
export const etherTypeIpv4 = 0x0800
/** The EtherType of ARP. */
export const etherTypeArp = 0x0806
/** The EtherType of an 802.1Q tag. */
export const etherTypeVlan = 0x8100
/** The EtherType of IPv6. */
export const etherTypeIpv6 = 0x86dd

/** The IP protocol number of ICMP. */
export const protoIcmp = 1
/** The IP protocol number of TCP. */
export const protoTcp = 6
/** The IP protocol number of UDP. */
export const protoUdp = 17
/** The IP protocol number of ICMPv6. */
export const protoIcmpv6 = 58
/** The IP protocol number of SCTP. */
export const protoSctp = 132

/** Returns whether a key's ethType is an 802.1ad tag or a second 802.1Q tag, which hides the inner headers. */
export function isVlanType(ethType: number): boolean {
  return ethType === etherTypeVlan || ethType === 0x88a8
}

/** Fills `key` from a frame. Returns false, and leaves the key unchanged, if there is no Ethernet header. */
export function extractKey(frame: Uint8Array, inPort: number, key: FlowKey): boolean {
  if (frame.length < 14) return false
  clearKey(key)
  key[inPortWord] = inPort
  key[ethDstHighWord] = readU16(frame, 0)
  key[ethDstLowWord] = readU32(frame, 2)
  key[ethSrcHighWord] = readU16(frame, 6)
  key[ethSrcLowWord] = readU32(frame, 8)
  let ethType = readU16(frame, 12)
  let start = 14
  if (ethType === etherTypeVlan && frame.length >= 18) {
    key[vlanWord] = readU16(frame, 14) | vlanPresentBit
    ethType = readU16(frame, 16)
    start = 18
  }
  if (ethType < 0x600) return true
  key[etherTypeWord] = ethType
  if (ethType === etherTypeIpv4) extractIpv4(frame, start, key)
  else if (ethType === etherTypeIpv6) extractIpv6(frame, start, key)
  else if (ethType === etherTypeArp) extractArp(frame, start, key)
  return true
}

function extractIpv4(frame: Uint8Array, start: number, key: FlowKey): void {
  if (frame.length < start + 20) return
  const headerSize = (readU16(frame, start) >>> 6) & 0x3c
  if (headerSize < 20) return
  const ttlAndProto = readU16(frame, start + 8)
  const proto = ttlAndProto & 0xff
  const fragment = readU16(frame, start + 6)
  const frag = (fragment & 0x1fff) !== 0 ? fragLater : fragment & 0x2000 ? fragFirst : fragNone
  const tos = readU16(frame, start) & 0xff
  key[ipHeaderWord] = proto | (tos << 8) | ((ttlAndProto >>> 8) << 16) | (frag << 24)
  key[ipSrcWord] = readU32(frame, start + 12)
  key[ipDstWord] = readU32(frame, start + 16)
  if (frag === fragLater) return
  if (proto === protoIcmp) extractIcmp(frame, start + headerSize, key)
  else extractPorts(frame, start + headerSize, proto, key)
}

function extractIpv6(frame: Uint8Array, start: number, key: FlowKey): void {
  if (frame.length < start + 40) return
  const next = readU16(frame, start + 6) >>> 8
  const hopLimit = readU16(frame, start + 6) & 0xff
  const trafficClass = (readU16(frame, start) >>> 4) & 0xff
  for (let word = 0; word < 8; word++) key[10 + word] = readU32(frame, start + 8 + 4 * word)
  const above = (trafficClass << 8) | (hopLimit << 16)
  if (isExtension(next)) {
    const { protocol, frag, start: l4 } = walkExtensions(frame, start + 40, next)
    key[ipHeaderWord] = protocol | above | (frag << 24)
    if (l4 !== 0) extractTransport6(frame, l4, protocol, key)
  } else {
    key[ipHeaderWord] = next | above
    extractTransport6(frame, start + 40, next, key)
  }
}

function extractTransport6(frame: Uint8Array, start: number, proto: number, key: FlowKey): void {
  if (proto === protoIcmpv6) extractIcmp(frame, start, key)
  else extractPorts(frame, start, proto, key)
}

function extractPorts(frame: Uint8Array, start: number, proto: number, key: FlowKey): void {
  if (proto === protoTcp) {
    if (frame.length < start + 14) return
    key[flagsWord] = readU16(frame, start + 12) & 0xff
  } else if (proto !== protoUdp && proto !== protoSctp) {
    return
  } else if (frame.length < start + 4) {
    return
  }
  key[portsWord] = readU16(frame, start) | (readU16(frame, start + 2) << 16)
}

function extractIcmp(frame: Uint8Array, start: number, key: FlowKey): void {
  if (frame.length < start + 2) return
  const typeAndCode = readU16(frame, start)
  key[portsWord] = (typeAndCode >>> 8) | ((typeAndCode & 0xff) << 16)
}

function extractArp(frame: Uint8Array, start: number, key: FlowKey): void {
  if (frame.length < start + 28) return
  if (readU32(frame, start) !== 0x0001_0800 || readU16(frame, start + 4) !== 0x0604) return
  key[flagsWord] = readU16(frame, start + 6) << 16
  key[arpShaHighWord] = readU16(frame, start + 8)
  key[arpShaLowWord] = readU32(frame, start + 10)
  key[ipSrcWord] = readU32(frame, start + 14)
  key[arpThaHighWord] = readU16(frame, start + 18)
  key[arpThaLowWord] = readU32(frame, start + 20)
  key[ipDstWord] = readU32(frame, start + 24)
}
