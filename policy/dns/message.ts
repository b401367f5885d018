/**
 * DNS messages (RFC 1035, RFC 6891). Under an enforced list, the proxy forwards nothing of a query except its name,
 * its type and its DNSSEC flags. An upstream answer is never encoded again, because that would lose its name
 * compression and damage records of unknown types.
 */
import dns from 'dns-packet'
import { formatIp } from '../../packet/address.ts'
import { formatWords6 } from '../../packet/address6.ts'

/** The size limits of messages. */
export const limits = {
  /** The largest query, and the largest answer over UDP. It needs no fragments on any IPv6 path. */
  udpSize: 1_232,
  /** The largest answer that the proxy relays over UDP. It fills a packet on the proxy's link. */
  relayedUdpSize: 1_452,
  /** The largest answer over UDP for a client without EDNS. */
  plainSize: 512,
  tcpSize: 65_535,
  /** The records of an answer that are used. No more addresses fit in a message. */
  records: 4_096,
  /** The CNAME records that are followed. */
  chain: 16,
  /** An enforced list lowers TTLs to this, so that no client remembers an address for longer than the proxy. */
  ttlS: 86_400,
} as const

/** The response codes that the proxy uses. */
export const rcodes = {
  ok: 0,
  formErr: 1,
  servFail: 2,
  nxDomain: 3,
  notImp: 4,
  refused: 5,
  badVers: 16,
} as const
/** The record types that the proxy interprets. */
export const types = {
  a: 1,
  ns: 2,
  cname: 5,
  soa: 6,
  ptr: 12,
  aaaa: 28,
  opt: 41,
  ixfr: 251,
  axfr: 252,
} as const

const headerSize = 12
const classIn = 1
const flags = { response: 0x8000, opcode: 0x7800, rcode: 0x000f } as const
const dnssecFlags = dns.AUTHENTIC_DATA | dns.CHECKING_DISABLED
/** An OPT record without options that offers `udpSize`. */
const optRecord = Buffer.of(0, 0, types.opt, limits.udpSize >> 8, limits.udpSize, 0, 0, 0, 0, 0, 0)
/** The bytes that are written as `\DDD` (RFC 1035, section 5.1), so that different names never look alike as text. */
const unusualBytes = /[^\w*/+=-]/g

/** The protocol that carries a message. */
export type Transport = 'udp' | 'tcp'

/** A container's query. */
export interface DnsQuery {
  readonly id: number
  /** The name in lower case, without a trailing dot. An unusual byte in a label, such as a dot, is escaped. */
  readonly name: string
  readonly type: number
  /** Whether it is a standard query of the class IN. */
  readonly isStandard: boolean
  /** Whether it has another opcode than QUERY, such as UPDATE. */
  readonly isCommand: boolean
  /** The largest answer that the client accepts over UDP. Undefined without EDNS. */
  readonly ednsSize: number | undefined
  readonly ednsVersion: number
  /** The DO bit of EDNS, which the response repeats (RFC 3225). */
  readonly isDnssecOk: boolean
  /** The header and the question as received. The answer repeats them with the client's letter case. */
  readonly head: Buffer
}

/** A record's name or address, with its TTL. */
export interface Timed {
  readonly text: string
  readonly ttlS: number
}

/** An upstream server's answer. */
export interface Answer {
  readonly rcode: number
  readonly isTruncated: boolean
  /** The targets of the CNAME chain that starts at the question's name. */
  readonly aliases: readonly Timed[]
  /** The addresses at the end of that chain, if the question asks for addresses. */
  readonly addresses: readonly Timed[]
  readonly bytes: Buffer
  /** The records in the answer and authority sections, and the number of the former. */
  readonly records: readonly ResourceRecord[]
  readonly answerCount: number
}

interface ResourceRecord {
  readonly owner: string
  readonly type: number
  readonly ttlS: number
  readonly dataAt: number
  readonly end: number
}

/** Parses a query. Returns undefined for a message that must not be answered. */
export function readQuery(message: Buffer): DnsQuery | undefined {
  if (message.length < headerSize || message.length > limits.udpSize) return undefined
  const bits = message.readUInt16BE(2)
  if ((bits & flags.response) !== 0 || message.readUInt16BE(4) !== 1) return undefined
  const question = readName(message, headerSize)
  if (question === undefined || question.end + 4 > message.length) return undefined
  let additionals: readonly dns.Answer[] = []
  try {
    if (message.length > question.end + 4) additionals = dns.decode(message).additionals ?? []
  } catch {
    return undefined
  }
  const opt = additionals.find((record) => record.type === 'OPT')
  return {
    id: message.readUInt16BE(0),
    name: question.name,
    type: message.readUInt16BE(question.end),
    isStandard: (bits & flags.opcode) === 0 && message.readUInt16BE(question.end + 2) === classIn,
    isCommand: (bits & flags.opcode) !== 0,
    ednsSize: opt?.type === 'OPT' ? opt.udpPayloadSize : undefined,
    ednsVersion: opt?.type === 'OPT' ? opt.ednsVersion : 0,
    isDnssecOk: opt?.type === 'OPT' && opt.flag_do,
    head: message.subarray(0, question.end + 4),
  }
}

