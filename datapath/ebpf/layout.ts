/**
 * Where things stand in the maps that our programs and this process share. A change here needs a
 * new `format`, so that an agent does not adopt what it would misread.
 *
 *   table    one value: settings, counters, mask hints, masks              shared memory
 *   flows    hash: 20 words of masked key, mask id -> entry index
 *   entries  array: statistics and actions of flows                        shared memory
 *   ports    hash: vport number -> when its next upcall is due
 *   meters   hash: id -> when the bucket is empty, cost of a byte, depth
 *   connections  least recently used first: zone, key as in packet/connection.ts -> what is known
 *   closed       array: a ring of the keys of connections that are over
 *   provisional  array: a ring of the keys of the newest provisional connections
 *   zones        hash: zone -> its connections, their limit, and how many were refused
 *   datagrams    likewise: zone, Identification, addresses -> when the first fragment passed
 *
 * A flow's actions fill the three slots of an entry, or more entries: then the last slot of each
 * says which comes next. To replace a flow's actions, new entries are written and one update of
 * `flows` switches over, so a packet meets the old list or the new one and never a mixture.
 */
import { connectionWords } from '../../packet/connection.ts'
import { keyWords } from '../../packet/flow-key.ts'

/** Says what the maps hold and how: "MN" and a version. */
export const format = 0x4d4e_0002

export const masksMax = 64
export const flowsMax = 65_536
/** Entries that carry out `execute`, before those of flows. */
export const executeEntries = 8
/** Half as many again as flows: for long action lists, and for entries that wait to be used again. */
export const entriesMax = executeEntries + flowsMax + flowsMax / 2
export const portsMax = 4096
/** Entries that one flow may fill. */
export const chainMax = 8

/** Bytes from the start of the table's value. */
export const table = {
  format: 0,
  /** Masks with an id below this may be in use. */
  maskCount: 4,
  /** Interface that takes upcalls. */
  upcallPort: 8,
  /** The vport that the packet of `execute` has come by. */
  executePort: 12,
  misses: 64,
  upcalls: 72,
  lost: 80,
  failures: 88,
  /** When the agent last counted the connections, in nanoseconds. */
  countedAt: 96,
  /** New connections that found no free port. */
  portless: 104,
  /** Keys that were put into `closed`, in 32 bits. */
  closedCount: 112,
  /** Set to 1 by each new connection. */
  hasBegun: 116,
  /** Keys that were put into `provisional`, in 32 bits. */
  provisionalCount: 120,
  hints: 128,
  hintBits: 10,
  masks: 1152,
  maskSize: 88,
  /** In a mask: 1 when in use; the words come 8 bytes on. */
  maskWords: 8,
  size: 1152 + masksMax * 88,
} as const

/** Bytes of a key in `flows`; the mask's id stands behind the words. */
export const flowKeySize = 4 * keyWords + 4

/** Bytes from the start of an entry. */
export const entry = {
  packets: 0,
  bytes: 8,
  /** Nanoseconds of the monotonic clock. */
  usedAt: 16,
  slots: 32,
  slotSize: 32,
  slotCount: 3,
  size: 128,
} as const

/** Slots: the kind in the first byte, a count in the second, a payload from byte 4. */
export const slot = {
  end: 0,
  /** `count` interfaces, each gets a copy. */
  outputs: 1,
  /** One interface, gets the packet itself; nothing comes after. */
  last: 2,
  /**
   * As `last`, but straight into the network namespace of the interface's peer when the packet is
   * for the peer's MAC address, which stands behind the interface.
   */
  lastPeer: 3,
  setEth: 4,
  setTtl: 5,
  setTos: 6,
  setIpSrc: 7,
  setIpDst: 8,
  setTpSrc: 9,
  setTpDst: 10,
  setArp: 11,
  pushVlan: 12,
  popVlan: 13,
  setTunnel: 14,
  userspace: 15,
  /** Index of the entry to go on with. */
  next: 16,
  meter: 17,
  /** A length; what is longer goes to the agent when the second byte is 1, else nowhere. */
  checkLength: 18,
  setIpv6Src: 19,
  setIpv6Dst: 20,
  /** The source of the tunnel header that the slot behind, `setTunnel6`, completes. */
  tunnelSrc6: 21,
  setTunnel6: 22,
  /** Zone, mark, and owner or 0. */
  track: 23,
  /** Zone and mark; what is no answer goes to the agent when the second byte is 1, else nowhere. */
  checkReply: 24,
  /** `natRange`, for the slot behind. */
  natRange: 25,
  /** `ctSlot`; nothing comes after. */
  recirculate: 26,
  /** What a router does: `setEth` and `setTtl`, whose payload it has. The addresses are at `hopAddresses`. */
  hop: 27,
} as const

