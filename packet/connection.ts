/**
 * The connection that a packet belongs to, as a datapath's table of connections tells them apart:
 * both directions have one key, in which the lower end stands first.
 *
 *   word  0        protocol | IP version << 8 | 1 << 16 where the lower end of an echo asks
 *         1        ports: the lower end's | the other's << 16; of an echo its id, twice
 *         2..5     the lower end's address, as in a flow key
 *         6..9     the other's
 *
 * An ICMP error belongs to the connection of the packet it quotes, in the other direction. Later
 * fragments have no ports, so they tell none: they fare as the first one did.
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
import { tcpAck, tcpFin, tcpRst, tcpSyn } from './tcp.ts'

export const connectionWords = 10

export interface PacketConnection {
  /** `connectionWords` words. */
  readonly key: Uint32Array
  /** Whether the end that stands first in the key has sent the packet. */
  readonly isLow: boolean
  /** 0 where the packet is no TCP segment. */
  readonly tcpFlags: number
  /** `error` for an ICMP error about the connection, `answer` for an echo reply. */
  readonly kind: 'plain' | 'answer' | 'error'
}

/** The numbers of a TCP segment. */
export interface Segment {
  readonly sequence: number
  readonly acknowledgment: number
  /** The sequence number that follows it. Ethernet padding counts as data. */
  readonly end: number
}

/** ICMPv6 types, RFC 4443; those below 128 are errors. */
const echo6 = { request: 128, reply: 129 } as const
const fixedHeader6 = 40

/**
 * `flowKey` is that of the frame as it is. Undefined for what belongs to no connection: no IP, later
 * fragments, ICMP that asks nothing.
 */
export function connectionOf(frame: Uint8Array, flowKey: FlowKey): PacketConnection | undefined {
  const isIpv6 = flowKey[8] === etherTypeIpv6
  if (!isIpv6 && flowKey[8] !== etherTypeIpv4) return undefined
  const transport = word(flowKey, 9)
  const protocol = transport & 0xff
  if (transport >>> 24 === fragLater || protocol === protoUnreadable || protocol === protoNone)
    return undefined
  if (protocol === (isIpv6 ? protoIcmpv6 : protoIcmp)) return icmpConnection(frame, flowKey, isIpv6)
  const tcpFlags = protocol === protoTcp ? word(flowKey, 19) & 0xff : 0
  const ends = { src: flowKey.slice(10, 14), dst: flowKey.slice(14, 18), ports: word(flowKey, 18) }
  return { ...keyOf(protocol, isIpv6, ends, undefined), tcpFlags, kind: 'plain' }
}

/** The numbers of a frame whose connection has TCP flags; zeros where the header is cut off. */
export function segmentOf(frame: Uint8Array, { key, tcpFlags }: PacketConnection): Segment {
  const start = transportStart(frame, ((word(key, 0) >>> 8) & 0xff) === 6)
  if (start === 0 || frame.length < start + 14) return { sequence: 0, acknowledgment: 0, end: 0 }
  const sequence = readU32(frame, start + 4)
  const data = frame.length - start - 4 * (readU8(frame, start + 12) >>> 4)
  const end = (sequence + data + ((tcpFlags & (tcpSyn | tcpFin)) === 0 ? 0 : 1)) >>> 0
  return { sequence, acknowledgment: readU32(frame, start + 8), end }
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
  if ((word(packet.key, 0) & 0xff) !== protoTcp || isOpening(packet)) return true
  return action === 'ct' && (packet.tcpFlags & tcpSyn) === 0
}

/**
 * What the fragments of a datagram have in common beside their addresses: the Identification.
 * Undefined where a fragment header of IPv6 does not come first.
 */
export function datagramOf(frame: Uint8Array, isIpv6: boolean): number | undefined {
  const ip = ipStart(frame)
  if (!isIpv6) return readU16(frame, ip + 4)
  if (readU8(frame, ip + 6) !== protoFragment || frame.length < ip + fixedHeader6 + 8)
    return undefined
  return readU32(frame, ip + fixedHeader6 + 4)
}

export interface Ends {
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
  const asked = askedBy(type, isIpv6)
  if (asked !== undefined) {
    const ports = twice(readU16(frame, start + 4))
    const ends = { src: flowKey.slice(10, 14), dst: flowKey.slice(14, 18), ports }
    const protocol = isIpv6 ? protoIcmpv6 : protoIcmp
    const kind = asked === 'request' ? 'plain' : 'answer'
    return { ...keyOf(protocol, isIpv6, ends, asked === 'request'), tcpFlags: 0, kind }
  }
  if (isIpv6 ? type >= echo6.request : !isIcmpErrorType(type)) return undefined
  const quoted = isIpv6 ? quoted6(frame, start + 8) : quoted4(frame, start + 8)
  if (quoted === undefined) return undefined
  // An error goes to the sender of the quoted packet (RFC 5508, section 4.2), and to nobody else.
  const sender = endsOf(quoted.key, quoted.isLow).dst
  if (sender.some((one, at) => one !== flowKey[14 + at])) return undefined
  return { ...quoted, tcpFlags: 0, kind: 'error' }
}

function askedBy(type: number, isIpv6: boolean): 'request' | 'reply' | undefined {
  if (type === (isIpv6 ? echo6.request : icmpEchoRequest)) return 'request'
  return type === (isIpv6 ? echo6.reply : icmpEchoReply) ? 'reply' : undefined
}

