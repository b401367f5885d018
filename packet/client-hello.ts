/**
 * The server name in a TLS ClientHello (RFC 8446 section 4.1.2, RFC 6066 section 3). The parser accepts only a hello
 * that leaves a server no choice about its name: all lengths must agree, and there must be exactly one name.
 */

/** The number of bytes, including record headers, within which a hello must end. */
export const helloSizeMax = 16_384

/** The limits of a connection's opening, up to the server's acknowledgment of the hello. */
export const handshakeLimits = {
  /** The number of segments into which a hello may be split. Each one is parsed with all earlier ones. */
  segments: 64,
  /** The distance from the start of a stream beyond which a segment cannot belong to it. */
  window: 1 << 24,
  /** The time for which an unacknowledged hello is remembered after its last bytes, whatever the client sends. */
  lingerMs: 10_000,
} as const

/** What the first bytes of a TCP stream contain. Names are in lower case. */
export type ClientHello =
  /** More bytes can complete it. `name` is present as soon as the bytes contain it. */
  | { readonly kind: 'partial'; readonly name: string | undefined }
  /** `size` is the number of bytes in its records. */
  | { readonly kind: 'complete'; readonly name: string; readonly size: number }
  /** Another protocol, a malformed or oversized hello, or one without a valid name. */
  | { readonly kind: 'invalid' }

const handshakeRecord = 22
const majorVersion = 3
const recordHeaderSize = 5
const clientHelloType = 1
const messageHeaderSize = 4
/** The version and the random bytes. */
const fixedSize = 34
const serverNameExtension = 0
const hostNameType = 0
const hostName = /^[0-9a-z_-]{1,63}(\.[0-9a-z_-]{1,63})*$/

const invalid = { kind: 'invalid' } as const
const nameless = { kind: 'partial', name: undefined } as const

/** Parses the start of a stream. Bytes after the hello are ignored. */
export function readClientHello(stream: Uint8Array): ClientHello {
  const joined = joinRecords(stream)
  if (joined === undefined) return invalid
  const { message, size } = joined
  if (message.length > 0 && message[0] !== clientHelloType) return invalid
  if (message.length < messageHeaderSize) return nameless
  const name = findName(message, endOf(message))
  if (name === '' || (size !== undefined && name === undefined)) return invalid
  return size === undefined || name === undefined
    ? { kind: 'partial', name }
    : { kind: 'complete', name, size }
}

/** The first handshake message, as far as it has arrived. `size` is that of its records once it is complete. */
interface Joined {
  readonly message: Uint8Array
  readonly size: number | undefined
}

/** Returns undefined unless the stream starts with handshake records that end together with their first message. */
function joinRecords(stream: Uint8Array): Joined | undefined {
  let message = stream.subarray(0, 0)
  let joined: Uint8Array | undefined
  for (let at = 0; at < stream.length; ) {
    if (stream[at] !== handshakeRecord) return undefined
    if ((stream[at + 1] ?? majorVersion) !== majorVersion) return undefined
    const start = at + recordHeaderSize
    if (start > stream.length) break
    const length = numberAt(stream, at + 3, 2)
    at = start + length
    if (length === 0 || at > helloSizeMax) return undefined
    const declared = message.length + length
    const fragment = stream.subarray(start, at)
    if (message.length === 0) message = fragment
    else {
      if (joined === undefined) {
        joined = new Uint8Array(helloSizeMax)
        joined.set(message)
      }
      joined.set(fragment, message.length)
      message = joined.subarray(0, message.length + fragment.length)
    }
    if (message.length < messageHeaderSize) continue
    const end = endOf(message)
    if (declared > end || end > helloSizeMax) return undefined
    if (message.length === end) return { message, size: at }
  }
  return stream.length < helloSizeMax ? { message, size: undefined } : undefined
}

function endOf(message: Uint8Array): number {
  return messageHeaderSize + numberAt(message, 1, 3)
}

/** Returns the name, undefined if the bytes so far have none, or an empty text if the hello is not valid. */
function findName(message: Uint8Array, end: number): string | undefined {
  let at = messageHeaderSize + fixedSize
  // These are the session ID, the cipher suites and the compression methods.
  for (const lengthSize of [1, 2, 1]) {
    if (at + lengthSize > message.length) return undefined
    at += lengthSize + numberAt(message, at, lengthSize)
  }
  if (at + 2 > message.length) return undefined
  if (at + 2 + numberAt(message, at, 2) !== end) return ''
  let name: string | undefined
  for (at += 2; at < end; ) {
    const start = at + 4
    if (start > end) return ''
    if (start > message.length) break
    const isName = numberAt(message, at, 2) === serverNameExtension
    at = start + numberAt(message, at + 2, 2)
    if (at > end || (isName && name !== undefined)) return ''
    if (!isName) continue
    // The lengths come first, so that a second name in the list ends the hello before the first one passes.
    if (!hasOneName(message, start, at)) return ''
    if (at <= message.length) name = nameIn(message.subarray(start + 5, at))
    if (name === '') return ''
  }
  return name
}

function hasOneName(message: Uint8Array, start: number, end: number): boolean {
  if (end - start <= 5) return false
  if (start + 5 > message.length) return true
  return (
    numberAt(message, start, 2) === end - start - 2 &&
    message[start + 2] === hostNameType &&
    numberAt(message, start + 3, 2) === end - start - 5
  )
}

function nameIn(bytes: Uint8Array): string {
  if (bytes.length > 253) return ''
  // RFC 6066 forbids the trailing dot, but Node.js and Python send it for a URL that has one.
  const name = String.fromCharCode(...bytes)
    .toLowerCase()
    .replace(/\.$/, '')
  return hostName.test(name) ? name : ''
}

function numberAt(bytes: Uint8Array, at: number, size: number): number {
  let value = 0
  for (let next = at; next < at + size; next++) value = value * 256 + (bytes[next] ?? 0)
  return value
}