/**
 * Bytes from the start of a slot `recirculate`. `counted` is the zone whose limit counts; `hash` is only
 * for `execute`. With `recirculation` 0 the packet ends.
 */
export const ctSlot = {
  flags: 1,
  recirculation: 2,
  zone: 4,
  counted: 8,
  mark: 12,
  markMask: 16,
  hash: 20,
  /** `ctGiven`. */
  given: 24,
} as const
/** The optional parts that the action has. */
export const ctGiven = { owner: 1, mark: 2 } as const
/** What such a slot does before; `src` or `dst` says that a range has come, `ipv6` of which family. */
export const ctFlags = { ct: 1, commit: 2, nat: 4, src: 8, dst: 16, ipv6: 32, hash: 64 } as const
/** Bytes from the start of the payload. The address is as in a flow key; without ports their count is 0. */
export const natRange = {
  address: 0,
  moreAddresses: 16,
  firstPort: 20,
  portCount: 22,
  size: 24,
} as const

export const slotPayload = 4
/** Bytes from the start of a slot `hop` to its two MAC addresses. */
export const hopAddresses = slotPayload + 4
/** Interfaces in one slot of outputs. */
export const outputsMax = 7

/** What stands before a frame on its way to the agent; the first 12 bytes stay together (see upcall.ts). */
export const upcallHeader = {
  magic: 0,
  inPort: 4,
  /** Byte 8: 0 for a miss, 1 for an action. */
  reason: 8,
  /** Byte 9: 1 when the kernel puts an 802.1Q or 802.1ad tag in at byte 12. */
  tagged: 9,
  /** Of a packet out of a tunnel, as in the key. */
  tunnelId: 16,
  tunnelSrc: 20,
  /** Of a packet that was recirculated: recirculate.ts. */
  again: 24,
  size: 32,
} as const

export const upcallMagic = 0x4d4e_5550
/** Mark of the packets that `execute` sends. */
export const executeMark = 0x4d4e_4558

/** A port may make so many upcalls in a second, */
export const upcallsPerSecond = 20_000
/** and so many at once. */
export const upcallBurst = 2000

/** Bytes from the start of a meter's value: nanoseconds, but for the cost of a byte. */
export const meter = { emptyAt: 0, byteCost: 8, depth: 16, size: 24 } as const
/** Costs of bytes are in nanoseconds shifted by so many bits. */
export const meterShift = 16

/**
 * Bytes from the start of a key in `connections`: the zone, then `connectionWords` words. `firstAsks` and
 * `isDirected` are bits of `kind`; in a directed key, which is one of `ct`, the source stands first.
 */
export const connectionKey = {
  kind: 4,
  ports: 8,
  ends: 12,
  size: 4 + 4 * connectionWords,
  firstAsks: 1 << 16,
  isDirected: 1 << 17,
} as const
/**
 * Bytes from the start of a connection's value; `flags` are `connectionFlags`. `owner` is the zone whose
 * limit counts, or 0 for its own. Under a directed key `other` is the ports and ends of the other direction's.
 */
export const connection = {
  expiresAt: 0,
  mark: 8,
  flags: 12,
  /**
   * 16 bits: its place in `provisional` plus 1, in `closed` plus `closedMark`, or 0. A word written to
   * `flags` clears it.
   */
  ringPlace: 14,
  owner: 16,
  other: 20,
  /**
   * `numbers` of the direction of a directed key. Under another key they are the origin's, and those of the
   * reply direction are at `other`.
   */
  numbers: 56,
  size: 64,
} as const
/**
 * Bytes from the start of `Numbers` of tcp-state.ts. Other protocols keep the time of their first packet
 * instead, in nanoseconds shifted by `bornShift`.
 */
export const numbers = { next: 0, acknowledged: 4, bornAt: 0 } as const
export const bornShift = 20
/** Distinguishes the places of the two rings. */
export const closedMark = 0x8000
/** Keys of connections that are over and still remembered; a power of two, of 15 bits at most. */
export const closedMax = 32_768
/** A count of the table that is older than this says nothing. */
export const countStaleMs = 120_000
export const connectionsMax = 262_144
/** Bytes from the start of a zone's value. */
export const zone = { live: 0, limit: 4, refused: 8, size: 16 } as const
export const datagramKeySize = 40
/** Bytes from the start of a datagram's value: when its first fragment passed, and what `ct` made of it. */
export const datagram = { passedAt: 0, state: 8, other: 12, size: 48 } as const
export const datagramsMax = 4_096
/** A list of the least recently used keeps so many aside for each processor. */
export const spareConnections = 16_384

export type MapName =
  | 'table'
  | 'flows'
  | 'entries'
  | 'ports'
  | 'meters'
  | 'connections'
  | 'closed'
  | 'provisional'
  | 'datagrams'
  | 'zones'
