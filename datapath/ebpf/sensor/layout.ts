/**
 * The layout of the sensor's maps. The sensor counts the packets of each client, server and port, which a flow
 * does not distinguish. It never affects forwarding.
 *
 *   seen     LRU hash: ingress, addresses, protocol and port -> counter, times, and the first packet's flow key
 *   changed  queue: keys of `seen` that are new, or that had packets since they were last queued
 *
 * All vports share the maps, so each has a quota of new entries. Its overflow entry in `seen` has the state of the
 * quota, and counts the packets beyond it.
 */
import { keyWords } from '../../../packet/flow-key.ts'
import type { MapShape } from '../bpf.ts'

/** Field offsets in a key of `seen`. `service` is the protocol, `serviceFlags`, and a port in the high 16 bits. */
export const seenKey = { inPort: 0, tunnelId: 4, service: 8, addresses: 12, size: 44 } as const

/** The flags in `seenKey.service`. */
export const serviceFlags = { ipv6: 0x100, isSourcePort: 0x200, isOverflow: 0x400 } as const

/** Field offsets in a value of `seen`. The times are nanoseconds of the monotonic clock. */
export const seen = {
  packets: 0,
  firstAt: 8,
  lastAt: 16,
  queuedAt: 24,
  /** The 32-bit number of SYNs, and the ports of the last one. A SYN with those ports is a retransmission. */
  connections: 32,
  lastPorts: 36,
  /** In an overflow entry, the time at which the quota is full again. */
  refilledAt: 32,
  sample: 40,
  size: 40 + 4 * keyWords,
} as const

/** The number of entries that a vport may create at once, and the time in which that quota is refilled. */
export const quota = { entries: 512, refillMs: 10_000 } as const

/** The minimum interval at which a key is queued again. It is shifted right by 10 bits to fit an instruction. */
export const requeueTime = { ms: 5_000, shift: 10 } as const

/** The offsets of the words of a key that select its slot among a CPU's sightings (cpu/layout.ts). */
export const hashedWords = [
  seenKey.inPort,
  seenKey.service,
  ...[0, 12, 16, 28].map((at) => seenKey.addresses + at),
] as const

/** The time for which a CPU counts the packets of a key by itself. The entry must stay recently used. */
export const sightingMs = 64

/** The shapes of the maps. */
export const sensorShapes = {
  seen: {
    name: 'seen',
    type: 'recent',
    keySize: seenKey.size,
    valueSize: seen.size,
    count: 16_384,
  },
  changed: { name: 'changed', type: 'queue', keySize: 0, valueSize: seenKey.size, count: 4_096 },
} as const satisfies Record<string, MapShape>
