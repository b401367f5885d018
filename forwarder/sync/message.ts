/**
 * The wire format of flow state replication: messages of records, and acknowledgements.
 *
 *    0       1       2               6
 *   +-------+-------+---------------+---------------+---------------+-----------+---------+
 *   |version| kind 1|     epoch     |    number     | u8 names      | u8 records            |
 *   +-------+-------+---------------+---------------+  each: length |  each: kind, fields   |
 *                                                   |  and ASCII    |                       |
 *   +-------+-------+---------------+---------------+---------------+-----------------------+
 *   |version| kind 2|     epoch     | u16 count     | u32 number, count times               |
 *   +-------+-------+---------------+---------------+---------------------------------------+
 *
 * The epoch identifies a run of the sender's agent. Sequence numbers start at 1 for each epoch and receiver.
 * Records refer to zones and ports by their index in the list of names. Each message is self-contained and
 * acknowledged separately.
 */

import type { Words6 } from '../../packet/address6.ts'
import { type Codec, MalformedError, type Reader, type Writer } from '../../packet/bytes.ts'
import { entryFlags } from '../../simulator/state/entry.ts'
import type { ZoneKind } from '../../simulator/state/zones.ts'

/** The limits of one message. */
export const limits = {
  /** The size in bytes. With tunnel headers, it fits the minimum IPv6 MTU of 1280. */
  size: 1152,
  names: 255,
  records: 255,
  /** The sequence numbers per acknowledgement. */
  numbers: 256,
} as const

/** An address as one word for IPv4 or four for IPv6. All addresses of a record have the same family. */
export type StateAddress = readonly [number] | Words6

/** One direction of a connection. */
export interface StateTuple {
  readonly src: StateAddress
  readonly dst: StateAddress
  readonly ports: number
}

/** A flow state entry: a tracked connection, a translation or a load balancer's assignment. */
export interface EntryRecord {
  readonly kind: 'entry'
  readonly zoneKind: ZoneKind
  readonly zone: string
  /** The kind of the forward key: 0 or one of the odd `keyKinds`. */
  readonly keyKind: number
  readonly protocol: number
  readonly flags: number
  /** Increases when the flags change, and when the entry replaces another. */
  readonly version: number
  /** The time since its last packet. */
  readonly ageMs: number
  /** The exterior ingress and egress ports, or empty if there is none. */
  readonly ingress: string
  readonly egress: string
  readonly there: StateTuple
  readonly back: StateTuple
}

/** The session affinity of a sticky VIP's client. */
export interface StickRecord {
  readonly kind: 'stick'
  readonly vip: string
  readonly member: string
  readonly client: number
  readonly ageMs: number
}

/** A request for the state of a port, or for all state shared with the sender if `port` is empty. */
export interface FetchRecord {
  readonly kind: 'fetch'
  readonly request: number
  readonly port: string
}

/** The end of the response to a request. */
export interface DoneRecord {
  readonly kind: 'done'
  readonly request: number
}

/** A record of any kind. */
export type StateRecord = EntryRecord | StickRecord | FetchRecord | DoneRecord

/** A message of records, or an acknowledgement. */
export type StateMessage =
  | {
      readonly kind: 'records'
      readonly epoch: number
      readonly number: number
      readonly records: readonly StateRecord[]
    }
  | { readonly kind: 'ack'; readonly epoch: number; readonly numbers: readonly number[] }

const version = 1
const kinds = { records: 1, ack: 2 } as const
const recordKinds = { entry: 1, stick: 2, fetch: 3, done: 4 } as const
const zoneKinds: readonly ZoneKind[] = ['port', 'bridge', 'router']
const flagIpv6 = 0x80
const flagsOfEntry = Object.values(entryFlags).reduce((all: number, flag) => all | flag, 0)
const headSize = 6
const recordsHeaderSize = headSize + 4 + 1 + 1

/** Returns the size of a record without its names. */
function sizeOf(record: StateRecord): number {
  switch (record.kind) {
    case 'entry':
      return 16 + 2 * (4 + 8 * record.there.src.length)
    case 'stick':
      return 11
    case 'fetch':
      return 6
    case 'done':
      return 5
  }
}

function namesOf(record: StateRecord): readonly string[] {
  switch (record.kind) {
    case 'entry':
      return [record.zone, record.ingress, record.egress]
    case 'stick':
      return [record.vip, record.member]
    case 'fetch':
      return [record.port]
    case 'done':
      return []
  }
}

/** Removes and returns the leading records that fit into one message, and at least one. */
export function takeFitting(records: StateRecord[]): readonly StateRecord[] {
  const names = new Set<string>()
  let size = recordsHeaderSize
  let count = 0
  for (const record of records) {
    if (count === limits.records) break
    for (const name of namesOf(record)) {
      if (names.has(name)) continue
      names.add(name)
      size += 1 + name.length
    }
    size += sizeOf(record)
    if (count > 0 && (size > limits.size || names.size > limits.names)) break
    count++
  }
  return records.splice(0, count)
}

