/** TCP segments with real sequence numbers and checksums. */
import { readU16, writeU16, writeU32 } from '../../packet/bytes.ts'
import { checksum } from '../../packet/checksum.ts'
import { tcpAck, tcpFin, tcpRst, tcpSyn } from '../../packet/tcp.ts'
import { type Ends, tcp, turned } from './suite-track.ts'

export type Way = 'there' | 'back'

export const flagsOf = {
  syn: tcpSyn,
  synAck: tcpSyn | tcpAck,
  ack: tcpAck,
  fin: tcpFin | tcpAck,
  reset: tcpRst,
  refusal: tcpRst | tcpAck,
} as const
export type SegmentKind = keyof typeof flagsOf

export function segment(ends: Ends, flags: number, sequence: number, ack: number, size = 0) {
  const isIpv6 = ends.src.includes(':')
  const start = isIpv6 ? 54 : 34
  const bytes = new Uint8Array(start + 20 + size)
  bytes.set(tcp(ends, flags).subarray(0, start + 14))
  writeU16(bytes, isIpv6 ? 18 : 16, (isIpv6 ? 20 : 40) + size)
  writeU32(bytes, start + 4, sequence >>> 0)
  writeU32(bytes, start + 8, flags & tcpAck ? ack >>> 0 : 0)
  writeU16(bytes, start + 14, 8192)
  if (!isIpv6) {
    writeU16(bytes, 24, 0)
    writeU16(bytes, 24, checksum(bytes.subarray(14, 34)))
  }
  const length = [(20 + size) >>> 8, 20 + size]
  const covered = [...bytes.subarray(isIpv6 ? 22 : 26, start), 0, 6, ...length]
  writeU16(bytes, start + 16, checksum(Uint8Array.from([...covered, ...bytes.subarray(start)])))
  return readU16(bytes, start + 16) === 0 ? bytes.fill(0xff, start + 16, start + 18) : bytes
}

/** The two ends of one connection, which count what they have sent. */
export class Peers {
  readonly ends: Ends
  readonly #next: Record<Way, number>

  /** The defaults wrap around within a few segments. */
  constructor(ends: Ends, there = 0xffff_ff00, back = 0x7fff_ff00) {
    this.ends = ends
    this.#next = { there, back }
  }

  /** The next segment of one end. */
  send(way: Way, kind: SegmentKind, size = 0): Uint8Array {
    const sent = this.forge(way, kind, 0, size)
    this.#next[way] += size + (flagsOf[kind] & (tcpSyn | tcpFin) ? 1 : 0)
    return sent
  }

  /** A segment whose numbers are both wrong by `error`. The ends ignore it. */
  forge(way: Way, kind: SegmentKind, error: number, size = 0): Uint8Array {
    const [ends, other] =
      way === 'there' ? [this.ends, this.#next.back] : [turned(this.ends), this.#next.there]
    return segment(ends, flagsOf[kind], this.#next[way] + error, other + error, size)
  }
}
