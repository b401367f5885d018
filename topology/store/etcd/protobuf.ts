/** Protocol Buffers on the wire, as far as etcd's API needs it: varints, bytes, messages. */
import assert from 'node:assert/strict'
import { StoreError } from '../../error.ts'

/** A varint, or what follows a length. */
type Part = number | string | Uint8Array | MessageWriter

/**
 * Writes the fields of one message. Zero and empty values are left out, as the format has it. Nothing
 * is copied before `finish`: an object lies five messages deep in a transaction.
 */
export class MessageWriter {
  readonly #parts: Part[] = []
  #size = 0

  /** A number up to 2^53, or a 64-bit one as bigint. */
  number(field: number, value: number | bigint | boolean | undefined): this {
    if (!value) return this
    const bytes = wideVarint(BigInt.asUintN(64, BigInt(value)))
    this.#parts.push(field << 3, bytes)
    this.#size += varintSize(field << 3) + bytes.length
    return this
  }

  bytes(field: number, value: string | Uint8Array | undefined): this {
    return value === undefined || value.length === 0 ? this : this.message(field, value)
  }

  /**
   * As `bytes`, but written also when it is empty: that a message is there says something. A writer
   * must have all its fields by now.
   */
  message(field: number, value: string | Uint8Array | MessageWriter): this {
    const tag = (field << 3) | 2
    const size = value instanceof MessageWriter ? value.#size : Buffer.byteLength(value)
    this.#parts.push(tag, size, value)
    this.#size += varintSize(tag) + varintSize(size) + size
    return this
  }

  finish(): Buffer {
    const message = Buffer.allocUnsafe(this.#size)
    assert.equal(this.#write(message, 0), message.length)
    return message
  }

  /** Returns where it ends. */
  #write(message: Buffer, start: number): number {
    let at = start
    for (const part of this.#parts)
      if (typeof part === 'number') at = writeVarint(message, at, part)
      else if (typeof part === 'string') at += message.write(part, at)
      else if (part instanceof MessageWriter) at = part.#write(message, at)
      else {
        message.set(part, at)
        at += part.length
      }
    return at
  }
}

/** One field as it stands in a message. */
export interface Field {
  readonly number: number
  readonly value: bigint
  readonly bytes: Buffer
}

const none = Buffer.alloc(0)

/** The fields of a message, in order. @throws StoreError code `PROTOCOL` when it is cut or odd */
export function* readFields(message: Buffer): Generator<Field> {
  let at = 0
  /** Beyond 49 bits in whole numbers: tags, lengths and most values are far from that. */
  const next = (): number | bigint => {
    let value = 0
    for (let factor = 1; factor < 2 ** 49; factor *= 0x80) {
      const byte = message[at++]
      if (byte === undefined) throw malformed()
      value += (byte & 0x7f) * factor
      if (byte < 0x80) return value
    }
    let large = BigInt(value)
    for (let shift = 49n; shift < 70n; shift += 7n) {
      const byte = message[at++]
      if (byte === undefined) break
      large |= BigInt(byte & 0x7f) << shift
      if (byte < 0x80) return large
    }
    throw malformed()
  }
  while (at < message.length) {
    const tag = Number(next())
    const number = tag >>> 3
    if ((tag & 7) === 0) yield { number, value: BigInt(next()), bytes: none }
    else if ((tag & 7) === 2) {
      const length = Number(next())
      if (at + length > message.length) throw malformed()
      yield { number, value: 0n, bytes: message.subarray(at, at + length) }
      at += length
    } else throw malformed()
  }
}

/** A field that may be there once; the last one counts. */
export function lastField(message: Buffer, number: number): Field | undefined {
  let found: Field | undefined
  for (const field of readFields(message)) if (field.number === number) found = field
  return found
}

/** Signed 64 bits as a number; revisions stay far below 2^53. */
export function toNumber(field: Field | undefined): number {
  return field === undefined ? 0 : Number(BigInt.asIntN(64, field.value))
}

/** Of a tag or a length, which have 32 bits at most. */
function varintSize(value: number): number {
  return Math.ceil((32 - Math.clz32(value | 1)) / 7)
}

/** Returns where it ends. */
function writeVarint(message: Buffer, start: number, value: number): number {
  let at = start
  let rest = value
  for (; rest >= 0x80; rest >>>= 7) message[at++] = (rest & 0x7f) | 0x80
  message[at] = rest
  return at + 1
}

function wideVarint(value: bigint): Uint8Array {
  const bytes: number[] = []
  let rest = value
  for (; rest >= 0x80n; rest >>= 7n) bytes.push(Number(rest & 0x7fn) | 0x80)
  bytes.push(Number(rest))
  return Uint8Array.from(bytes)
}

function malformed(): StoreError {
  return new StoreError(
    'PROTOCOL',
    'etcd sent an invalid response; check that the server is etcd 3.4 or later',
  )
}
