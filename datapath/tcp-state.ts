/**
 * The TCP state machine of our connection trackers. ebpf/conntrack/tcp.ts emits the same as instructions.
 *
 *   new ──SYN-ACK──▶ half-open ──ACK──▶ established ──FIN──▶ half-closed ──FIN──▶ closed
 *                                            └──RST──▶ reset
 *
 * A segment changes the state only if its numbers fit those that its direction has sent before, so a
 * sender that cannot see the connection can neither complete nor end it. Other segments are left to the
 * receiver's TCP.
 */
import type { Segment } from '../packet/connection.ts'
import {
  connectionFlags,
  directionFlags,
  replyShift,
  tolerance,
} from '../packet/connection-life.ts'
import { tcpAck, tcpFin, tcpRst, tcpSyn } from '../packet/tcp.ts'

/** The numbers of one direction. */
export interface Numbers {
  /** The sequence number that follows its last segment. */
  next: number
  /** Its last acknowledgment number; during the handshake, the one that it is expected to send. */
  acknowledged: number
}

export interface TcpState {
  /** `connectionFlags`. */
  flags: number
  readonly origin: Numbers
  readonly reply: Numbers
}

/** The numbers of both directions after the first segment. The SYN-ACK replaces two of them. */
export function firstNumbers({ end }: Segment): Pick<TcpState, 'origin' | 'reply'> {
  return { origin: { next: end, acknowledged: end }, reply: { next: end, acknowledged: end } }
}

/** Applies a segment to the state. Returns whether it extends the life of the connection. */
export function noteSegment(
  state: TcpState,
  tcpFlags: number,
  segment: Segment,
  isReply: boolean,
): boolean {
  // Otherwise a workload could free its count with a reset and go on using the entry.
  if ((state.flags & connectionFlags.reset) !== 0) return false
  const shift = isReply ? replyShift : 0
  const step: Step = {
    ...{ tcpFlags, segment, isReply, flags: state.flags },
    own: isReply ? state.reply : state.origin,
    peer: isReply ? state.origin : state.reply,
    isSynced: (state.flags & (directionFlags.synced << shift)) !== 0,
  }
  if ((tcpFlags & tcpRst) === 0) {
    state.flags |= ((tcpFlags & tcpSyn) === 0 ? noteData(step) : noteSyn(step)) << shift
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
  readonly own: Numbers
  readonly peer: Numbers
  /** False for a connection that was picked up or handed over, until this direction has sent. */
  readonly isSynced: boolean
}

/** `connectionFlags.replied`, as a bit of the reply direction's byte. */
export const repliedBit = connectionFlags.replied >>> replyShift

function isValidReset({ tcpFlags, segment, isReply, flags, own, isSynced }: Step): boolean {
  if (!isSynced) return true
  if (!isReply || (flags & connectionFlags.replied) !== 0)
    return isNear(segment.sequence, own.next, tolerance.close)
  // A refusal acknowledges the SYN: RFC 9293, section 3.10.7.3.
  const isAcknowledging = (tcpFlags & tcpAck) !== 0
  return isAcknowledging && isNear(segment.acknowledgment, own.acknowledged, tolerance.close)
}

/** Returns the bits that the segment adds to its direction's byte, as `noteData` does. */
function noteSyn({ tcpFlags, segment, isReply, flags, own, peer, isSynced }: Step): number {
  if ((flags & connectionFlags.assured) !== 0) return 0
  if (isSynced) {
    const isAcknowledging = (tcpFlags & tcpAck) !== 0
    if (isAcknowledging && !isNear(segment.acknowledgment, own.acknowledged, tolerance.close))
      return 0
    own.next = segment.end
    peer.acknowledged = segment.end
  }
  return isReply ? repliedBit : 0
}

function noteData({ tcpFlags, segment, isReply, flags, own, isSynced }: Step): number {
  const isReplied = (flags & connectionFlags.replied) !== 0
  if ((tcpFlags & tcpAck) === 0 || (!isReplied && (isSynced || !isReply))) return 0
  if (isSynced) {
    const isHandshake = !isReply && (flags & connectionFlags.assured) === 0
    const radius = isHandshake ? tolerance.close : tolerance.window
    if (!isNear(segment.sequence, own.next, radius)) return 0
    if (!isNear(segment.acknowledgment, own.acknowledged, radius)) return 0
  }
  if (!isSynced || ((segment.end - own.next) | 0) > 0) own.next = segment.end
  own.acknowledged = segment.acknowledgment
  const fin = (tcpFlags & tcpFin) === 0 ? 0 : directionFlags.fin
  return directionFlags.synced | fin | (isReply ? repliedBit : directionFlags.assured)
}

/** Sequence numbers wrap around: RFC 9293, section 3.4. */
function isNear(number: number, known: number, radius: number): boolean {
  return (number - known + radius) >>> 0 <= 2 * radius
}
