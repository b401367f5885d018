/** The parameters and results of the `ct` action, in Open vSwitch's terms. */

/** Bits of a key's `ctState`: OVS_CS_F_… of linux/openvswitch.h. */
export const ctStates = {
  /** The packet has no connection, or its connection has not seen a reply. */
  new: 0x01,
  established: 0x02,
  /** An ICMP error about a connection. */
  related: 0x04,
  /** The packet travels in the reply direction. */
  reply: 0x08,
  /** The packet has no connection and cannot start one. It is never translated. */
  invalid: 0x10,
  /** The packet has passed through `ct`. */
  tracked: 0x20,
  /** The source was rewritten. */
  srcNat: 0x40,
  dstNat: 0x80,
} as const

/** The addresses and ports to which one endpoint of a new connection may be translated. */
export interface NatRange {
  readonly side: 'src' | 'dst'
  /** Both addresses have the same family. IPv6 addresses may differ only in their low 32 bits. */
  readonly firstAddress: number | bigint
  readonly lastAddress: number | bigint
  /** Both ports are 0 to keep the port. For an ICMP echo they are ids. */
  readonly firstPort: number
  readonly lastPort: number
}

/** A pool of the datapath, from which a new connection gets its destination. */
export interface PoolChoice {
  readonly id: number
  /** The pool has `2 ** bits` slots. */
  readonly bits: number
  /** Whether a client keeps its member. */
  readonly isSticky: boolean
}

/** The origin of direct connections to a pool member. */
export const directOrigin = 1
/** A reply on a connection with a higher origin gets the sum of this and its origin as its destination MAC address. */
export const originMac = 0x024f_0000_0000

/**
 * Looks up the packet's connection in a zone. The result is in the key's `ctState` after `recirculate`. A
 * zone is used either by `ct`, or by `track` and `checkReply`.
 */
export interface CtAction {
  readonly kind: 'ct'
  readonly zone: number
  /** Creates a new connection. The packet is dropped if the limit is reached or no port is free. */
  readonly commit: boolean
  /** The masked bits are written to a connection when it is committed. */
  readonly mark?: { readonly value: number; readonly mask: number }
  /** The zone whose limit applies to a new connection. Flushing that zone removes the connection. */
  readonly owner?: number
  /**
   * Applies the connection's NAT in either direction. With a range and `commit`, a new connection gets an
   * address and port that make its reply tuple unique. It keeps its original values if possible. Without a
   * range, or with a single destination, a TCP or UDP connection may get another source port instead.
   */
  readonly nat?: 'known' | NatRange
  /** Like a range with one destination. A packet stays unchanged if the pool has no member for it. */
  readonly pool?: PoolChoice
  /**
   * Separates requests with equal tuples, like netfilter's zone for the original direction. Requests are in the zone
   * `zone ^ origin`, and replies in `zone`. It becomes the connection's mark. Like `pool`, it needs `Datapath.pools`.
   */
  readonly origin?: number
  /** Only a SYN commits a TCP connection. Otherwise an ACK does too, as in netfilter. It needs `Datapath.pools`. */
  readonly needsSyn?: true
}
