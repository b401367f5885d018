/**
 * Entries of netfilter's connection tracking as ctnetlink shows and takes them
 * (linux/netfilter/nfnetlink_conntrack.h); its numbers are in network order. Ours carry a label:
 *
 *   word 0   `labelBits`      word 1   the zone that owns it, as the agent numbers zones
 */
import { readU16, readU32 } from '../../../packet/bytes.ts'
import { type Ends, turnEnds } from '../../../packet/connection.ts'
import { bothFins, connectionFlags, isOver, openedBy } from '../../../packet/connection-life.ts'
import { protoIcmp, protoIcmpv6, protoTcp } from '../../../packet/extract.ts'
import { PayloadWriter } from '../../linux/netlink.ts'
import { hostU32 } from '../key.ts'
import { hasPorts } from '../match.ts'

/** `ours` tells our entries from those of whoever else has chosen the same zone. */
export const labelBits = { ours: 0x6d69_0000, ofCt: 1, owned: 2 } as const

/** One direction of a connection. */
export interface Tuple {
  readonly protocol: number
  readonly isIpv6: boolean
  readonly ends: Ends
  /** Of an echo, whether this direction asks; else undefined. */
  readonly isAsking: boolean | undefined
}

/** What a count of the table needs of an entry. */
export interface Summary {
  /** The kernel's number. */
  readonly zone: number
  readonly owner: number | undefined
  readonly isOfCt: boolean
  /** `connectionFlags`, without `lowBegan`. */
  readonly flags: number
}

