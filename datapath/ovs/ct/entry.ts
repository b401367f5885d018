/**
 * The ctnetlink encoding of conntrack entries (linux/netfilter/nfnetlink_conntrack.h). Numbers are in network
 * order. MidoNet's entries carry a label:
 *
 *   word 0   `labelBits`      word 1   the agent zone that owns the entry
 */
import { readU16, readU32 } from '../../../packet/bytes.ts'
import { type ConnectionTuple, reverseTuple } from '../../../packet/connection.ts'
import { bothFins, connectionFlags, isClosed, openedBy } from '../../../packet/connection-life.ts'
import { protoIcmp, protoIcmpv6, protoTcp } from '../../../packet/extract.ts'
import { PayloadWriter } from '../../linux/netlink.ts'
import { hostU32 } from '../key.ts'
import { hasPorts } from '../match.ts'

/** The bits of label word 0. `midonet` distinguishes MidoNet's entries from others in the same zone. */
export const labelBits = { midonet: 0x6d69_0000, ofCt: 1, owned: 2 } as const

/** One direction of a connection. */
export interface Tuple {
  readonly protocol: number
  readonly isIpv6: boolean
  readonly ends: ConnectionTuple
  /** For an ICMP echo, whether this direction carries the requests. Otherwise undefined. */
  readonly isRequest: boolean | undefined
}

/** The fields of an entry that the census needs. */
export interface Summary {
  /** The kernel zone. */
  readonly zone: number
  readonly owner: number | undefined
  readonly isOfCt: boolean
  /** `connectionFlags`, without `lowBegan`. */
  readonly flags: number
}

/** A conntrack entry. */
export interface Entry extends Summary {
  readonly original: Tuple
  /** The tuple of the first packet after NAT. */
  readonly translated: ConnectionTuple
  readonly mark: number
  readonly leftMs: number
}

// enum ctattr_type, ctattr_tuple, ctattr_l4proto, ctattr_protoinfo_tcp, ctattr_nat, ctattr_protonat
const cta = {
  original: 1,
  reply: 2,
  status: 3,
  protocolInfo: 4,
  natSrc: 6,
  timeout: 7,
  mark: 8,
  natDst: 13,
  zone: 18,
  labels: 22,
} as const
const tupleAttr = { ip: 1, protocol: 2 } as const
const protocolAttr = { number: 1, srcPort: 2, dstPort: 3 } as const
const infoTcp = 1
const tcpAttr = { state: 1, original: 4, reply: 5 } as const
const natPorts = { all: 3, first: 1, last: 2 } as const
/** The constants that differ between the families: address family, attribute types and echo types. */
const ipv4 = { family: 2, src: 1, dst: 2, first: 1, last: 2, id: 4, request: 8, reply: 0 } as const
const ipv6 = {
  family: 10,
  src: 3,
  dst: 4,
  first: 4,
  last: 5,
  id: 7,
  request: 128,
  reply: 129,
} as const
// linux/netfilter/nf_conntrack_common.h, linux/netfilter/nf_conntrack_tcp.h
const status = { seenReply: 2, assured: 4, confirmed: 8 } as const
const tcpState = {
  synSent: 1,
  synReceived: 2,
  established: 3,
  finWait: 4,
  closeWait: 5,
  timeWait: 7,
  close: 8,
} as const
const tcpFlag = { closedFirst: 0x04, liberal: 0x08 } as const
/** nlmsghdr and nfgenmsg. */
const headerSize = 20
const absent = -1

/** Returns the payload offset of an attribute between `start` and `end`. */
function seek(bytes: Uint8Array, start: number, end: number, type: number): number {
  for (let at = start; at + 4 <= end; ) {
    const head = hostU32(bytes, at)
    if (((head >>> 16) & 0x3fff) === type) return at + 4
    at += Math.max(4, ((head & 0xffff) + 3) & ~3)
  }
  return absent
}

/** Like `seek`, among the attributes of the message at `at`. */
function ofMessage(bytes: Uint8Array, at: number, type: number): number {
  return seek(bytes, at + headerSize, at + hostU32(bytes, at), type)
}

/** Like `seek`, among the attributes nested in another. */
function inside(bytes: Uint8Array, payload: number, type: number): number {
  if (payload === absent) return absent
  return seek(bytes, payload, payload - 4 + (hostU32(bytes, payload - 4) & 0xffff), type)
}

/** Decodes only the summary, for scans of the entire table. Returns undefined for a foreign entry. */
export function readSummary(bytes: Uint8Array, at: number): Summary | undefined {
  const zone = ofMessage(bytes, at, cta.zone)
  const labels = zone === absent ? absent : ofMessage(bytes, at, cta.labels)
  if (labels === absent) return undefined
  const label = hostU32(bytes, labels)
  if ((label & ~0xffff) !== labelBits.midonet) return undefined
  return {
    zone: readU16(bytes, zone),
    owner: (label & labelBits.owned) === 0 ? undefined : hostU32(bytes, labels + 4),
    isOfCt: (label & labelBits.ofCt) !== 0,
    flags: readFlags(bytes, at, (label & labelBits.owned) === 0),
  }
}

