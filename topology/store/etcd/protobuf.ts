/** The subset of the Protocol Buffers wire format that etcd's API needs: varints, bytes and messages. */
import assert from 'node:assert/strict'
import { StoreError } from '../../error.ts'

/** A varint, or the content of a length-delimited field. */
type Part = number | string | Uint8Array | MessageWriter

/**
 * Writes the fields of one message, and omits zero and empty values. Nothing is copied before `finish`,
 * because an object can be five messages deep in a transaction.
 */
export class MessageWriter {
  readonly #parts: Part[] = []
  #size = 0

  /** Writes a varint. Values above 2^53 must be bigints. */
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
   * Like `bytes`, but also writes an empty value, because the presence of a message is significant. A nested
   * writer must be complete.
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

  /** Returns the end offset. */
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

/** A decoded field: a varint in `value`, or length-delimited content in `bytes`. */
export interface Field {
  readonly number: number
  readonly value: bigint
  readonly bytes: Buffer
}

const none = Buffer.alloc(0)

/** Yields the fields of a message. @throws StoreError code `PROTOCOL` if it is truncated or malformed */
export function* readFields(message: Buffer): Generator<Field> {
  let at = 0
  /** Reads a varint. Only values beyond 49 bits, which are rare, need a bigint. */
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

/** Returns a singular field. If it is repeated, the last occurrence wins. */
export function lastField(message: Buffer, number: number): Field | undefined {
  let found: Field | undefined
  for (const field of readFields(message)) if (field.number === number) found = field
  return found
}

/** Converts an int64 to a number. Revisions stay far below 2^53. */
export function toNumber(field: Field | undefined): number {
  return field === undefined ? 0 : Number(BigInt.asIntN(64, field.value))
}

/** Returns the encoded size of a tag or length, which has at most 32 bits. */
function varintSize(value: number): number {
  return Math.ceil((32 - Math.clz32(value | 1)) / 7)
}

/** Returns the end offset. */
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