/** Returns a text that is equal for the queries that `buildQuery` turns into the same question. */
export function questionOf({ name, type, head, isDnssecOk }: DnsQuery): string {
  return `${name} ${type} ${head.readUInt16BE(2) & dnssecFlags} ${isDnssecOk}`
}

/** Builds the query for an upstream server, with the flags AD, CD and DO of a client's query. */
export function buildQuery(
  id: number,
  name: string,
  type: number,
  hasEdns: boolean,
  client?: DnsQuery,
): Buffer {
  const labels = (name === '' ? [] : name.split('.')).flatMap((label) => {
    const text = label.replaceAll(/\\(\d{3})/g, (_, code) => String.fromCharCode(Number(code)))
    return [Buffer.of(text.length), Buffer.from(text, 'latin1')]
  })
  const dnssec = (client?.head.readUInt16BE(2) ?? 0) & dnssecFlags
  const header = dns.encode({ id, type: 'query', flags: dns.RECURSION_DESIRED | dnssec })
  const query = Buffer.concat([header, ...labels, Buffer.of(0, type >> 8, type, 0, classIn)])
  query.writeUInt16BE(1, 4)
  if (!hasEdns) return query
  query.writeUInt16BE(1, 10)
  const extended = Buffer.concat([query, optRecord])
  if (client?.isDnssecOk === true) extended.writeUInt16BE(dns.DNSSEC_OK, extended.length - 4)
  return extended
}

/** Returns a copy of a message with another id. */
export function withId(message: Buffer, id: number): Buffer {
  const copy = Buffer.from(message)
  copy.writeUInt16BE(id, 0)
  return copy
}

/** Returns a query whose answer over UDP needs no fragments. */
export function withoutFragments(message: Buffer): Buffer {
  const optAt = (readName(message, headerSize)?.end ?? message.length) + 4
  const isOpt = message.length >= optAt + 5 && message.readUIntBE(optAt, 3) === types.opt
  if (!isOpt || message.readUInt16BE(optAt + 3) <= limits.udpSize) return message
  const copy = Buffer.from(message)
  copy.writeUInt16BE(limits.udpSize, optAt + 3)
  return copy
}

/** Returns the names in the PTR records of an answer. */
export function pointersOf({ bytes, records, answerCount }: Answer): readonly Timed[] {
  return records
    .slice(0, Math.min(answerCount, limits.chain))
    .filter(({ type }) => type === types.ptr)
    .flatMap(({ dataAt, ttlS }) => {
      const text = readName(bytes, dataAt)?.name
      return text === undefined ? [] : { text, ttlS }
    })
}

/** Parses the answer to a query. Returns undefined if it is none. */
export function readAnswer(bytes: Buffer, query: Buffer): Answer | undefined {
  const asked = readName(query, headerSize)
  if (bytes.length < headerSize || asked?.name === undefined) return undefined
  const bits = bytes.readUInt16BE(2)
  const isResponse = (bits & (flags.response | flags.opcode)) === flags.response
  if (!isResponse || bytes.readUInt16BE(0) !== query.readUInt16BE(0)) return undefined
  const rcode = bits & flags.rcode
  const isTruncated = (bits & dns.TRUNCATED_RESPONSE) !== 0
  const empty = {
    rcode,
    isTruncated,
    aliases: [],
    addresses: [],
    bytes,
    records: [],
    answerCount: 0,
  }
  // A server that rejects a query may omit the question.
  if ((isTruncated || isFailure(empty)) && bytes.readUInt16BE(4) === 0) return empty
  const question = readName(bytes, headerSize)
  const start = asked.end + 4
  if (bytes.readUInt16BE(4) !== 1 || question?.name !== asked.name || bytes.length < start)
    return undefined
  if (bytes.readUInt32BE(asked.end) !== query.readUInt32BE(asked.end)) return undefined
  if (isFailure(empty)) return empty
  const answerCount = Math.min(bytes.readUInt16BE(6), limits.records)
  const count = Math.min(bytes.readUInt16BE(6) + bytes.readUInt16BE(8), limits.records)
  const records = readRecords(bytes, start, count)
  // Some clients use the records of a truncated answer, which may end within a record.
  if (records.length < count && !isTruncated) return undefined
  const type = rcode === rcodes.ok ? query.readUInt16BE(asked.end) : 0
  const chain = followChain(bytes, records.slice(0, answerCount), asked.name, type)
  return { ...empty, ...chain, records, answerCount }
}

