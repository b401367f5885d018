/**
 * The layout of the maps that the eBPF programs share with the agent. Any change needs a new `format`, so
 * that an agent never adopts maps that it would misread.
 *
 *   table        array with one value: settings, counters, masks (memory-mapped)
 *   flows        hash: masked key and mask id -> entry index, with `guardedFlow` if the flow has a guard
 *   entries      array: statistics, actions and guards of the flows (memory-mapped)
 *   floods       array: the lists and blocks of outputs that `flood` slots refer to (memory-mapped)
 *   ports        hash: vport number -> state of the upcall limits
 *   meters       hash: meter id -> bucket state, cost per byte, depth
 *   connections  LRU hash: zone and connection key (packet/connection.ts) -> connection state
 *   closed       array: ring of the keys of closed connections
 *   provisional  array: ring of the keys of the newest connections from outside
 *   brief        array: ring of the keys of the newest UDP and ICMP exchanges of busy workloads
 *   zones        hash: zone -> connection counts, limit, number of connections dropped at the limit
 *   datagrams    LRU hash: zone, IP Identification, addresses -> state of the first fragment
 *
 * The folders sensor, cpu, pool and server-name describe more maps.
 *
 * An entry has three action slots. A longer action list is a chain of entries, each linked to the next by its
 * last slot. To replace the actions of a flow, the agent writes new entries and then switches over with one
 * update of `flows`. A packet therefore sees either the old list or the new list, never a mixture.
 */
import { connectionWords } from '../../packet/connection.ts'
import { provisionalMax } from '../../packet/connection-life.ts'
import { keyWords } from '../../packet/flow-key.ts'

/** Identifies the map layout: "MN" and a version number. */
export const format = 0x4d4e_0002

/** The maximum number of distinct masks. */
export const masksMax = 64
/** The maximum number of flows. */
export const flowsMax = 65_536
/** The number of entries reserved for `execute`. They precede the entries of flows. */
export const executeEntries = 8
/** The size of `entries`. The extra 50% is for long action lists and for entries awaiting reuse. */
export const entriesMax = entriesFor(flowsMax)

/** Returns the size of `entries` for a number of flows. */
export function entriesFor(flows: number): number {
  return executeEntries + Math.max(16_384, Math.ceil(1.5 * flows))
}
/** The maximum number of vports. */
export const portsMax = 4096
/** The maximum number of entries in the chain of one flow. */
export const chainMax = 8

/** A flow belongs to the group of its entry's index, modulo this number. */
export const flowGroups = 128

/** Field offsets in the value of `table`. */
export const table = {
  format: 0,
  /** One more than the highest mask id that may be in use. */
  maskCount: 4,
  /** The index of the interface that receives upcalls. */
  upcallPort: 8,
  /** The ingress vport of the packet that `execute` is sending. */
  executePort: 12,
  /** Counts the removals and replacements of flows. */
  generation: 16,
  /** The number of connection entries outside the rings. */
  capacity: 20,
  /** 1 if a zone may exceed its limit while the table has room. */
  hasSoftLimits: 24,
  /** The last time at which the table was too full for a connection without a limit. See `secondBits`. */
  refusedAt: 28,
  /** The number of `upcalls` that the agent has read. The others wait in the TAP device. */
  upcallsRead: 56,
  misses: 64,
  upcalls: 72,
  lost: 80,
  failures: 88,
  /** The last time at which an agent kept the connection counts, in nanoseconds. */
  countedAt: 96,
  /** The number of new connections for which NAT found no free port. */
  noFreePort: 104,
  /** The part of `capacity` that is in use, as a signed 32-bit number. */
  charged: 112,
  /** Every connection that opens or closes sets this to 1. */
  hasChanged: 116,
  /** One less than the used size of `provisional`. */
  ringMask: 124,
  /** The secret of server-name/spelling.ts. */
  digestPoint: 320,
  /** The generation of the last removal in each of the `flowGroups`. It voids the results that CPUs have cached. */
  voidedAt: 512,
  /** The lower case of each ASCII character of a host name, and otherwise 0. */
  nameCharacters: 1024,
  masks: 1152,
  maskSize: 88,
  /** The offset of the words within a mask. The first field of a mask is 1 while it is in use. */
  maskWords: 8,
  size: 1152 + masksMax * 88,
} as const