function readFlags(bytes: Uint8Array, at: number, hasNoOwner: boolean): number {
  const bits = readU32(bytes, ofMessage(bytes, at, cta.status))
  const flags =
    ((bits & status.seenReply) === 0 ? 0 : connectionFlags.replied) |
    ((bits & status.assured) === 0 ? 0 : connectionFlags.assured)
  const tcp = inside(bytes, ofMessage(bytes, at, cta.protocolInfo), infoTcp)
  const state = bytes[inside(bytes, tcp, tcpAttr.state)] ?? 0
  if (hasNoOwner && (state === tcpState.synSent || state === tcpState.synReceived)) {
    const mark = ofMessage(bytes, at, cta.mark)
    const isInbound = mark !== absent && (readU32(bytes, mark) & openedBy.peer) !== 0
    return flags | (isInbound ? connectionFlags.provisional : 0)
  }
  if (state === tcpState.close) return flags | connectionFlags.reset
  if (state < tcpState.finWait || state > tcpState.timeWait) return flags
  if (state > tcpState.closeWait) return flags | bothFins
  const isOrigin = ((bytes[inside(bytes, tcp, tcpAttr.original)] ?? 0) & tcpFlag.closedFirst) !== 0
  return flags | (isOrigin ? connectionFlags.finOrigin : connectionFlags.finReply)
}

/** Decodes the message at `at`. Returns undefined for a foreign entry. */
export function readEntry(bytes: Uint8Array, at: number): Entry | undefined {
  const summary = readSummary(bytes, at)
  if (summary === undefined) return undefined
  const isIpv6 = bytes[at + 16] === ipv6.family
  const number = (type: number): number => {
    const found = ofMessage(bytes, at, type)
    return found === absent ? 0 : readU32(bytes, found)
  }
  return {
    ...summary,
    original: readTuple(bytes, ofMessage(bytes, at, cta.original), isIpv6),
    translated: reverseTuple(readTuple(bytes, ofMessage(bytes, at, cta.reply), isIpv6).ends),
    mark: number(cta.mark),
    leftMs: number(cta.timeout) * 1000,
  }
}

function readTuple(bytes: Uint8Array, tuple: number, isIpv6: boolean): Tuple {
  const of = isIpv6 ? ipv6 : ipv4
  const above = inside(bytes, tuple, tupleAttr.protocol)
  const address = (type: number): Uint32Array => {
    const at = inside(bytes, inside(bytes, tuple, tupleAttr.ip), type)
    const words = new Uint32Array(4)
    for (let word = 0; word < (isIpv6 ? 4 : 1); word++) words[word] = readU32(bytes, at + 4 * word)
    return words
  }
  const port = (type: number): number => readU16(bytes, inside(bytes, above, type))
  const protocol = bytes[inside(bytes, above, protocolAttr.number)] ?? 0
  const isPing = isEcho(protocol, isIpv6)
  let ports = isPing ? port(of.id) * 0x1_0001 : 0
  if (hasPorts(protocol)) ports = port(protocolAttr.srcPort) + port(protocolAttr.dstPort) * 0x1_0000
  const isRequest = isPing ? bytes[inside(bytes, above, of.id + 1)] === of.request : undefined
  return {
    protocol,
    isIpv6,
    ends: { src: address(of.src), dst: address(of.dst), ports },
    isRequest,
  }
}

/** Returns whether the protocol is the ICMP of this address family. */
export function isEcho(protocol: number, isIpv6: boolean): boolean {
  return protocol === (isIpv6 ? protoIcmpv6 : protoIcmp)
}

/** Starts a request about the entry that has a tuple, in either direction. */
export function nameEntry(zone: number, tuple: Tuple): PayloadWriter {
  const { family } = tuple.isIpv6 ? ipv6 : ipv4
  const payload = new PayloadWriter().u8(family).u8(0).u16(0)
  writeTuple(payload, cta.original, tuple)
  return payload.attribute(cta.zone, be16(zone))
}

/** Builds a request that changes an entry's mark. */
export function writeMark({ zone, original }: Entry, mark: number): PayloadWriter {
  return nameEntry(zone, original).attribute(cta.mark, be32(mark))
}

/** Builds a request that sets an entry's mark, timeout and reply status. */
export function writeLife(entry: Entry): PayloadWriter {
  const bits =
    status.confirmed |
    ((entry.flags & connectionFlags.replied) === 0 ? 0 : status.seenReply) |
    ((entry.flags & connectionFlags.assured) === 0 ? 0 : status.assured)
  return writeMark(entry, entry.mark)
    .attribute(cta.timeout, be32(Math.ceil(entry.leftMs / 1000)))
    .attribute(cta.status, be32(bits))
}