/** Returns the seconds for which an answer may be cached. A negative one needs an SOA record (RFC 2308 section 5). */
export function lifetimeOf(answer: Answer, negativeS: number): number {
  const { records, answerCount, aliases, bytes } = answer
  if (answer.isTruncated) return 0
  const shortestS = Math.min(...records.map(({ ttlS }) => ttlS))
  if (answer.rcode === rcodes.ok && answerCount > aliases.length) return shortestS
  const soa = records.slice(answerCount).find(({ type }) => type === types.soa)
  // Its last field is the TTL of negative answers.
  return soa === undefined ? 0 : Math.min(shortestS, bytes.readUInt32BE(soa.end - 4), negativeS)
}

/** Returns an answer as it is after some seconds of its lifetime. */
export function agedBy(answer: Answer, seconds: number): Answer {
  const age = <Part extends { readonly ttlS: number }>(part: Part): Part => ({
    ...part,
    ttlS: part.ttlS - seconds,
  })
  const { aliases, addresses, records } = answer
  return {
    ...answer,
    aliases: aliases.map(age),
    addresses: addresses.map(age),
    records: records.map(age),
  }
}

/** Returns whether a server has failed or refused to answer, so that the next one is asked. */
export function isFailure({ rcode }: Pick<Answer, 'rcode'>): boolean {
  return rcode !== rcodes.ok && rcode !== rcodes.nxDomain
}

/** Builds the response to a query that does not have exactly one question. Other bad messages get none. */
export function buildFormatError(message: Buffer): Buffer | undefined {
  if (message.length < headerSize || message.readUInt16BE(4) === 1) return undefined
  if ((message.readUInt16BE(2) & flags.response) !== 0) return undefined
  const head = Buffer.concat([message.subarray(0, 4)], headerSize)
  return assemble(
    { head, ednsSize: undefined, isDnssecOk: false },
    rcodes.formErr,
    Buffer.alloc(0),
    0,
    0,
  )
}

/** Builds a response without records. */
export function buildEmptyResponse(query: DnsQuery, rcode: number): Buffer {
  const response = assemble(query, rcode & flags.rcode, Buffer.alloc(0), 0, 0)
  // The OPT record has the high bits of the code.
  if (rcode > flags.rcode) response.writeUInt8(rcode >> 4, response.length - 6)
  return response
}

/** Builds the response with as many records of an answer as fit in `size` bytes. */
export function buildResponse(query: DnsQuery, answer: Answer, size: number): Buffer {
  const room = size - (query.ednsSize === undefined ? 0 : optRecord.length)
  // Compression pointers only point backwards, so the records before any boundary remain valid.
  const kept = answer.records.filter(({ end }) => end <= room)
  const answers = Math.min(kept.length, answer.answerCount)
  // The authority section is optional only in an unsigned, positive answer (RFC 2181 section 9, RFC 4035 section 3.1).
  const isPlain = !query.isDnssecOk && answer.addresses.length > 0
  const isTruncated =
    answer.isTruncated || kept.length < (isPlain ? answer.answerCount : answer.records.length)
  const authentic = answer.bytes.readUInt16BE(2) & dns.AUTHENTIC_DATA
  const bits = answer.rcode | authentic | (isTruncated ? dns.TRUNCATED_RESPONSE : 0)
  const records = answer.bytes.subarray(query.head.length, kept.at(-1)?.end ?? 0)
  const response = assemble(query, bits, records, answers, kept.length - answers)
  for (const { ttlS, dataAt } of kept) response.writeUInt32BE(ttlS, dataAt - 6)
  return response
}

/** Returns an answer unchanged. If it exceeds `size` bytes, only its flags remain, with TC. */
export function buildRelayedResponse(query: DnsQuery, { bytes }: Answer, size: number): Buffer {
  if (bytes.length <= size) return withId(bytes, query.id)
  const response = buildEmptyResponse(query, rcodes.ok)
  response.writeUInt16BE(bytes.readUInt16BE(2) | dns.TRUNCATED_RESPONSE, 2)
  return response
}

/** Returns whether a query may be relayed. A server may grant updates and zone transfers to the host's address. */
export function isRelayable({ isCommand, type }: DnsQuery): boolean {
  return !isCommand && type !== types.axfr && type !== types.ixfr
}

/** Returns the size of the largest response that a client accepts, if its path carries `udpSize` bytes. */
export function responseSize(
  { ednsSize = 0 }: DnsQuery,
  transport: Transport,
  udpSize: number,
): number {
  return transport === 'tcp'
    ? limits.tcpSize
    : Math.min(Math.max(ednsSize, limits.plainSize), udpSize)
}

