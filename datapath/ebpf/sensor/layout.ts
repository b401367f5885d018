/**
 * The layout of the sensor's maps. The sensor counts the packets of each client, server and port, which a flow
 * does not distinguish. It never affects forwarding.
 *
 *   points   hash: vport, tunnel key or address -> the place of its packets
 *   seen     LRU hash: place, direction, addresses, protocol and server port -> counters, times and a flow key
 *   changed  queue: keys of `seen` that are new, or that had packets since they were last queued
 *   blank    one value of `seen` that stays zero, because the stack has no room for a new one
 *
 * Two kinds of entries also hold a token bucket. The overflow entry has a container's quota of new entries in one
 * direction. The merged entry of a port has the number of public peers that still get their own entries.
 */
import { keyWords } from '../../../packet/flow-key.ts'
import type { MapShape } from '../bpf.ts'

/** Field offsets in a key of `points`. `number` is an interface index, a tunnel key or the scope of an address. */
export const pointKey = { kind: 0, number: 4, address: 8, size: 24 } as const

/** The values of `pointKey.kind`. */
export const pointKinds = { vport: 1, tunnelKey: 2, address: 3 } as const

/** Field offsets in a value of `points`. */
export const point = { place: 0, flags: 4, size: 8 } as const

/** The flags of a point. `SensorPoint` describes them. */
export const pointFlags = {
  entersOutbound: 1,
  isRemote: 2,
  isTunnel: 4,
  mergesServers: 8,
  countsMulticast: 16,
} as const

/**
 * Field offsets in a key of `seen`. `service` is the protocol, `serviceFlags`, and the server's port in the high 16
 * bits. A merged entry has no `peer`. An overflow entry has the place that owns the quota instead of `inside`.
 */
export const seenKey = { place: 0, service: 4, inside: 8, peer: 24, size: 40 } as const

/** The flags in `seenKey.service`. */
export const serviceFlags = {
  ipv6: 0x100,
  isOutbound: 0x200,
  isOverflow: 0x400,
  isMerged: 0x800,
} as const

/** The number of bits of a hash that select a byte of `seen.peers`. */
export const sketchBits = 5

/** Field offsets in a value of `seen`. The times are nanoseconds of the monotonic clock. */
export const seen = {
  packets: 0,
  firstAt: 8,
  lastAt: 16,
  /** The time from which a packet queues the key again. */
  dueAt: 24,
  /** The 32-bit number of SYNs, and the client of the last one. A SYN from that client is a retransmission. */
  connections: 32,
  lastClient: 36,
  /**
   * The time until which the reverse packets are replies. For TCP, it is 0 until a packet that is not a SYN, which a
   * client sends only after the server has accepted a connection.
   */
  activeUntil: 40,
  /** The time at which the token bucket is full again. */
  refilledAt: 48,
  /** The registers of a HyperLogLog sketch in a merged entry, and a Bloom filter in an overflow entry. */
  peers: 56,
  sample: 56 + 2 ** sketchBits,
  size: 56 + 2 ** sketchBits + 4 * keyWords,
} as const

/** The number of entries that a container may create at once in each direction, and the time that refills them. */
export const quota = { entries: 512, refillMs: 10_000 } as const

/**
 * The number of public peers of one port that get their own entries, and the time after which there is room for one
 * more. An ordinary application has dozens of servers on port 443, and its user wants to see each.
 */
export const unmerged = { clients: 16, servers: 64, refillMs: 10_000 } as const

/** The idle time after which a reverse packet opens a new connection, and the same after an overflow. */
export const replyTime = { ms: 180_000, overflowMs: 30_000 } as const

/** The minimum interval at which a key is queued again. */
export const requeueMs = 5_000

/** The time for which a CPU counts the packets of a key by itself. The entry must stay recently used. */
export const sightingMs = 64

/** The time after a write to an entry during which its further peers write only to the memory of their CPU. */
export const sharedWriteMs = 8

/** The shapes of the maps. */
export const sensorShapes = {
  points: {
    name: 'points',
    type: 'hash',
    keySize: pointKey.size,
    valueSize: point.size,
    count: 32_768,
  },
  seen: {
    name: 'seen',
    type: 'recent',
    keySize: seenKey.size,
    valueSize: seen.size,
    count: 16_384,
  },
  changed: { name: 'changed', type: 'queue', keySize: 0, valueSize: seenKey.size, count: 4_096 },
  blank: { name: 'blank', type: 'array', keySize: 4, valueSize: seen.size, count: 1 },
} as const satisfies Record<string, MapShape>
