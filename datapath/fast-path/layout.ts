/**
 * The layout of the maps and the stack of the experimental fast path. Addresses and ports are in network
 * order.
 *
 * An agent adopts existing maps that have the same name and size. A change to the meaning of a map therefore
 * requires a new name.
 */
import type { MapShape } from '../ebpf/bpf.ts'
import { fastLimits } from '../fast-path.ts'

/** Field offsets of a connection's tuple on one side of the NAT. The local endpoint is the translated one. */
export const tuple = {
  local: 0,
  remote: 4,
  localPort: 8,
  remotePort: 10,
  protocol: 12,
  side: 13,
  size: 16,
} as const

/** The values of `tuple.side`. A `lock` key is in `tuples` only while a slot is being allocated. */
export const sides = { inside: 0, outside: 1, lock: 2 } as const
/** A side of the NAT: `inside` faces the containers and `outside` faces the physical network. */
export type Side = 'inside' | 'outside'

/** Field offsets in a value of `slots`. Times are in ticks. */
export const connection = {
  inside: 0,
  outside: 16,
  expiresAt: 32,
  /** UDP only: the time of the first packet. */
  createdAt: 36,
  /** TCP only: the last acknowledgment number from inside. A valid RST from outside carries this number. */
  acknowledged: 36,
  /** The TCP flags that each side has sent. Each side has a separate byte, so CPUs do not race. */
  flagsSent: { inside: 40, outside: 41 },
  isClosed: 42,
  kind: 43,
  size: 48,
} as const
/** The connection kinds. `connection.kind` is an index into this list. */
export const kinds = ['out', 'published', 'host'] as const

/** A tick is 2^30 ns of the monotonic clock, slightly more than a second. */
export const tickBits = 30

/** Idle timeouts in ticks. They match netfilter's defaults, so that both paths behave alike. */
export const lifetimes = {
  opening: 120,
  established: 432_000,
  closed: 60,
  /** Applies after an outside RST with an unexpected number, which may be forged. Exceeds TCP's keepalive time. */
  reset: 7_440,
  udpNew: 30,
  stream: 180,
  /** A UDP connection that lasts longer than this is a stream. */
  streamAfter: 2,
} as const

/**
 * The SNAT port range. It lies below Linux's ephemeral range and is at least as large. Two ports of a
 * container therefore never map to the same port while a server still remembers the first.
 */
export const ports = { first: 4_096, count: 28_672 } as const
/** Servers trust source ports below this number. The host's NAT keeps such ports low, so it handles them. */
export const firstUnprivilegedPort = 1_024

/** Field offsets in a route, the value of the `ways` map. A route whose `link` is 0 belongs to the host. */
export const route = {
  link: 0,
  mtu: 4,
  isUplink: 8,
  isHairpin: 9,
  source: 12,
  macs: 16,
  size: 28,
} as const

/** Field offsets in a value of `published`. */
export const target = { address: 0, port: 4, size: 8 } as const

/** Field offsets in the only value of `control`. `hand` is the clock hand of table.ts. */
export const control = { openUntil: 0, hand: 4, size: 8 } as const

/** TCP flags (RFC 9293, section 3.1). */
export const tcp = { fin: 0x01, syn: 0x02, rst: 0x04, ack: 0x10 } as const

const byTuple = { keySize: tuple.size, valueSize: 4 } as const

/** The maps, by the names that the programs use. */
export const shapes = {
  control: { name: 'control', type: 'array', keySize: 4, valueSize: control.size, count: 1 },
  slots: {
    name: 'slots',
    type: 'array',
    keySize: 4,
    valueSize: connection.size,
    count: fastLimits.connections,
  },
  /** Maps both tuples of each connection to its slot. There is also room for one lock per CPU. */
  tuples: { name: 'tuples', type: 'hash', ...byTuple, count: 2 * fastLimits.connections + 4_096 },
  /** Tuples that are left to the host, because it translates or uses them. The fast path never takes them. */
  left: { name: 'left', type: 'recent', ...byTuple, count: 65_536 },
  /** Maps a fragmented datagram to the slot of its first fragment. The IP Identification replaces the ports. */
  fragments: { name: 'fragments', type: 'recent', ...byTuple, count: 4_096 },
  /** The routes. The capacity is twice the limit, because new entries are written before old ones are removed. */
  ways: {
    name: 'ways',
    type: 'prefix',
    keySize: 8,
    valueSize: route.size,
    count: 2 * fastLimits.routes,
  },
  /**
   * A key without a remote endpoint is a published TCP port (outside) or the target of a published UDP port
   * (inside). A key with only a remote port is a tunnel port.
   */
  published: {
    name: 'published',
    type: 'hash',
    keySize: tuple.size,
    valueSize: target.size,
    count: 2 * fastLimits.portMappings,
  },
} as const satisfies Record<string, MapShape>
/** The name of a fast path map. */
export type MapName = keyof typeof shapes

/** Offsets of the stack variables from the frame pointer. */
export const stack = {
  /** The IPv4 header and the 8 bytes after it. `quote` is the same for the packet that an ICMP error quotes. */
  header: -32,
  quote: -64,
  /** The packet's tuple. */
  tuple: -80,
  /** The two tuples of a connection that is being created. */
  inside: -96,
  outside: -112,
  fragment: -128,
  /** The key for all other lookups. */
  key: -144,
  /** The TCP acknowledgment number, in network order. */
  acknowledgment: -152,
  /** The TCP data offset and flags. Both are zero for UDP. */
  tcp: -148,
  tcpFlags: -147,
  slot: -156,
  now: -164,
} as const
