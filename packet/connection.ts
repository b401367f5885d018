/**
 * Connection keys, which identify the connection of a packet in a datapath's table. Both directions share one
 * key, in which the lower endpoint comes first.
 *
 *   word  0        protocol | IP version << 8 | 1 << 16 if the lower endpoint sends the echo requests
 *         1        lower endpoint's port | other port << 16; for an ICMP echo, its id twice
 *         2..5     lower endpoint's address, as in a flow key
 *         6..9     other address
 *
 * An ICMP error belongs to the connection of the packet that it quotes, in the opposite direction. Later
 * fragments have no ports and no key. They are treated like their first fragment.
 */

import { readU8, readU16, readU32 } from './bytes.ts'
import { protoFragment, protoNone, protoUnreadable, walkExtensions } from './extension.ts'
import {
  etherTypeIpv4,
  etherTypeIpv6,
  etherTypeVlan,
  protoIcmp,
  protoIcmpv6,
  protoSctp,
  protoTcp,
  protoUdp,
} from './extract.ts'
import { type FlowKey, fragLater, word } from './flow-key.ts'
import { icmpEchoReply, icmpEchoRequest, isIcmpErrorType } from './icmp.ts'
import {
  etherType,
  flagsWord,
  ipDstWord,
  ipFrag,
  ipProto,
  ipSrcWord,
  portsWord,
  tpPorts,
} from './key-fields.ts'
import { tcpAck, tcpFin, tcpRst, tcpSyn } from './tcp.ts'

/** The number of words in a connection key. */
export const connectionWords = 10

/** The connection of a packet, and the packet's role in it. */
export interface PacketConnection {
  /** `connectionWords` words. */
  readonly key: Uint32Array
  /** Whether the sender is the endpoint that comes first in the key. */
  readonly isLow: boolean
  /** 0 unless the packet is a TCP segment. */
  readonly tcpFlags: number
  /** `error` is an ICMP error about the connection, and `echoReply` is an ICMP echo reply. */
  readonly kind: 'plain' | 'echoReply' | 'error'
}

/** ICMPv6 types, RFC 4443; those below 128 are errors. */
const echo6 = { request: 128, reply: 129 } as const
const fixedHeader6 = 40

/**
 * Returns the connection of a frame whose current flow key is `flowKey`. Returns undefined for non-IP
 * packets, later fragments, and ICMP messages that are neither echoes nor errors.
 */
export function connectionOf(frame: Uint8Array, flowKey: FlowKey): PacketConnection | undefined {
  const isIpv6 = etherType(flowKey) === etherTypeIpv6
  if (!isIpv6 && etherType(flowKey) !== etherTypeIpv4) return undefined
  const protocol = ipProto(flowKey)
  if (ipFrag(flowKey) === fragLater || protocol === protoUnreadable || protocol === protoNone)
    return undefined
  if (protocol === (isIpv6 ? protoIcmpv6 : protoIcmp)) return icmpConnection(frame, flowKey, isIpv6)
  const tcpFlags = protocol === protoTcp ? word(flowKey, flagsWord) & 0xff : 0
  const tuple = {
    src: flowKey.slice(ipSrcWord, ipDstWord),
    dst: flowKey.slice(ipDstWord, portsWord),
    ports: tpPorts(flowKey),
  }
  return { ...keyOf(protocol, isIpv6, tuple, undefined), tcpFlags, kind: 'plain' }
}

/** Whether a packet is the first of a TCP handshake. */
export function isOpening({ tcpFlags }: PacketConnection): boolean {
  return (tcpFlags & (tcpSyn | tcpAck)) === tcpSyn
}

/**
 * Whether a packet may create an entry. A filter (`track`) needs the SYN, because a later segment does not
 * show which side opened the connection. NAT (`ct`) also picks up a connection in mid-stream.
 */
export function mayBegin(packet: PacketConnection, action: 'track' | 'ct'): boolean {
  if (packet.kind !== 'plain' || (packet.tcpFlags & (tcpFin | tcpRst)) !== 0) return false
  if (connectionProtocol(packet.key) !== protoTcp || isOpening(packet)) return true
  return action === 'ct' && (packet.tcpFlags & tcpSyn) === 0
}

/**
 * Returns the IP Identification of a fragment. Returns undefined for IPv6 unless the fragment header is the
 * first extension header.
 */
