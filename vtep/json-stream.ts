/** A parser for a stream of JSON objects without delimiters (RFC 7047, section 4). */

import { fieldsOf } from '../values/fields.ts'
import { VtepError } from './error.ts'

const quote = 0x22
const backslash = 0x5c
const open = 0x7b
const close = 0x7d
const space = 0x20

/** A parsed JSON object. */
export type JsonObject = Readonly<Record<string, unknown>>

/** Returns the value if it is an object, and an empty object otherwise. */
export function objectOf(value: unknown): JsonObject {
  return fieldsOf(value)
}

/** Splits a byte stream into JSON objects. */
export class JsonStream {
  readonly #sizeMax: number
  /** The chunks of the incomplete object. */
  #parts: Uint8Array[] = []
  #size = 0
  #depth = 0
  #isInString = false
  #isEscaped = false

  /** `sizeMax` is the maximum size of an object, in bytes. */
  constructor(sizeMax: number) {
    this.#sizeMax = sizeMax
  }

  /**
   * Returns the objects that end in this chunk. @throws VtepError code `PROTOCOL`, after which the stream is
   * unusable
   */
  take(chunk: Uint8Array): JsonObject[] {
    const objects: JsonObject[] = []
    let start = 0
    for (let at = 0; at < chunk.length; at++) {
      if (!this.#ends(chunk[at] ?? 0)) continue
      this.#buffer(chunk.subarray(start, at + 1))
      objects.push(this.#parse())
      start = at + 1
    }
    if (this.#depth > 0) this.#buffer(chunk.subarray(start))
    return objects
  }

  /** Returns whether a byte ends an object. The bytes of a multi-byte UTF-8 character never look like ASCII. */
  #ends(byte: number): boolean {
    if (this.#isEscaped) this.#isEscaped = false
    else if (this.#isInString) {
      this.#isEscaped = byte === backslash
      this.#isInString = byte !== quote
    } else if (byte === open) this.#depth++
    else if (this.#depth === 0 && byte > space)
      throw new VtepError(
        'PROTOCOL',
        'the switch sent data that is not OVSDB; check whether it uses TLS',
      )
    else if (byte === quote) this.#isInString = true
    else if (byte === close) return --this.#depth === 0
    return false
  }

  #buffer(part: Uint8Array): void {
    this.#parts.push(part)
    this.#size += part.length
    if (this.#size > this.#sizeMax)
      throw new VtepError(
        'PROTOCOL',
        `the switch sent a message of more than ${this.#sizeMax} bytes`,
      )
  }

  #parse(): JsonObject {
    const text = Buffer.concat(this.#parts).toString()
    this.#parts = []
    this.#size = 0
    try {
      return JSON.parse(text)
    } catch (cause) {
      throw new VtepError('PROTOCOL', 'the switch sent a message that is not JSON', { cause })
    }
  }
}