/** The size of a key of `flows`: the masked words, followed by the mask id. */
export const flowKeySize = 4 * keyWords + 4

/** Field offsets in a value of `entries`. */
export const entry = {
  packets: 0,
  bytes: 8,
  /** The time of the last packet, in nanoseconds of the monotonic clock. */
  usedAt: 16,
  /** The index of the first node of the flow's guard. */
  guard: 24,
  /** The flow to try if the guard fails, as a value of `flows`, or 0. */
  alternative: 28,
  slots: 32,
  slotSize: 32,
  slotCount: 3,
  size: 128,
} as const

/** The flag of a flow with a guard. */
export const guardedFlow = 0x2000_0000

/**
 * Field offsets in an entry that is a node of a guard. A node compares one field of the packet with up to five
 * ascending bounds, each of two 64-bit halves, and takes the child before the first bound that is greater. The
 * statistics of an entry stay unused, because a CPU may still add to them.
 */
export const guardNode = {
  bounds: 24,
  boundSize: 16,
  children: 104,
  childCount: 6,
  /** A child has 24 bits. The top bytes of the first two hold `guardFields` and `guardKinds`. */
  field: 107,
  kind: 111,
} as const

/** The children of a node that are not nodes. */
export const guardResult = { fails: 0, passes: 1 } as const

/** The fields that a node compares. An IPv4 address is in the top 32 bits, and the others in the high half. */
export const guardFields = { ttl: 0, sourcePorts: 1, ports: 2, src: 3, dst: 4 } as const

/** The flags that describe the whole guard. Only the agent reads them. */
export const guardKinds = { isSource: 1, isIpv6: 2 } as const

/** The kinds of action slots. A slot has its kind in byte 0, a count in byte 1 and a payload from byte 4. */
export const slot = {
  end: 0,
  /** Sends a copy to each of `count` interfaces. */
  outputs: 1,
  /** Redirects the packet itself to one interface. This ends the list. */
  last: 2,
  /**
   * Like `last`, but redirects straight into the network namespace of the interface's peer if the packet is
   * addressed to the peer. The payload is the interface, then the peer's MAC address.
   */
  lastPeer: 3,
  setEth: 4,
  /** If byte 1 is 0xff, the payload is added to the TTL instead. The same applies to `hop`. */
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
  /** Continues at the entry whose index is in the payload. */
  next: 16,
  meter: 17,
  /** The payload is a length. A longer packet goes to the agent if byte 1 is 1, and is dropped otherwise. */
  checkLength: 18,
  setIpv6Src: 19,
  setIpv6Dst: 20,
  /** The source address of an IPv6 tunnel header. The next slot must be `setTunnel6`. */
  tunnelSrc6: 21,
  setTunnel6: 22,
  /** The payload is the zone, the mark, the owner (or 0) and the set of server names (or 0). */
  track: 23,
  /** The payload is the zone and the mark. A non-reply goes to the agent if byte 1 is 1, and is dropped otherwise. */
  checkReply: 24,
  /** A NAT range (see `natRange`) for the next slot. */
  natRange: 25,
  /** See `ctSlot`. This ends the list. */
  recirculate: 26,
  /** One router hop: `setEth` and `setTtl` combined. The payload is the TTL; see also `hopAddresses`. */
  hop: 27,
  /** Runs `count` lists of `floods`. */
  flood: 31,
  /** The payload is the target and the MAC address, and byte 1 holds the flags of the advertisement. */
  advertise: 32,
} as const

/**
 * Field offsets in a `recirculate` slot. `limitZone` is the zone whose connection limit applies. `hash` is
 * only used by `execute`. If `recirculation` is 0, the packet is dropped after `ct`.
 */