export function datagramIdOf(frame: Uint8Array, isIpv6: boolean): number | undefined {
  const ip = ipStart(frame)
  if (!isIpv6) return readU16(frame, ip + 4)
  if (readU8(frame, ip + 6) !== protoFragment || frame.length < ip + fixedHeader6 + 8)
    return undefined
  return readU32(frame, ip + fixedHeader6 + 4)
}

/** The addresses and ports of a packet. */
export interface ConnectionTuple {
  readonly src: Uint32Array
  readonly dst: Uint32Array
  /** Source port, and destination port in the high 16 bits. */
  readonly ports: number
}

function icmpConnection(
  frame: Uint8Array,
  flowKey: FlowKey,
  isIpv6: boolean,
): PacketConnection | undefined {
  const start = transportStart(frame, isIpv6)
  if (start === 0 || frame.length < start + 8) return undefined
  const type = readU8(frame, start)
  const echoKind = echoKindOf(type, isIpv6)
  if (echoKind !== undefined) {
    const ports = twice(readU16(frame, start + 4))
    const tuple = {
      src: flowKey.slice(ipSrcWord, ipDstWord),
      dst: flowKey.slice(ipDstWord, portsWord),
      ports,
    }
    const protocol = isIpv6 ? protoIcmpv6 : protoIcmp
    const kind = echoKind === 'request' ? 'plain' : 'echoReply'
    return { ...keyOf(protocol, isIpv6, tuple, echoKind === 'request'), tcpFlags: 0, kind }
  }
  if (isIpv6 ? type >= echo6.request : !isIcmpErrorType(type)) return undefined
  const quoted = isIpv6 ? quoted6(frame, start + 8) : quoted4(frame, start + 8)
  if (quoted === undefined) return undefined
  // An error must be addressed to the sender of the quoted packet (RFC 5508, section 4.2).
  const sender = tupleOfKey(quoted.key, quoted.isLow).dst
  if (sender.some((part, at) => part !== flowKey[ipDstWord + at])) return undefined
  return { ...quoted, tcpFlags: 0, kind: 'error' }
}

function echoKindOf(type: number, isIpv6: boolean): 'request' | 'reply' | undefined {
  if (type === (isIpv6 ? echo6.request : icmpEchoRequest)) return 'request'
  return type === (isIpv6 ? echo6.reply : icmpEchoReply) ? 'reply' : undefined
}

/** Returns the offset of the transport header, or 0 if there is none. */
export function transportStart(frame: Uint8Array, isIpv6: boolean): number {
  const ip = ipStart(frame)
  if (!isIpv6) return ip + (readU8(frame, ip) & 0xf) * 4
  return walkExtensions(frame, ip + fixedHeader6, readU8(frame, ip + 6)).start
}

/** Returns the offset of the IP header. */
export function ipStart(frame: Uint8Array): number {
  return readU16(frame, 12) === etherTypeVlan ? 18 : 14
}

type Keyed = Pick<PacketConnection, 'key' | 'isLow'>

/** Returns the connection of a quoted IPv4 packet, in its reply direction. */
function quoted4(frame: Uint8Array, ip: number): Keyed | undefined {
  if (frame.length < ip + 20 || (readU16(frame, ip + 6) & 0x1fff) !== 0) return undefined
  const start = ip + (readU8(frame, ip) & 0xf) * 4
  const src = Uint32Array.of(readU32(frame, ip + 12), 0, 0, 0)
  const dst = readU32(frame, ip + 16)
  const tuple = { src, dst: Uint32Array.of(dst, 0, 0, 0) }
  return replyKeyOf(frame, start, readU8(frame, ip + 9), tuple, false)
}

/** Like `quoted4`, for IPv6. Extension headers in the quote are not followed. */
function quoted6(frame: Uint8Array, ip: number): Keyed | undefined {
  if (frame.length < ip + fixedHeader6) return undefined
  const addressAt = (at: number) =>
    Uint32Array.from({ length: 4 }, (_, index) => readU32(frame, ip + at + 4 * index))
  const tuple = { src: addressAt(8), dst: addressAt(24) }
  return replyKeyOf(frame, ip + fixedHeader6, readU8(frame, ip + 6), tuple, true)
}

