/**
 * The opening of one TCP connection, up to the server's acknowledgment of the ClientHello. The client is hostile: it
 * can send a segment that never arrives, and then other bytes in its place (Ptacek and Newsham, 1998). So each byte of
 * the hello is kept, and a retransmission must have the same ones.
 *
 * A part of a hello passes as soon as it has been parsed, because a client may wait for its acknowledgment before it
 * sends the rest. No server can act on that part, and the segment with a denied name never passes.
 */
import {
  type ClientHello,
  helloSizeMax,
  handshakeLimits as limits,
  readClientHello,
} from '../../packet/client-hello.ts'
import type { Segment } from '../../packet/segment.ts'
import { tcpAck, tcpFin, tcpRst, tcpSyn, tcpUrg } from '../../packet/tcp.ts'

/** The stream with new bytes, up to the end of the hello. */
export interface Progress {
  readonly stream: Uint8Array
  readonly hello: ClientHello
}

/** The state of an opening that a datapath has followed. */
export interface HandshakeState {
  readonly initial: number
  readonly server: { readonly start: number; readonly sent: number } | undefined
  readonly stream: Uint8Array
  readonly segments: number
  readonly isComplete: boolean
}

const nothing = new Uint8Array(0)

/** The state of an opening. Positions are relative to the first byte of each direction. */
export class Handshake {
  /** The sequence number of the client's SYN. */
  readonly initial: number
  /** The bytes of the hello that have passed. */
  #stream: Uint8Array = nothing
  #isComplete = false
  #segments = 0
  /** The sequence number after the server's SYN, once that has acknowledged the client's. */
  #serverStart: number | undefined
  #serverEnd = 0

  constructor(initial: number) {
    this.initial = initial
  }

  static from({ initial, server, stream, segments, isComplete }: HandshakeState): Handshake {
    const handshake = new Handshake(initial)
    handshake.#stream = stream
    handshake.#isComplete = isComplete
    handshake.#segments = segments
    handshake.#serverStart = server?.start
    handshake.#serverEnd = server?.sent ?? 0
    return handshake
  }

  /** The number of bytes that are kept. */
  get size(): number {
    return this.#stream.length
  }

  /** The sequence number that the server expects if all that has passed has arrived. */
  get next(): number {
    return (this.initial + 1 + this.size) >>> 0
  }

  /** Judges a segment of the client other than a SYN, without changing the state. */
  readClient(segment: Segment): 'pass' | 'drop' | Progress {
    const { flags, acknowledgment, payload } = segment
    if ((flags & tcpRst) !== 0) return payload.length === 0 ? 'pass' : 'drop'
    // The receiver takes an urgent byte out of the stream.
    if ((flags & (tcpSyn | tcpUrg | tcpAck)) !== tcpAck) return 'drop'
    // With SYN cookies, another acknowledgment number could complete the handshake of an earlier SYN.
    return this.#isFromServer(acknowledgment) ? this.readPayload(segment) : 'drop'
  }

  /** Judges only the bytes of a segment of the client. */
  readPayload({ sequence, payload }: Segment): 'pass' | 'drop' | Progress {
    if (payload.length === 0) return 'pass'
    const at = (sequence - this.initial - 1) >>> 0
    const { size } = this
    // The client sends a segment after a gap again.
    if (at > (this.#isComplete ? limits.window : size)) return 'drop'
    const known = this.#stream.subarray(at, at + payload.length)
    if (Buffer.compare(known, payload.subarray(0, known.length)) !== 0) return 'drop'
    if (this.#isComplete || known.length === payload.length) return 'pass'
    const added = payload.subarray(known.length, helloSizeMax - at)
    const stream = new Uint8Array(size + added.length)
    stream.set(this.#stream)
    stream.set(added, size)
    const hello = this.#segments < limits.segments ? readClientHello(stream) : tooFragmented
    const isLonger = hello.kind === 'complete' && hello.size < stream.length
    return { stream: isLonger ? stream.slice(0, hello.size) : stream, hello }
  }

  /** Records that the segment of a `Progress` passes. */
  accept({ stream, hello }: Progress): void {
    this.#segments++
    this.#isComplete = hello.kind === 'complete'
    this.#stream = stream
  }

  /** Follows a segment of the server. Returns whether it proves that the server has received the whole hello. */
  readServer({ flags, sequence, acknowledgment, payload }: Segment): boolean {
    if ((flags & (tcpAck | tcpRst)) !== tcpAck) return false
    const acknowledged = (acknowledgment - this.initial - 1) >>> 0
    if ((flags & tcpSyn) !== 0) {
      // A server without state has a new number for each copy of the SYN, and the client uses the first.
      if (acknowledged === 0) this.#serverStart ??= (sequence + 1) >>> 0
      return false
    }
    if (this.#serverStart === undefined) return false
    const length = payload.length + (flags & tcpFin)
    const end = ((sequence - this.#serverStart) >>> 0) + length
    if (length > 0 && end < limits.window) this.#serverEnd = Math.max(this.#serverEnd, end)
    const isWhole = this.#isComplete && acknowledged >= this.size && acknowledged < limits.window
    return isWhole && this.#isFromServer(sequence)
  }

  /** Returns whether a sequence number is within what the server has sent on this connection. */
  #isFromServer(sequence: number): boolean {
    return (
      this.#serverStart !== undefined && (sequence - this.#serverStart) >>> 0 <= this.#serverEnd
    )
  }
}

const tooFragmented: ClientHello = { kind: 'invalid' }