/** A connection as the kernel has it. */
export interface Entry extends Summary {
  readonly original: Tuple
  /** The ends of its first packet after translation. */
  readonly translated: Ends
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
/** What differs between the families: AF_…, attributes, and the types of an echo. */
const ipv4 = { family: 2, src: 1, dst: 2, first: 1, last: 2, id: 4, asks: 8, answers: 0 } as const
const ipv6 = {
  family: 10,
  src: 3,
  dst: 4,
  first: 4,
  last: 5,
  id: 7,
  asks: 128,
  answers: 129,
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

/** Where the payload of an attribute starts, among those from `start` to `end`. */
function seek(bytes: Uint8Array, start: number, end: number, type: number): number {
  for (let at = start; at + 4 <= end; ) {
    const head = hostU32(bytes, at)
    if (((head >>> 16) & 0x3fff) === type) return at + 4
    at += Math.max(4, ((head & 0xffff) + 3) & ~3)
  }
  return absent
}

/** The same among those of the message at `at`. */
function ofMessage(bytes: Uint8Array, at: number, type: number): number {
  return seek(bytes, at + headerSize, at + hostU32(bytes, at), type)
}

/** The same among those in the payload of another. */
function inside(bytes: Uint8Array, payload: number, type: number): number {
  if (payload === absent) return absent
  return seek(bytes, payload, payload - 4 + (hostU32(bytes, payload - 4) & 0xffff), type)
}

/** Of the message at `at`; undefined for an entry that is not ours. Whole tables are read by it. */
export function readSummary(bytes: Uint8Array, at: number): Summary | undefined {
  const zone = ofMessage(bytes, at, cta.zone)
  const labels = zone === absent ? absent : ofMessage(bytes, at, cta.labels)
  if (labels === absent) return undefined
  const label = hostU32(bytes, labels)
  if ((label & ~0xffff) !== labelBits.ours) return undefined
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

/** All of the message at `at`; undefined for an entry that is not ours. */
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
    translated: turnEnds(readTuple(bytes, ofMessage(bytes, at, cta.reply), isIpv6).ends),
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
  const isAsking = isPing ? bytes[inside(bytes, above, of.id + 1)] === of.asks : undefined
  return { protocol, isIpv6, ends: { src: address(of.src), dst: address(of.dst), ports }, isAsking }
}

/** Whether connections of a protocol are echoes. */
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

/** A request that gives an entry another mark. */
export function writeMark({ zone, original }: Entry, mark: number): PayloadWriter {
  return nameEntry(zone, original).attribute(cta.mark, be32(mark))
}

/** A request that gives an entry its mark, its time, and whether it was answered. */
export function writeLife(entry: Entry): PayloadWriter {
  const bits =
    status.confirmed |
    ((entry.flags & connectionFlags.replied) === 0 ? 0 : status.seenReply) |
    ((entry.flags & connectionFlags.assured) === 0 ? 0 : status.assured)
  return writeMark(entry, entry.mark)
    .attribute(cta.timeout, be32(Math.ceil(entry.leftMs / 1000)))
    .attribute(cta.status, be32(bits))
}

/** A request that makes an entry. */
export function writeEntry(entry: Entry): PayloadWriter {
  const { original, owner, isOfCt } = entry
  const { ends, isAsking } = original
  const payload = writeLife(entry)
  // The kernel works the translation into it.
  const answer = { ends: turnEnds(ends), isAsking: isAsking === undefined ? undefined : !isAsking }
  writeTuple(payload, cta.reply, { ...original, ...answer })
  writeNat(payload, 'src', entry)
  writeNat(payload, 'dst', entry)
  if (original.protocol === protoTcp) writeTcp(payload, entry.flags)
  const label = Uint32Array.of(labelOf(isOfCt, owner), owner ?? 0, 0, 0)
  return payload.attribute(cta.labels, new Uint8Array(label.buffer))
}

/** The first word of an entry's label. */
export function labelOf(isOfCt: boolean, owner: number | undefined): number {
  const owned = owner === undefined ? 0 : labelBits.owned
  return labelBits.ours | (isOfCt ? labelBits.ofCt : 0) | owned
}

function writeTuple(payload: PayloadWriter, type: number, tuple: Tuple): void {
  const { protocol, isIpv6, ends, isAsking } = tuple
  const of = isIpv6 ? ipv6 : ipv4
  payload.nest(type, () => {
    payload.nest(tupleAttr.ip, () => {
      payload.attribute(of.src, addressBytes(ends.src, isIpv6))
      payload.attribute(of.dst, addressBytes(ends.dst, isIpv6))
    })
    payload.nest(tupleAttr.protocol, () => {
      payload.attribute(protocolAttr.number, Uint8Array.of(protocol))
      if (isAsking === undefined) {
        payload.attribute(protocolAttr.srcPort, be16(ends.ports))
        payload.attribute(protocolAttr.dstPort, be16(ends.ports >>> 16))
        return
      }
      // Id, type and code are numbered in a row.
      payload.attribute(of.id, be16(ends.ports))
      payload.attribute(of.id + 1, Uint8Array.of(isAsking ? of.asks : of.answers))
      payload.attribute(of.id + 2, Uint8Array.of(0))
    })
  })
}

/** A range of one address and one port, where that end is translated. */
function writeNat(payload: PayloadWriter, side: 'src' | 'dst', entry: Entry): void {
  const { ends, isIpv6, isAsking } = entry.original
  const { translated } = entry
  const portOf = ({ ports }: Ends): number => (side === 'src' ? ports & 0xffff : ports >>> 16)
  const isMoved = (end: 'src' | 'dst'): boolean =>
    translated[end].some((word, at) => word !== ends[end][at])
  // An echo has one id for both ends: it goes with the address that changes.
  const hasPort = isAsking === undefined || (side === 'src' && !isMoved('dst'))
  if (!isMoved(side) && (!hasPort || portOf(translated) === portOf(ends))) return
  const of = isIpv6 ? ipv6 : ipv4
  const [address, port] = [addressBytes(translated[side], isIpv6), be16(portOf(translated))]
  payload.nest(side === 'src' ? cta.natSrc : cta.natDst, () => {
    payload.attribute(of.first, address).attribute(of.last, address)
    payload.nest(natPorts.all, () =>
      payload.attribute(natPorts.first, port).attribute(natPorts.last, port),
    )
  })
}

/**
 * Nobody knows its sequence numbers, so none is out of the window. One that nobody has answered is
 * established too: in that state the kernel lets a handshake pass, in no other what follows it.
 */
function writeTcp(payload: PayloadWriter, flags: number): void {
  let state: number = (flags & bothFins) === 0 ? tcpState.established : tcpState.finWait
  if (isOver(flags)) state = flags & connectionFlags.reset ? tcpState.close : tcpState.timeWait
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