/** The codec of replication messages. */
export const stateMessage: Codec<StateMessage> = {
  name: 'flow state',

  size(message) {
    if (message.kind === 'ack') return headSize + 2 + 4 * message.numbers.length
    const names = new Set(message.records.flatMap(namesOf))
    let size = recordsHeaderSize
    for (const name of names) size += 1 + name.length
    for (const record of message.records) size += sizeOf(record)
    return size
  },

  decode(reader) {
    const given = reader.u8()
    if (given !== version) throw new MalformedError(`flow state: unsupported version ${given}`)
    const kind = reader.u8()
    const epoch = reader.u32()
    if (kind === kinds.ack) return { kind: 'ack', epoch, numbers: readNumbers(reader) }
    if (kind !== kinds.records) throw new MalformedError(`flow state: unknown message kind ${kind}`)
    const number = reader.u32()
    const names = readNames(reader)
    const count = reader.u8()
    const records: StateRecord[] = []
    for (let left = count; left > 0; left--) records.push(readRecord(reader, names))
    return { kind: 'records', epoch, number, records }
  },

  encode(writer, message) {
    writer.u8(version)
    writer.u8(kinds[message.kind])
    writer.u32(message.epoch)
    if (message.kind === 'ack') {
      writer.u16(message.numbers.length)
      for (const number of message.numbers) writer.u32(number)
      return
    }
    writer.u32(message.number)
    const names = [...new Set(message.records.flatMap(namesOf))]
    writer.u8(names.length)
    for (const name of names) writeName(writer, name)
    writer.u8(message.records.length)
    const index = new Map(names.map((name, at) => [name, at]))
    for (const record of message.records) writeRecord(writer, record, index)
  },
}

function readNumbers(reader: Reader): readonly number[] {
  const count = reader.u16()
  if (count > limits.numbers)
    throw new MalformedError(`flow state: too many acknowledgements (${count})`)
  return Array.from({ length: count }, () => reader.u32())
}

function readNames(reader: Reader): readonly string[] {
  return Array.from({ length: reader.u8() }, () => {
    const bytes = reader.bytes(reader.u8())
    if (bytes.some((byte) => byte > 0x7f))
      throw new MalformedError('flow state: a name is not ASCII')
    return String.fromCharCode(...bytes)
  })
}

function writeName(writer: Writer, name: string): void {
  writer.u8(name.length)
  for (let at = 0; at < name.length; at++) writer.u8(name.charCodeAt(at) & 0x7f)
}

function readRecord(reader: Reader, names: readonly string[]): StateRecord {
  const name = (): string => {
    const found = names[reader.u8()]
    if (found === undefined) throw new MalformedError('flow state: name index out of range')
    return found
  }
  const kind = reader.u8()
  switch (kind) {
    case recordKinds.entry:
      return readEntry(reader, name)
    case recordKinds.stick: {
      const vip = name()
      const member = name()
      return { kind: 'stick', vip, member, client: reader.u32(), ageMs: reader.u32() }
    }
    case recordKinds.fetch:
      return { kind: 'fetch', request: reader.u32(), port: name() }
    case recordKinds.done:
      return { kind: 'done', request: reader.u32() }
    default:
      throw new MalformedError(`flow state: unknown record kind ${kind}`)
  }
}

function readEntry(reader: Reader, name: () => string): EntryRecord {
  const zoneKind = zoneKinds[reader.u8()]
  const zone = name()
  const keyKind = reader.u8()
  if (zoneKind === undefined || keyKind > 5 || (keyKind !== 0 && (keyKind & 1) === 0))
    throw new MalformedError('flow state: unknown zone kind or key kind')
  const protocol = reader.u8()
  const bits = reader.u8()
  const number = reader.u32()
  const ageMs = reader.u32()
  const ingress = name()
  const egress = name()
  const isIpv6 = (bits & flagIpv6) !== 0
  const there = readTuple(reader, isIpv6)
  const back = readTuple(reader, isIpv6)
  const flags = bits & flagsOfEntry
  return {
    kind: 'entry',
    zoneKind,
    zone,
    keyKind,
    protocol,
    flags,
    version: number,
    ageMs,
    ingress,
    egress,
    there,
    back,
  }
}

function readTuple(reader: Reader, isIpv6: boolean): StateTuple {
  const address = (): StateAddress =>
    isIpv6 ? [reader.u32(), reader.u32(), reader.u32(), reader.u32()] : [reader.u32()]
  return { src: address(), dst: address(), ports: reader.u32() }
}

function writeRecord(
  writer: Writer,
  record: StateRecord,
  index: ReadonlyMap<string, number>,
): void {
  const name = (text: string) => writer.u8(index.get(text) ?? 0)
  writer.u8(recordKinds[record.kind])
  switch (record.kind) {
    case 'entry':
      writer.u8(zoneKinds.indexOf(record.zoneKind))
      name(record.zone)
      writer.u8(record.keyKind)
      writer.u8(record.protocol)
      writer.u8(record.flags | (record.there.src.length === 4 ? flagIpv6 : 0))
      writer.u32(record.version)
      writer.u32(record.ageMs)
      name(record.ingress)
      name(record.egress)
      for (const { src, dst, ports } of [record.there, record.back])
        for (const word of [...src, ...dst, ports]) writer.u32(word)
      return
    case 'stick':
      name(record.vip)
      name(record.member)
      writer.u32(record.client)
      writer.u32(record.ageMs)
      return
    case 'fetch':
      writer.u32(record.request)
      name(record.port)
      return
    case 'done':
      writer.u32(record.request)
  }
}
