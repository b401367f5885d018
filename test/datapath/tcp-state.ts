/**
 * The reference model of the TCP state machine that datapath/ebpf/conntrack/tcp.ts describes and emits as eBPF.
 */
import { readU8, readU16, readU32 } from '../../packet/bytes.ts'
import { isIpv6Connection, type PacketConnection, transportStart } from '../../packet/connection.ts'
import {
  connectionFlags,
  directionFlags,
  repliedBit,
  replyShift,
  tolerance,
} from '../../packet/connection-life.ts'
import { tcpAck, tcpFin, tcpRst, tcpSyn } from '../../packet/tcp.ts'

/** The numbers of a TCP segment. */
export interface Segment {
  readonly sequence: number
  readonly acknowledgment: number
  /** The sequence number that follows it. */
  readonly end: number
}

/** Returns the sequence numbers of a TCP frame, or zeros if its header is truncated. */
export function segmentOf(frame: Uint8Array, { key, tcpFlags }: PacketConnection): Segment {
  const start = transportStart(frame, isIpv6Connection(key))
  if (start === 0 || frame.length < start + 14) return { sequence: 0, acknowledgment: 0, end: 0 }
  const sequence = readU32(frame, start + 4)
  const length = isIpv6Connection(key) ? 0 : readU16(frame, network(frame) + 2)
  const size = length === 0 ? frame.length : Math.min(frame.length, network(frame) + length)
  const data = size - start - 4 * (readU8(frame, start + 12) >>> 4)
  const end = (sequence + data + ((tcpFlags & (tcpSyn | tcpFin)) === 0 ? 0 : 1)) >>> 0
  return { sequence, acknowledgment: readU32(frame, start + 8), end }
}

/** Returns the offset of the IP header. */
const network = (frame: Uint8Array) => ([0x8100, 0x88a8].includes(readU16(frame, 12)) ? 18 : 14)

/** The sequence state of one direction. */
export interface SequenceState {
  /** The sequence number that follows its last segment. */
  next: number
  /** The last acknowledgment number or, during the handshake, the expected one. */
  acknowledged: number
}

/** The TCP state of a connection. */
export interface TcpState {
  /** `connectionFlags`. */
  flags: number
  readonly origin: SequenceState
  readonly reply: SequenceState
}

/** The numbers of both directions after the first segment. The SYN-ACK replaces two of them. */
export function firstNumbers({ end }: Segment): Pick<TcpState, 'origin' | 'reply'> {
  return { origin: { next: end, acknowledged: end }, reply: { next: end, acknowledged: end } }
}

/** Applies a segment to the state. Returns whether it extends the life of the connection. */
export function applySegment(
  state: TcpState,
  tcpFlags: number,
  segment: Segment,
  isReply: boolean,
): boolean {
  // Otherwise a workload could release its count with a reset and keep using the entry.
  if ((state.flags & connectionFlags.reset) !== 0) return false
  const shift = isReply ? replyShift : 0
  const step: Step = {
    tcpFlags,
    segment,
    isReply,
    flags: state.flags,
    own: isReply ? state.reply : state.origin,
    peer: isReply ? state.origin : state.reply,
    isSynced: (state.flags & (directionFlags.synced << shift)) !== 0,
  }
  if ((tcpFlags & tcpRst) === 0) {
    state.flags |= ((tcpFlags & tcpSyn) === 0 ? applyData(step) : applySyn(step)) << shift
    return true
  }
  if (!isValidReset(step)) return false
  state.flags |= directionFlags.reset << shift
  return true
}

interface Step {
  readonly tcpFlags: number
  readonly segment: Segment
  readonly isReply: boolean
  /** `connectionFlags` before the segment. */
  readonly flags: number
  readonly own: SequenceState
  readonly peer: SequenceState
  /** False for a connection that was picked up mid-stream or migrated, until this direction has sent. */
  readonly isSynced: boolean
}

function isValidReset({ tcpFlags, segment, isReply, flags, own, isSynced }: Step): boolean {
  if (!isSynced) return true
  if (!isReply || (flags & connectionFlags.replied) !== 0)
    return isWithin(segment.sequence, own.next, tolerance.close)
  // An RST that rejects a connection acknowledges the SYN (RFC 9293, section 3.10.7.3).
  const isAcknowledging = (tcpFlags & tcpAck) !== 0
  return isAcknowledging && isWithin(segment.acknowledgment, own.acknowledged, tolerance.close)
}

/** Returns the bits that the segment adds to its direction's byte, as `applyData` does. */
function applySyn({ tcpFlags, segment, isReply, flags, own, peer, isSynced }: Step): number {
  if ((flags & connectionFlags.assured) !== 0) return 0
  if (isSynced) {
    const isAcknowledging = (tcpFlags & tcpAck) !== 0
    if (isAcknowledging && !isWithin(segment.acknowledgment, own.acknowledged, tolerance.close))
      return 0
    own.next = segment.end
    peer.acknowledged = segment.end
  }
  return isReply ? repliedBit : 0
}

function applyData({ tcpFlags, segment, isReply, flags, own, isSynced }: Step): number {
  const isReplied = (flags & connectionFlags.replied) !== 0
  if ((tcpFlags & tcpAck) === 0 || (!isReplied && (isSynced || !isReply))) return 0
  if (isSynced) {
    const isHandshake = !isReply && (flags & connectionFlags.assured) === 0
    const radius = isHandshake ? tolerance.close : tolerance.window
    if (!isWithin(segment.sequence, own.next, radius)) return 0
    if (!isWithin(segment.acknowledgment, own.acknowledged, radius)) return 0
  }
  if (!isSynced || ((segment.end - own.next) | 0) > 0) own.next = segment.end
  if (!isSynced || ((segment.acknowledgment - own.acknowledged) | 0) > 0)
    own.acknowledged = segment.acknowledgment
  const fin = (tcpFlags & tcpFin) === 0 ? 0 : directionFlags.fin
  return directionFlags.synced | fin | (isReply ? repliedBit : directionFlags.assured)
}

/** Sequence numbers wrap around: RFC 9293, section 3.4. */
function isWithin(number: number, known: number, radius: number): boolean {
  return (number - known + radius) >>> 0 <= 2 * radius
}
