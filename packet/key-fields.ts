/**
 * Named accessors, word indexes and bit masks for the flow key. flow-key.ts has the layout.
 *
 * The accessors work on keys and on masks. They run for every upcall, so each is one expression
 * with literal operands: V8 always inlines a function that small. `readField` and `writeField`
 * look the field up by name and are for code where speed does not matter.
 */
import type { FlowKey } from './flow-key.ts'

/** Index of the word that holds `inPort`. */
export const inPortWord = 0
/** Index of the word that holds `tunnelId`. */
export const tunnelIdWord = 1
/** Index of the word that holds `tunnelSrc`. */
export const tunnelSrcWord = 2
/** Index of the word that holds the high 16 bits of `ethDst`, and `recirculation`. */
export const ethDstHighWord = 3
/** Index of the word that holds the low 32 bits of `ethDst`. */
export const ethDstLowWord = 4
/** Index of the word that holds the high 16 bits of `ethSrc`, `ctState` and `hash`. */
export const ethSrcHighWord = 5
/** Index of the word that holds the low 32 bits of `ethSrc`. */
export const ethSrcLowWord = 6
/** Index of the word that holds `vlan`. */
export const vlanWord = 7
/** Index of the word that holds `ethType`. */
export const etherTypeWord = 8
/** Index of the word that holds `ipProto`, `ipTos`, `ipTtl` and `ipFrag`. */
export const ipHeaderWord = 9
/** Index of the IPv4 source address, and of the first of the four words of an IPv6 source. */
export const ipSrcWord = 10
/** Index of the IPv4 destination address, and of the first word of an IPv6 destination. */
export const ipDstWord = 14
/** Index of the word that holds the high 16 bits of ARP's sender hardware address. */
export const arpShaHighWord = 11
/** Index of the word that holds the low 32 bits of ARP's sender hardware address. */
export const arpShaLowWord = 12
/** Index of the word that holds the high 16 bits of ARP's target hardware address. */
export const arpThaHighWord = 15
/** Index of the word that holds the low 32 bits of ARP's target hardware address. */
export const arpThaLowWord = 16
/** Index of the word that holds `tpSrc` and `tpDst`. */
export const portsWord = 18
/** Index of the word that holds `tcpFlags` and `arpOp`. */
export const flagsWord = 19

/** Number of words that an IP address occupies. */
export const addressWords = 4

/** Mask of a field that fills its word. */
export const allBits = 0xffff_ffff
/** The multicast (I/G) bit, in the first word of a MAC address. */
export const macGroupBit = 0x100
/** The bit of `vlanWord` that is set if the frame has a tag. It takes the place of the DEI bit. */
export const vlanPresentBit = 0x1000
/** Mask of `ipProto` in `ipHeaderWord`. */
export const ipProtoBits = 0xff
/** Mask of `ipTos` in `ipHeaderWord`. */
export const ipTosBits = 0xff00
/** Mask of `ipTtl` in `ipHeaderWord`. */
export const ipTtlBits = 0xff_0000
/** Mask of `ipFrag` in `ipHeaderWord`. */
export const ipFragBits = 0xff00_0000
/** Mask of `tpDst` in `portsWord`. */
export const tpDstBits = 0xffff_0000

/** Returns the number of the ingress vport. */
export function inPort(key: FlowKey): number {
  return key[0] ?? 0
}

/** Returns the tunnel key, or 0 if the packet did not arrive through a tunnel. */
export function tunnelId(key: FlowKey): number {
  return key[1] ?? 0
}

/** Returns the IPv4 address of the remote tunnel endpoint. */
export function tunnelSrc(key: FlowKey): number {
  return key[2] ?? 0
}

/** Returns the recirculation id, or 0 on the first pass through the flow table. */
export function recirculationId(key: FlowKey): number {
  return (key[3] ?? 0) >>> 16
}

/** Returns the high 16 bits of the destination MAC address. */
export function ethDstHigh(key: FlowKey): number {
  return (key[3] ?? 0) & 0xffff
}

/** Returns the low 32 bits of the destination MAC address. */
export function ethDstLow(key: FlowKey): number {
  return key[4] ?? 0
}

/** Returns the high 16 bits of the source MAC address. */
export function ethSrcHigh(key: FlowKey): number {
  return (key[5] ?? 0) & 0xffff
}

