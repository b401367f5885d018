/** The state of a tracked connection, and its idle timeouts. */
import { protoIcmp, protoIcmpv6, protoTcp, protoUdp } from './extract.ts'

/**
 * The flags of one direction. Each direction has a separate byte of `connectionFlags`, so two CPUs that
 * handle opposite directions never overwrite each other's bits.
 */
export const directionFlags = { fin: 0x04, reset: 0x10, assured: 0x20, synced: 0x40 } as const
/** The byte of the reply direction is shifted by this many bits. */
export const replyShift = 8

const eitherDirection = (bit: number): number => bit | (bit << replyShift)

/** The origin is the sender of the first packet. The last three are masks: test them with `&`. */
export const connectionFlags = {
  /** The origin is the end that comes first in the key of connection.ts. */
  lowBegan: 0x01,
  /**
   * A half-open TCP connection that no local workload opened, or an exchange of datagrams that is no stream yet. It
   * does not count against a limit, and newer ones evict it, so that a flood cannot lock real clients out.
   */
  provisional: 0x02,
  replied: 1 << replyShift,
  finOrigin: directionFlags.fin,
  finReply: directionFlags.fin << replyShift,
  reset: eitherDirection(directionFlags.reset),
  /** The TCP handshake is complete, or UDP traffic has become a stream. */
  assured: eitherDirection(directionFlags.assured),
  /** The sequence numbers are known. */
  synced: eitherDirection(directionFlags.synced),
} as const
/** The FIN bits of both directions. */
export const bothFins = eitherDirection(directionFlags.fin)

/** Netfilter's default timeouts. The manual's page on connection tracking explains the differences. */
export const idleMs = {
  tcpNew: 120_000,
  tcpHalfOpen: 60_000,
  tcp: 432_000_000,
  /** An established or half-closed connection in which one side has not acknowledged all data. */
  tcpUnacknowledged: 300_000,
  /** Longer than in netfilter, because Docker's bridge passes a late result between containers without any entry. */
  tcpHalfClosed: 3_600_000,
  tcpClosed: 30_000,
  tcpReset: 10_000,
  udpNew: 30_000,
  udp: 120_000,
  icmp: 30_000,
  other: 600_000,
} as const

/** UDP that has had a reply and continues after this time is a stream. */
export const streamAfterMs = 2_000
/** How long later fragments follow the first one: as long as Linux waits for them. */
export const fragmentMs = 30_000
/** Provisional connections that a table keeps; a power of two, of 15 bits at most. */
export const provisionalMax = 32_768

/**
 * How far a sequence or acknowledgment number may be from the last one of its direction. A reset and
 * the handshake must be `close`. Other segments may follow a loss of a whole window.
 */
export const tolerance = { close: 1 << 15, window: 1 << 24 } as const

/**
 * The two highest bits of the mark of `track` record the side of the port that opened the connection.
 * The other bits identify the rules that allowed it.
 */
export const openedBy = { workload: 0x4000_0000, peer: 0x8000_0000, mask: 0xc000_0000 } as const

/** Whether two marks name opposite sides. A mark that names no side matches both. */
export function areOppositeSides(first: number, second: number): boolean {
  return (first ^ second) >>> 30 === 3
}

/** Whether both sides have finished, or one has reset. */
export function isClosed(flags: number): boolean {
  return (flags & bothFins) === bothFins || (flags & connectionFlags.reset) !== 0
}

/** Whether a connection counts against a limit. */
export function isCounted(flags: number): boolean {
  return !isClosed(flags) && (flags & connectionFlags.provisional) === 0
}

/**
 * The counts of a zone, each of which has the zone's limit. A workload's connection can have an entry at its own port
 * (`opened`), at the server's (`elsewhere`) and in NAT (`translated`), and must count once. `accepted` has those from
 * outside, which must not stop the workload's own.
 */
export type ConnectionCount = 'opened' | 'accepted' | 'elsewhere' | 'translated'

/** Returns the count that a connection belongs to. `hasOwner` means that it counts for another zone than its own. */
export function countOf(isTranslated: boolean, hasOwner: boolean, mark: number): ConnectionCount {
  if (hasOwner) return isTranslated ? 'translated' : 'elsewhere'
  return isTranslated || (mark & openedBy.peer) !== 0 ? 'accepted' : 'opened'
}

/** Returns the number of a zone's connections, and whether one of its counts has reached a limit. */
export function totalOf(
  read: (count: ConnectionCount) => number,
  limit: number,
): { readonly live: number; readonly isFull: boolean } {
  const own = Math.max(read('opened'), read('elsewhere'), read('translated'))
  return { live: own + read('accepted'), isFull: Math.max(own, read('accepted')) >= limit }
}

/** Whether a connection is established. For TCP, that takes a complete handshake. */
export function isEstablished(protocol: number, flags: number): boolean {
  const { assured, provisional, replied } = connectionFlags
  if (protocol !== protoTcp) return (flags & replied) !== 0
  return (flags & assured) !== 0 && (flags & provisional) === 0
}

/** Milliseconds that a connection with these flags lives without traffic. */
export function lifetimeOf(protocol: number, flags: number): number {
  switch (protocol) {
    case protoTcp:
      if ((flags & connectionFlags.reset) !== 0) return idleMs.tcpReset
      if ((flags & bothFins) === bothFins) return idleMs.tcpClosed
      if (isEstablished(protocol, flags))
        return (flags & bothFins) === 0 ? idleMs.tcp : idleMs.tcpHalfClosed
      return (flags & connectionFlags.replied) !== 0 ? idleMs.tcpHalfOpen : idleMs.tcpNew
    case protoUdp:
      return (flags & connectionFlags.assured) !== 0 ? idleMs.udp : idleMs.udpNew
    case protoIcmp:
    case protoIcmpv6:
      return idleMs.icmp
    default:
      return idleMs.other
  }
}

/** `connectionFlags.replied`, as a bit of the reply direction's byte. */
export const repliedBit = connectionFlags.replied >>> replyShift