/** Builds a request that creates an entry. */
export function writeEntry(entry: Entry): PayloadWriter {
  const { original, owner, isOfCt } = entry
  const { ends, isRequest } = original
  const payload = writeLife(entry)
  // The kernel applies the NAT to this reply tuple.
  const reply = {
    ends: reverseTuple(ends),
    isRequest: isRequest === undefined ? undefined : !isRequest,
  }
  writeTuple(payload, cta.reply, { ...original, ...reply })
  writeNat(payload, 'src', entry)
  writeNat(payload, 'dst', entry)
  if (original.protocol === protoTcp) writeTcp(payload, entry.flags)
  const label = Uint32Array.of(labelOf(isOfCt, owner), owner ?? 0, 0, 0)
  return payload.attribute(cta.labels, new Uint8Array(label.buffer))
}

/** The first word of an entry's label. */
export function labelOf(isOfCt: boolean, owner: number | undefined): number {
  const owned = owner === undefined ? 0 : labelBits.owned
  return labelBits.midonet | (isOfCt ? labelBits.ofCt : 0) | owned
}

function writeTuple(payload: PayloadWriter, type: number, tuple: Tuple): void {
  const { protocol, isIpv6, ends, isRequest } = tuple
  const of = isIpv6 ? ipv6 : ipv4
  payload.nest(type, () => {
    payload.nest(tupleAttr.ip, () => {
      payload.attribute(of.src, addressBytes(ends.src, isIpv6))
      payload.attribute(of.dst, addressBytes(ends.dst, isIpv6))
    })
    payload.nest(tupleAttr.protocol, () => {
      payload.attribute(protocolAttr.number, Uint8Array.of(protocol))
      if (isRequest === undefined) {
        payload.attribute(protocolAttr.srcPort, be16(ends.ports))
        payload.attribute(protocolAttr.dstPort, be16(ends.ports >>> 16))
        return
      }
      // The attributes for id, type and code have consecutive numbers.
      payload.attribute(of.id, be16(ends.ports))
      payload.attribute(of.id + 1, Uint8Array.of(isRequest ? of.request : of.reply))
      payload.attribute(of.id + 2, Uint8Array.of(0))
    })
  })
}

/** Writes a range of one address and one port, if that endpoint is translated. */
function writeNat(payload: PayloadWriter, side: 'src' | 'dst', entry: Entry): void {
  const { ends, isIpv6, isRequest } = entry.original
  const { translated } = entry
  const portOf = ({ ports }: ConnectionTuple): number =>
    side === 'src' ? ports & 0xffff : ports >>> 16
  const isMoved = (end: 'src' | 'dst'): boolean =>
    translated[end].some((word, at) => word !== ends[end][at])
  // An echo has one id for both endpoints. It is set together with the address that changes.
  const hasPort = isRequest === undefined || (side === 'src' && !isMoved('dst'))
  if (!isMoved(side) && (!hasPort || portOf(translated) === portOf(ends))) return
  const of = isIpv6 ? ipv6 : ipv4
  const address = addressBytes(translated[side], isIpv6)
  const port = be16(portOf(translated))
  payload.nest(side === 'src' ? cta.natSrc : cta.natDst, () => {
    payload.attribute(of.first, address).attribute(of.last, address)
    payload.nest(natPorts.all, () =>
      payload.attribute(natPorts.first, port).attribute(natPorts.last, port),
    )
  })
}

/**
 * Writes the TCP state. The sequence numbers are unknown, so window checks are disabled. An unreplied
 * connection is also written as established, the only state that passes both a handshake and what follows.
 */
function writeTcp(payload: PayloadWriter, flags: number): void {
  let state: number = (flags & bothFins) === 0 ? tcpState.established : tcpState.finWait
  if (isClosed(flags)) state = flags & connectionFlags.reset ? tcpState.close : tcpState.timeWait
  const end = (fin: number): Uint8Array => {
    const bits = tcpFlag.liberal | ((flags & fin) === 0 ? 0 : tcpFlag.closedFirst)
    // struct nf_ct_tcp_flags: flags, and their mask.
    return Uint8Array.of(bits, bits)
  }
  payload.nest(cta.protocolInfo, () =>
    payload.nest(infoTcp, () =>
      payload
        .attribute(tcpAttr.state, Uint8Array.of(state))
        .attribute(tcpAttr.original, end(connectionFlags.finOrigin))
        .attribute(tcpAttr.reply, end(connectionFlags.finReply)),
    ),
  )
}

function addressBytes(words: Uint32Array, isIpv6: boolean): Uint8Array {
  return Buffer.concat(Array.from(words.subarray(0, isIpv6 ? 4 : 1), be32))
}

/** The low 16 bits of a number in network order. */
export function be16(value: number): Uint8Array {
  return Uint8Array.of(value >>> 8, value)
}

/** A number in network order. */
export function be32(value: number): Uint8Array {
  return Uint8Array.of(value >>> 24, value >>> 16, value >>> 8, value)
}