/** Returns the low 32 bits of the source MAC address. */
export function ethSrcLow(key: FlowKey): number {
  return key[6] ?? 0
}

/** Returns the destination MAC address as a 48-bit number. */
export function ethDst(key: FlowKey): number {
  return ((key[3] ?? 0) & 0xffff) * 0x1_0000_0000 + (key[4] ?? 0)
}

/** Returns the source MAC address as a 48-bit number. */
export function ethSrc(key: FlowKey): number {
  return ((key[5] ?? 0) & 0xffff) * 0x1_0000_0000 + (key[6] ?? 0)
}

/** Returns whether the destination MAC address is a multicast or broadcast address. */
export function isEthDstMulticast(key: FlowKey): boolean {
  return ((key[3] ?? 0) & 0x100) !== 0
}

/** Returns the VLAN TCI with `vlanPresentBit` set, or 0 for an untagged frame. */
export function vlanTci(key: FlowKey): number {
  return key[7] ?? 0
}

/** Returns the VLAN id, or 0 for an untagged frame. */
export function vlanId(key: FlowKey): number {
  return (key[7] ?? 0) & 0xfff
}

/** Returns the EtherType. */
export function etherType(key: FlowKey): number {
  return key[8] ?? 0
}

/** Returns the IP protocol number. */
export function ipProto(key: FlowKey): number {
  return (key[9] ?? 0) & 0xff
}

/** Returns the IPv4 TOS byte or the IPv6 traffic class. */
export function ipTos(key: FlowKey): number {
  return ((key[9] ?? 0) >>> 8) & 0xff
}

/** Returns the IPv4 TTL or the IPv6 hop limit. */
export function ipTtl(key: FlowKey): number {
  return ((key[9] ?? 0) >>> 16) & 0xff
}

/** Returns `fragNone`, `fragFirst` or `fragLater`. */
export function ipFrag(key: FlowKey): number {
  return (key[9] ?? 0) >>> 24
}

/** Returns the IPv4 source, ARP's sender address, or the first word of the IPv6 source. */
export function ipSrc(key: FlowKey): number {
  return key[10] ?? 0
}

/** Returns the IPv4 destination, ARP's target address, or the first word of the IPv6 one. */
export function ipDst(key: FlowKey): number {
  return key[14] ?? 0
}

/** Returns ARP's sender hardware address as a 48-bit number. */
export function arpSha(key: FlowKey): number {
  return ((key[11] ?? 0) & 0xffff) * 0x1_0000_0000 + (key[12] ?? 0)
}

/** Returns ARP's target hardware address as a 48-bit number. */
export function arpTha(key: FlowKey): number {
  return ((key[15] ?? 0) & 0xffff) * 0x1_0000_0000 + (key[16] ?? 0)
}

/** Returns both transport ports as `tpSrc | tpDst << 16`, unsigned. */
export function tpPorts(key: FlowKey): number {
  return key[18] ?? 0
}

/** Returns the transport source port. */
export function tpSrc(key: FlowKey): number {
  return (key[18] ?? 0) & 0xffff
}

/** Returns the transport destination port. */
export function tpDst(key: FlowKey): number {
  return (key[18] ?? 0) >>> 16
}

/** Returns the ICMP or ICMPv6 type, which is stored in `tpSrc`. */
export function icmpType(key: FlowKey): number {
  return (key[18] ?? 0) & 0xffff
}

/** Returns the ICMP or ICMPv6 code, which is stored in `tpDst`. */
export function icmpCode(key: FlowKey): number {
  return (key[18] ?? 0) >>> 16
}

/** Returns the TCP flags. */
export function tcpFlags(key: FlowKey): number {
  return (key[19] ?? 0) & 0xffff
}

/** Returns the ARP operation. */
export function arpOp(key: FlowKey): number {
  return (key[19] ?? 0) >>> 16
}

/** Sets the IPv4 TTL or the IPv6 hop limit. */
export function writeIpTtl(key: FlowKey, ttl: number): void {
  key[9] = ((key[9] ?? 0) & 0xff00_ffff) | (ttl << 16)
}

/** Sets the transport destination port. */
export function writeTpDst(key: FlowKey, port: number): void {
  key[18] = ((key[18] ?? 0) & 0xffff) | (port << 16)
}