export const ctSlot = {
  flags: 1,
  recirculation: 2,
  zone: 4,
  limitZone: 8,
  origin: 12,
  pool: 16,
  /** The mark of an action without a pool. Only `midonet dpctl` shows it, because no flow can match a mark. */
  markMask: 16,
  mark: 28,
  hash: 20,
  options: 24,
  isSticky: 25,
  /** One less than the number of the pool's slots. */
  lastSlot: 26,
} as const
/**
 * The work that a `recirculate` slot does first. `src` or `dst` means that a `natRange` slot precedes it, and
 * `ipv6` gives the family of that range.
 */
export const ctFlags = {
  ct: 1,
  commit: 2,
  nat: 4,
  src: 8,
  dst: 16,
  ipv6: 32,
  hash: 64,
  pool: 128,
} as const
/** The bits of `ctSlot.options`. */
export const ctOptions = { hasOwner: 1, needsSyn: 2 } as const
/**
 * Field offsets in the payload of a `natRange` slot. The address is stored as in a flow key. `portCount` is 0
 * for a range without ports.
 */
export const natRange = {
  address: 0,
  moreAddresses: 16,
  firstPort: 20,
  portCount: 22,
  size: 24,
} as const

/** The offset of the payload in a slot. */
export const slotPayload = 4
/** The offset of the two MAC addresses in a `hop` slot. */
export const hopAddresses = slotPayload + 4
/** The maximum number of interfaces in one `outputs` slot, and of lists in one `flood` slot. */
export const outputsMax = 7

/**
 * Field offsets in a value of `floods`. The items of a list are blocks, and those of a block are interfaces. A
 * block with `tunnelFlags` first sets `tunnelKey`, a struct bpf_tunnel_key.
 */
export const floodNode = {
  count: 0,
  tunnelFlags: 4,
  tunnelKey: 8,
  items: 52,
  itemsMax: 51,
  size: 256,
} as const
/** The capacity of `floods`. */
export const floodNodesMax = 32_768

/**
 * Field offsets in the header that precedes the frame in an upcall. The first 12 bytes are never split by a
 * VLAN tag; see upcall.ts.
 */
export const upcallHeader = {
  magic: 0,
  inPort: 4,
  /** 0 for a flow miss, 1 for a `userspace` action. */
  reason: 8,
  /** 1 if the kernel inserts an 802.1Q or 802.1ad tag at byte 12. */
  tagged: 9,
  /** The key's tunnel fields, for a packet that arrived through a tunnel. */
  tunnelId: 16,
  tunnelSrc: 20,
  /** The state of a recirculated packet. See recirculate.ts. */
  recircState: 24,
  size: 32,
} as const

/** The first word of an upcall header: "MNUP". */
export const upcallMagic = 0x4d4e_5550
/** The skb mark of the packets that `execute` sends: "MNEX". */
export const executeMark = 0x4d4e_4558

/** The sustained upcall rate that each port is allowed. */
export const upcallsPerSecond = 20_000
/** The upcall burst that each port is allowed. */
export const upcallBurst = 2000
/** The backlog of the TAP device from which a port may have only `upcallsReserved` packets in it. */
export const upcallsShared = 8192
/** The number of packets for which each port always has room in the TAP device. */
export const upcallsReserved = 4
/**
 * Field offsets in a value of `ports`. `nextDue` is the state of the rate limit. `position` is the value of
 * `table.upcalls` before the port's last upcall, and `waiting` counts its upcalls since it had none in the device.
 */
export const portState = { nextDue: 0, position: 8, waiting: 16, lost: 20, size: 24 } as const

/** Field offsets in a value of `meters`. `emptyAt` and `depth` are in nanoseconds. */
export const meter = { emptyAt: 0, byteCost: 8, depth: 16, size: 24 } as const
/** The number of fractional bits in `byteCost`, which is in nanoseconds per byte. */
export const meterShift = 16