function assemble(
  { head, ednsSize, isDnssecOk }: Pick<DnsQuery, 'head' | 'ednsSize' | 'isDnssecOk'>,
  bits: number,
  records: Buffer,
  answers: number,
  authorities: number,
): Buffer {
  const response = Buffer.concat([head, records, ...(ednsSize === undefined ? [] : [optRecord])])
  const repeated =
    head.readUInt16BE(2) & (flags.opcode | dns.RECURSION_DESIRED | dns.CHECKING_DISABLED)
  // Docker 20.10 asks the container's next DNS server after an NXDOMAIN that is not authoritative.
  const authoritative = (bits & flags.rcode) === rcodes.nxDomain ? dns.AUTHORITATIVE_ANSWER : 0
  if (isDnssecOk) response.writeUInt16BE(dns.DNSSEC_OK, response.length - 4)
  response.writeUInt16BE(
    flags.response | dns.RECURSION_AVAILABLE | authoritative | repeated | bits,
    2,
  )
  response.writeUInt16BE(answers, 6)
  response.writeUInt16BE(authorities, 8)
  response.writeUInt16BE(ednsSize === undefined ? 0 : 1, 10)
  return response
}

/** Reads a name. dns-packet cannot do this, because it joins labels that contain dots without a trace. */
function readName(
  bytes: Buffer,
  start: number,
): { readonly name: string; readonly end: number } | undefined {
  const labels: string[] = []
  let at = start
  let floor = start
  let size = 1
  let jumps = 0
  let end = 0
  for (let length = bytes[at]; length !== 0; length = bytes[at]) {
    if (length === undefined || at + 1 >= bytes.length) return undefined
    if (length >= 0xc0) {
      end ||= at + 2
      at = bytes.readUInt16BE(at) & 0x3fff
      if (at < headerSize || at >= floor || ++jumps > 127) return undefined
      floor = at
      continue
    }
    size += length + 1
    if (length > 63 || size > 255) return undefined
    labels.push(bytes.toString('latin1', at + 1, at + 1 + length))
    at += length + 1
  }
  const escaped = labels.map((label) =>
    label.replaceAll(
      unusualBytes,
      (character) => `\\${String(character.charCodeAt(0)).padStart(3, '0')}`,
    ),
  )
  return { name: escaped.join('.').toLowerCase(), end: end || at + 1 }
}

/** Reads records up to the first incomplete one. */
function readRecords(bytes: Buffer, start: number, count: number): ResourceRecord[] {
  const records: ResourceRecord[] = []
  for (let at = start; records.length < count; ) {
    const owner = readName(bytes, at)
    if (owner === undefined || owner.end + 10 > bytes.length) break
    const dataAt = owner.end + 10
    at = dataAt + bytes.readUInt16BE(dataAt - 2)
    if (at > bytes.length) break
    const ttlS = Math.min(bytes.readUInt32BE(owner.end + 4), limits.ttlS)
    const type = bytes.readUInt16BE(owner.end + 2) === classIn ? bytes.readUInt16BE(owner.end) : 0
    records.push({ owner: owner.name, type, ttlS, dataAt, end: at })
  }
  return records
}

/** Records for other names are ignored. They would let a zone's owner open addresses under any name. */
function followChain(
  bytes: Buffer,
  records: readonly ResourceRecord[],
  asked: string,
  type: number,
): Pick<Answer, 'aliases' | 'addresses'> {
  const aliases: Timed[] = []
  let name = asked
  while (aliases.length < limits.chain) {
    const link = records.find((record) => record.type === types.cname && record.owner === name)
    const target = link && readName(bytes, link.dataAt)
    if (link === undefined || target?.name === undefined || target.end !== link.end) break
    name = target.name
    aliases.push({ text: name, ttlS: link.ttlS })
  }
  const size = type === types.a ? 4 : type === types.aaaa ? 16 : undefined
  const addresses = records
    .filter(
      (record) =>
        record.type === type && record.owner === name && record.end - record.dataAt === size,
    )
    .map(({ dataAt, ttlS }) => {
      const word = (at: number) => bytes.readUInt32BE(dataAt + 4 * at)
      const text =
        size === 4 ? formatIp(word(0)) : formatWords6([word(0), word(1), word(2), word(3)])
      return { text, ttlS }
    })
  return { aliases, addresses }
}

/** Returns a message with the length prefix of DNS over TCP. */
export function framed(message: Buffer): Buffer {
  return Buffer.concat([Buffer.of(message.length >> 8, message.length), message])
}

/** Returns SERVFAIL for a query, and the usual response to any other message. */
export function buildFailure(message: Buffer): Buffer | undefined {
  const query = readQuery(message)
  return query ? buildEmptyResponse(query, rcodes.servFail) : buildFormatError(message)
}