function replyKeyOf(
  frame: Uint8Array,
  start: number,
  protocol: number,
  { src, dst }: Pick<ConnectionTuple, 'src' | 'dst'>,
  isIpv6: boolean,
): Keyed | undefined {
  // An error quotes at least 8 bytes of the transport header (RFC 792).
  if (frame.length < start + 8) return undefined
  if (protocol === (isIpv6 ? protoIcmpv6 : protoIcmp)) {
    const echoKind = echoKindOf(readU8(frame, start), isIpv6)
    if (echoKind === undefined) return undefined
    const ports = twice(readU16(frame, start + 4))
    return keyOf(protocol, isIpv6, { src: dst, dst: src, ports }, echoKind === 'reply')
  }
  const ports = hasPorts(protocol) ? readU16(frame, start + 2) | (readU16(frame, start) << 16) : 0
  return keyOf(protocol, isIpv6, { src: dst, dst: src, ports: ports >>> 0 }, undefined)
}

function hasPorts(protocol: number): boolean {
  return protocol === protoTcp || protocol === protoUdp || protocol === protoSctp
}

function twice(id: number): number {
  return (id | (id << 16)) >>> 0
}

/** Builds a connection key. For an ICMP echo, `isRequest` is whether the source sends the requests. */
export function keyOf(
  protocol: number,
  isIpv6: boolean,
  { src, dst, ports }: ConnectionTuple,
  isRequest: boolean | undefined,
): Keyed {
  const isLow = isLowerEnd(src, dst, ports)
  const isLowRequester = isRequest !== undefined && isRequest === isLow
  const key = new Uint32Array(connectionWords)
  key[0] = protocol | (isIpv6 ? 6 << 8 : 4 << 8) | (isLowRequester ? 1 << 16 : 0)
  key[1] = isLow ? ports : (ports >>> 16) | (ports << 16)
  key.set(isLow ? src : dst, 2)
  key.set(isLow ? dst : src, 6)
  return { key, isLow }
}

/** Any total order works. This one compares 64 bits at a time, as a little-endian CPU loads them. */
function isLowerEnd(src: Uint32Array, dst: Uint32Array, ports: number): boolean {
  for (const at of [1, 0, 3, 2])
    if (word(src, at) !== word(dst, at)) return word(src, at) < word(dst, at)
  return (ports & 0xffff) <= ports >>> 16
}

/** Returns the tuple of the opposite direction. */
export function reverseTuple({ src, dst, ports }: ConnectionTuple): ConnectionTuple {
  return { src: dst, dst: src, ports: ((ports >>> 16) | (ports << 16)) >>> 0 }
}

/** Returns the tuple of a packet from the first endpoint of `key` or, if `isLow` is false, the second. */
export function tupleOfKey(key: Uint32Array, isLow: boolean): ConnectionTuple {
  const up = { src: key.slice(2, 6), dst: key.slice(6, 10), ports: word(key, 1) }
  return isLow ? up : reverseTuple(up)
}

/** Returns whether a key belongs to an ICMP echo. */
export function isEchoKey(key: Uint32Array): boolean {
  const kind = word(key, 0) & 0xffff
  return kind === (protoIcmp | (4 << 8)) || kind === (protoIcmpv6 | (6 << 8))
}

/**
 * Returns the key of one direction, as `ct` uses it. The sender comes first, bit 16 of word 0 is set if it
 * sends the echo requests, and bit 17 is always set. `isLow` selects the direction. The last argument
 * overrides the tuple.
 */
export function directedKeyOf(
  key: Uint32Array,
  isLow: boolean,
  { src, dst, ports }: ConnectionTuple = tupleOfKey(key, isLow),
): Uint32Array {
  const isRequester = isEchoKey(key) && ((word(key, 0) & (1 << 16)) !== 0) === isLow
  const kind = (word(key, 0) & 0xffff) | (isRequester ? 1 << 16 : 0) | (1 << 17)
  return Uint32Array.of(kind, ports, ...src, ...dst)
}

/** Returns whether a packet is a TCP SYN or SYN-ACK (RFC 9293, section 3.5). */
export function isHandshake(key: FlowKey): boolean {
  return (word(key, flagsWord) & tcpSyn) !== 0 && ipProto(key) === protoTcp
}

/** Returns the IP protocol number of a connection key. */
export function connectionProtocol(key: Uint32Array): number {
  return word(key, 0) & 0xff
}

/** Returns whether a connection key is for IPv6. */
export function isIpv6Connection(key: Uint32Array): boolean {
  return ((word(key, 0) >>> 8) & 0xff) === 6
}