/**
 * Field offsets in a key of `connections`: the zone, followed by `connectionWords` words. `firstIsRequester`
 * and `isDirected` are bits of `kind`. `ct` uses directed keys, in which the source comes first.
 */
export const connectionKey = {
  kind: 4,
  ports: 8,
  addresses: 12,
  size: 4 + 4 * connectionWords,
  firstIsRequester: 1 << 16,
  isDirected: 1 << 17,
} as const
/**
 * Field offsets in a value of `connections`. `flags` holds `connectionFlags`. `owner` is the zone whose limit
 * applies, or 0 for the connection's zone. Under a directed key, `other` holds the ports and addresses of the
 * key of the opposite direction, and `mark` the bits in which its zone differs.
 */
export const connection = {
  expiresAt: 0,
  mark: 8,
  flags: 12,
  /**
   * 16 bits: the index in a ring plus its `mark`, or 0. A 32-bit write to `flags` clears it.
   */
  ringIndex: 14,
  owner: 16,
  other: 20,
  /**
   * Under a directed key, the TCP sequence state of that direction. Under an undirected key, the state of the
   * original direction; that of the reply direction is then at `other`, before `checked` of server-name/layout.ts.
   */
  numbers: 56,
  size: 64,
} as const
/**
 * Field offsets of the sequence state of a direction. Protocols other than TCP store the time of their first
 * packet here instead, in nanoseconds shifted right by `createdShift`.
 */
export const numbers = { next: 0, acknowledged: 4, createdAt: 0 } as const
/** The number of low bits that `numbers.createdAt` drops. One unit is about a millisecond. */
export const createdShift = 20
/** Shifting nanoseconds right by this many bits gives approximately seconds. */
export const secondBits = 30
/**
 * The rings. `blocks` is the offset in `table` of the number of blocks that the CPUs have reserved. A ring has the size
 * of `provisional`, shifted right by `shift`.
 */
export const rings = {
  provisional: { blocks: 128, mark: 1, shift: 0 },
  closed: { blocks: 192, mark: 0x8001, shift: 1 },
  brief: { blocks: 256, mark: 0xc001, shift: 2 },
} as const
/** The most closed connections that stay in the table. */
export const closedMax = provisionalMax >> rings.closed.shift
/** The time without an agent after which the connection counts are too old to enforce limits with. */
export const countStaleMs = 5_000
/** The largest default capacity of the connection table. */
export const connectionsMax = 262_144
/** Field offsets in a value of `zones`. The first four are those of `ConnectionCount`. */
export const zone = {
  opened: 0,
  accepted: 4,
  elsewhere: 8,
  translated: 12,
  /** The provisional connections that are in no ring. */
  exchanges: 16,
  limit: 20,
  dropped: 24,
  /** The time of the last refusal. See `secondBits`. */
  refusedAt: 32,
  size: 40,
} as const
/** The size of a key of `datagrams`. */
export const datagramKeySize = 40
/**
 * Field offsets in a value of `datagrams`: the time of the first fragment and its `ct` result. Later fragments have no
 * ports, so the first word of `other` holds the origin instead.
 */
export const datagram = { passedAt: 0, state: 8, other: 12, size: 48 } as const
/** The capacity of `datagrams`. */
export const datagramsMax = 4_096
/** Extra capacity in each LRU map, because it reserves free entries for each CPU. */
export const spareConnections = { perCpu: 256, most: 16_384 } as const

/** The names by which the programs refer to their maps. */
export type MapName =
  | 'table'
  | 'flows'
  | 'entries'
  | 'floods'
  | 'ports'
  | 'meters'
  | 'connections'
  | 'closed'
  | 'provisional'
  | 'brief'
  | 'datagrams'
  | 'zones'
  | 'points'
  | 'blank'
  | 'seen'
  | 'changed'
  | 'cpus'
  | 'pools'
  | 'affinities'
  | 'names'
  | 'hellos'
  | 'locks'
  | 'sent'
  | 'nameUse'
  | 'scratch'
