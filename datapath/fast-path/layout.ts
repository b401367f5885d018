/**
 * The maps of the fast path, and the stack of its programs. Addresses and ports are in the order of the wire.
 * An agent takes over maps of the same names and sizes: what changes a meaning must change a name.
 */
import type { MapShape } from '../ebpf/bpf.ts'
import { fastLimits } from '../fast-path.ts'

/** A connection as packets show it on one side of the translation; `near` is what is translated. */
export const tuple = {
  near: 0,
  far: 4,
  nearPort: 8,
  farPort: 10,
  protocol: 12,
  side: 13,
  size: 16,
} as const

/** Values of `tuple.side`. A `lock` is no tuple: it is in `tuples` while a slot is being taken. */
export const sides = { inside: 0, outside: 1, lock: 2 } as const
/** The containers' side of the translation, or the network's. */
export type Side = 'inside' | 'outside'

/** A slot of `slots`. Times are ticks. */
export const connection = {
  inside: 0,
  outside: 16,
  expiresAt: 32,
  /** Of UDP. */
  bornAt: 36,
  /** Of TCP: the last acknowledgment number from inside, which a valid reset from outside carries. */
  acknowledged: 36,
  /** All TCP flags that each side has sent: a byte each, so that two processors never write one. */
  said: { inside: 40, outside: 41 },
  isOver: 42,
  kind: 43,
  size: 48,
} as const
/** `connection.kind` is an index of these. */
export const kinds = ['out', 'published', 'host'] as const

/** A tick is 2^30 ns of the monotonic clock, a little over a second. */
export const tickBits = 30

/** In ticks, as netfilter's defaults: nobody shall notice which way a connection took. */
export const lifetimes = {
  opening: 120,
  established: 432_000,
  over: 60,
  /** After a reset from outside with an unexpected number, which may be forged. Longer than TCP's keepalive. */
  reset: 7_440,
  question: 30,
  stream: 180,
  /** UDP that goes on for longer than this is a stream. */
  streamAfter: 2,
} as const

/**
 * Source ports outside: below those that Linux gives to clients, and at least as many, so that two ports
 * of a container never become one while a server still remembers the first.
 */
export const ports = { first: 4_096, count: 28_672 } as const
/** Servers trust source ports below this one. The host's NAT keeps them low, so they are left to it. */
export const firstUnprivilegedPort = 1_024

/** A value of `ways`. Without a link it is the host's. */
export const way = {
  link: 0,
  mtu: 4,
  isUplink: 8,
  isAstray: 9,
  source: 12,
  macs: 16,
  size: 28,
} as const

/** A value of `published`. */
export const target = { address: 0, port: 4, size: 8 } as const

/** The one value of `control`. */
export const control = { openUntil: 0, hand: 4, size: 8 } as const

/** RFC 9293, section 3.1. */
export const tcp = { fin: 0x01, syn: 0x02, rst: 0x04, ack: 0x10 } as const

const byTuple = { keySize: tuple.size, valueSize: 4 } as const

/** Each map, by the name under which programs ask for it. */
export const shapes = {
  control: { name: 'control', type: 'array', keySize: 4, valueSize: control.size, count: 1 },
  slots: {
    ...{ name: 'slots', type: 'array', keySize: 4, valueSize: connection.size },
    count: fastLimits.connections,
  },
  /** Both tuples of each connection, to its slot; and a lock for each processor. */
  tuples: { name: 'tuples', type: 'hash', ...byTuple, count: 2 * fastLimits.connections + 4_096 },
  /** Tuples that the host translates, or uses itself: never taken. */
  left: { name: 'left', type: 'recent', ...byTuple, count: 65_536 },
  /** Fragmented datagrams, to the slot of their first fragment. The Identification is the near port. */
  fragments: { name: 'fragments', type: 'recent', ...byTuple, count: 4_096 },
  /** Twice the limits: the new is written before the old goes. */
  ways: {
    name: 'ways',
    type: 'prefix',
    keySize: 8,
    valueSize: way.size,
    count: 2 * fastLimits.ways,
  },
  /**
   * By a tuple without its far end: outside, a published TCP port; inside, one that answers UDP. By its far
   * port alone: a tunnel.
   */
  published: {
    ...{ name: 'published', type: 'hash', keySize: tuple.size, valueSize: target.size },
    count: 2 * fastLimits.publications,
  },
} as const satisfies Record<string, MapShape>
/** A key of `shapes`. */
export type MapName = keyof typeof shapes

/** Bytes below r10. */
export const stack = {
  /** The header of IPv4 and 8 bytes behind it; the same of the packet that an ICMP error quotes. */
  header: -32,
  quote: -64,
  /** The packet's. */
  tuple: -80,
  /** Of a connection that is being made. */
  inside: -96,
  outside: -112,
  fragment: -128,
  /** The key of whatever else is looked up. */
  key: -144,
  /** Of TCP, in the order of the wire. */
  acknowledgment: -152,
  /** TCP's data offset, and its flags; zero for UDP. */
  tcp: -148,
  tcpFlags: -147,
  slot: -156,
  now: -164,
} as const