/** Where the transport header starts; 0 when there is none. */
export function transportStart(frame: Uint8Array, isIpv6: boolean): number {
  const ip = ipStart(frame)
  if (!isIpv6) return ip + (readU8(frame, ip) & 0xf) * 4
  return walkExtensions(frame, ip + fixedHeader6, readU8(frame, ip + 6)).start
}

/** Where the IP header starts. */
export function ipStart(frame: Uint8Array): number {
  return readU16(frame, 12) === etherTypeVlan ? 18 : 14
}

type Keyed = Pick<PacketConnection, 'key' | 'isLow'>

/** The connection of a quoted packet, as if its receiver had answered. */
function quoted4(frame: Uint8Array, ip: number): Keyed | undefined {
  if (frame.length < ip + 20 || (readU16(frame, ip + 6) & 0x1fff) !== 0) return undefined
  const start = ip + (readU8(frame, ip) & 0xf) * 4
  const [src, dst] = [Uint32Array.of(readU32(frame, ip + 12), 0, 0, 0), readU32(frame, ip + 16)]
  const ends = { src, dst: Uint32Array.of(dst, 0, 0, 0) }
  return answerTo(frame, start, readU8(frame, ip + 9), ends, false)
}

/** Of one with extension headers nothing is known. */
function quoted6(frame: Uint8Array, ip: number): Keyed | undefined {
  if (frame.length < ip + fixedHeader6) return undefined
  const addressAt = (at: number) =>
    Uint32Array.from({ length: 4 }, (_, index) => readU32(frame, ip + at + 4 * index))
  const ends = { src: addressAt(8), dst: addressAt(24) }
  return answerTo(frame, ip + fixedHeader6, readU8(frame, ip + 6), ends, true)
}

function answerTo(
  frame: Uint8Array,
  start: number,
  protocol: number,
  { src, dst }: Pick<Ends, 'src' | 'dst'>,
  isIpv6: boolean,
): Keyed | undefined {
  // An error quotes 8 bytes of it at least: RFC 792.
  if (frame.length < start + 8) return undefined
  if (protocol === (isIpv6 ? protoIcmpv6 : protoIcmp)) {
    const asked = askedBy(readU8(frame, start), isIpv6)
    if (asked === undefined) return undefined
    const ports = twice(readU16(frame, start + 4))
    return keyOf(protocol, isIpv6, { src: dst, dst: src, ports }, asked === 'reply')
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

/** The key of a connection; `isAsking` says of an echo whether its source asks. */
export function keyOf(
  protocol: number,
  isIpv6: boolean,
  { src, dst, ports }: Ends,
  isAsking: boolean | undefined,
): Keyed {
  const isLow = isLowerEnd(src, dst, ports)
  const asksLow = isAsking !== undefined && isAsking === isLow
  const key = new Uint32Array(connectionWords)
  key[0] = protocol | (isIpv6 ? 6 << 8 : 4 << 8) | (asksLow ? 1 << 16 : 0)
  key[1] = isLow ? ports : (ports >>> 16) | (ports << 16)
  key.set(isLow ? src : dst, 2)
  key.set(isLow ? dst : src, 6)
  return { key, isLow }
}

/**
 * Any order does; this one compares 64 bits at a time, as they lie in the memory of a little-endian
 * machine.
 */
function isLowerEnd(src: Uint32Array, dst: Uint32Array, ports: number): boolean {
  for (const at of [1, 0, 3, 2])
    if (word(src, at) !== word(dst, at)) return word(src, at) < word(dst, at)
  return (ports & 0xffff) <= ports >>> 16
}

/** The ends of an answer. */
export function turnEnds({ src, dst, ports }: Ends): Ends {
  return { src: dst, dst: src, ports: ((ports >>> 16) | (ports << 16)) >>> 0 }
}

/** The ends of a packet that the end which stands first in `key` sends, or the other. */
export function endsOf(key: Uint32Array, isLow: boolean): Ends {
  const up = { src: key.slice(2, 6), dst: key.slice(6, 10), ports: word(key, 1) }
  return isLow ? up : turnEnds(up)
}

/** Whether a key is that of an echo. */
export function isEchoKey(key: Uint32Array): boolean {
  const kind = word(key, 0) & 0xffff
  return kind === (protoIcmp | (4 << 8)) || kind === (protoIcmpv6 | (6 << 8))
}

/**
 * The key of one direction only, as `ct` has them: that in which the first end of `key` sends, or the
 * other. Its sender stands first, bit 16 of word 0 says that it asks, and bit 17 is set. `ends` are those
 * that the packets have instead.
 */
export function directedKeyOf(
  key: Uint32Array,
  isLow: boolean,
  { src, dst, ports }: Ends = endsOf(key, isLow),
): Uint32Array {
  const asks = isEchoKey(key) && ((word(key, 0) & (1 << 16)) !== 0) === isLow
  const kind = (word(key, 0) & 0xffff) | (asks ? 1 << 16 : 0) | (1 << 17)
  return Uint32Array.of(kind, ports, ...src, ...dst)
}

/** Whether a packet is one of the two that open a TCP connection: it has SYN set (RFC 9293, 3.5). */
export function isHandshake(key: FlowKey): boolean {
  return (word(key, 19) & tcpSyn) !== 0 && (word(key, 9) & 0xff) === protoTcp
}
