/**
 * Tuples of closed TCP connections. They are kept for a while, since last packets may come again;
 * but a new connection that finds no other may take one, as hosts do themselves: RFC 1122,
 * 4.2.2.13; RFC 6191.
 */

import { protoTcp } from '../../packet/extract.ts'
import { flagsWord, tcpFlags } from '../../packet/key-fields.ts'
import { tcpAck, tcpFin, tcpRst, tcpSyn } from '../../packet/tcp.ts'
import { isClosing, type StateEntry } from '../state/entry.ts'
import type { Walk } from './walk.ts'

/** Whether the packet, if it begins a connection, may have the tuple of an entry. */
export function isSpent(walk: Walk, entry: StateEntry): boolean {
  // One without a place is of this very walk.
  if (entry.protocol !== protoTcp || entry.place < 0 || !isClosing(entry)) return false
  walk.seeBits(flagsWord, tcpOpening)
  return (tcpFlags(walk.work) & tcpOpening) === tcpSyn
}

/** Of two closed connections the one that has been silent for longer. */
export function longerSpent(one: StateEntry | undefined, other: StateEntry): StateEntry {
  return one === undefined || other.lastSeenMs < one.lastSeenMs ? other : one
}
const tcpOpening = tcpFin | tcpSyn | tcpRst | tcpAck
