/**
 * Reuse of the tuples of closed TCP connections. They are retained for retransmissions, but a new connection
 * may take one if no other is free, as hosts do (RFC 1122 section 4.2.2.13, RFC 6191).
 */

import { protoTcp } from '../../packet/extract.ts'
import { flagsWord, ipProto, tcpFlags } from '../../packet/key-fields.ts'
import { tcpAck, tcpFin, tcpRst, tcpSyn } from '../../packet/tcp.ts'
import { isClosing, type StateEntry } from '../state/entry.ts'
import type { Walk } from './walk.ts'

/** Returns whether the packet opens a connection that may reuse the tuple of an entry. */
export function isSpent(walk: Walk, entry: StateEntry): boolean {
  // An entry without an index was created by this simulation.
  return entry.protocol === protoTcp && entry.place >= 0 && isClosing(entry) && mayOpen(walk)
}

/** Returns whether the packet can be the first of a connection. */
export function mayOpen(walk: Walk): boolean {
  if (ipProto(walk.work) !== protoTcp) return true
  walk.seeBits(flagsWord, tcpOpening)
  return (tcpFlags(walk.work) & tcpOpening) === tcpSyn
}

/** Returns whether tracking can start at the packet. As in netfilter, an ACK picks up an established connection. */
export function mayStartTracking(walk: Walk): boolean {
  return mayOpen(walk) || (tcpFlags(walk.work) & tcpOpening) === tcpAck
}

/** Returns the closed connection that has been idle for longer. */
export function longerSpent(entry: StateEntry | undefined, other: StateEntry): StateEntry {
  return entry === undefined || other.lastSeenMs < entry.lastSeenMs ? other : entry
}
const tcpOpening = tcpFin | tcpSyn | tcpRst | tcpAck
