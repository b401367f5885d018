/** What action `ct` is told, and what it says of a packet. The words are Open vSwitch's. */

/** Bits of a key's `ctState`: OVS_CS_F_… of linux/openvswitch.h. */
export const ctStates = {
  /** Of no connection, or of one that nobody has answered yet. */
  new: 0x01,
  established: 0x02,
  /** An ICMP error about a connection. */
  related: 0x04,
  /** On its way back to who began the connection. */
  reply: 0x08,
  /** Of no connection, and it cannot begin one. Such a packet is never translated. */
  invalid: 0x10,
  /** `ct` has looked at it. */
  tracked: 0x20,
  /** Its source has been rewritten. */
  srcNat: 0x40,
  dstNat: 0x80,
} as const

/** What one end of a new connection becomes. */
export interface NatRange {
  readonly side: 'src' | 'dst'
  /** Both of one family; those of IPv6 differ in their lowest 32 bits at most. */
  readonly firstAddress: number | bigint
  readonly lastAddress: number | bigint
  /** Both 0 where the port stays. Of an echo they are ids. */
  readonly firstPort: number
  readonly lastPort: number
}

/**
 * Looks for the packet's connection in a zone. What it finds is in the packet's key (`ctState`) after
 * `recirculate`. A zone is either of `ct`, or of `track` and `checkReply`.
 */
export interface CtAction {
  readonly kind: 'ct'
  readonly zone: number
  /** Remembers a new connection. The packet is dropped where there is no room, or no port, for it. */
  readonly commit: boolean
  /** Written to a connection that is committed: those bits that the mask has. */
  readonly mark?: { readonly value: number; readonly mask: number }
  /** The zone whose limit a new connection counts against, and with which it is forgotten. */
  readonly owner?: number
  /**
   * Rewrites the packet as its connection says, in either direction. With a range and `commit`, a new
   * connection gets an address and a port of it whose answers are nobody else's: its own if it can.
   */
  readonly nat?: 'known' | NatRange
}
