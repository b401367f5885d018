/**
 * The memory of the check of TLS server names. A connection has its progress in its value of `connections`, so it
 * shares that entry's life and limits.
 *
 *   names     trie: set and reversed name -> id of the name; set and that id -> the same id
 *   hellos    hash: key of a connection, and part -> the bytes that the server has not acknowledged yet
 *   locks     hash: key of a connection -> the holder of its lock
 *   sent      hash: addresses, port, zone and reversed name -> number of connections
 *   nameUse   hash: zone -> its use of `hellos` and `sent`
 *   scratch   array of each CPU: temporary space
 */
import type { MapShape } from '../bpf.ts'
import { connection, connectionKey, portsMax } from '../layout.ts'

/** The offset of the set of names in a `track` slot. It is 0 for a connection that is not checked. */
export const setAt = 16
/** The id of the empty set. */
export const emptySet = 1

/**
 * Field offsets in a value of `connections`, after the sequence state of the reply direction. While it is opening,
 * only the server's packets write the four words from `serverStart` on.
 */
export const checked = {
  phase: connection.other + 8,
  /** These two are one 64-bit word. The server has answered if `answered` equals `start`. */
  serverStart: connection.other + 12,
  answered: connection.other + 16,
  /** Once verified, the digest of the name that the client has sent. See spelling.ts. */
  digest: connection.other + 16,
  /** The numbers of bytes that the server has sent and acknowledged. */
  served: connection.other + 20,
  acknowledged: connection.other + 24,
  /** The sequence number of the client's first byte. Once verified, the last set that had the name instead. */
  start: connection.other + 28,
  set: connection.other + 28,
  /** The id of the name in the set that has allowed the connection. */
  name: connection.other + 32,
} as const

/**
 * The values of `checked.phase`. A verified connection has its `serverStart` with the bit `verified`, so a late write
 * to an entry that another connection has taken verifies nothing.
 */
export const phases = { unchecked: 0, opening: 1, verified: 0x8000_0000 } as const

/** Field offsets in a value of `hellos`. `name` is 0 until the hello is complete. An entry fits into a page. */
export const hello = {
  length: 0,
  name: 4,
  segments: 8,
  digest: 12,
  heldAt: 16,
  bytes: 32,
  capacity: 3_904,
  size: 32 + 3_904,
} as const
/** The key of `hellos` and `locks`. Only the agent writes further parts, for a hello beyond the capacity. */
export const helloKey = { part: connectionKey.size, size: connectionKey.size + 4 } as const

/** The values of `locks`. */
export const holders = { kernel: 0, agent: 1 } as const

/** Field offsets in a key of `names`. An exact name ends with a zero byte, and a wildcard with its dot. */
export const nameKey = { bits: 0, set: 4, text: 8, textSize: 252, size: 260 } as const
/** The first byte of a text that is followed by the id of a name. */
export const idMark = 0xff

/** Field offsets in a key of `sent`. It ends like a key of `names`. */
export const sentKey = {
  addresses: 0,
  port: 32,
  etherType: 34,
  zone: 36,
  text: 36 + nameKey.text,
  size: 36 + nameKey.size,
} as const
/** Field offsets in a value of `sent`. */
export const sentValue = { connections: 0, firstAt: 8, lastAt: 16, size: 24 } as const

/** Field offsets in a value of `nameUse`. */
export const nameUse = { hellos: 0, records: 4, hasLost: 8, size: 12 } as const

/** The entries of `hellos` and of `sent` that one zone may have. The agent empties `sent` once a second. */
export const zoneLimits = { hellos: 1_024, records: 1_024 } as const

/** Keeps an offset within the bytes of a hello, which the verifier cannot derive from the checks of lengths. */
export const offsetMask = 0xfff

/** Field offsets in the value of `scratch`. It begins with a copy of `stack.headers` and the zone of a `track` slot. */
export const scratch = {
  slot: 32,
  zone: 36,
  set: 40,
  isLocked: 44,
  /** The offset and the size of the TCP payload, and its position in the stream. */
  payloadAt: 48,
  payloadSize: 52,
  position: 56,
  /** The offset of the next TCP option or TLS extension. */
  cursor: 60,
  /** The size of the hello's record, the number of its `server_name` extensions, and the offset of the last. */
  total: 64,
  nameCount: 68,
  nameAt: 72,
  options: 80,
  sentKey: 192,
  nameKey: 192 + sentKey.zone,
  sentValue: 192 + sentKey.size,
  hello: 512,
  size: 512 + hello.bytes + 2 * (offsetMask + 1),
} as const

/** The shapes of the maps. Their entries are allocated on demand. */
export const serverNameShapes = {
  names: { name: 'names', type: 'prefix', keySize: nameKey.size, valueSize: 4, count: 131_072 },
  hellos: {
    name: 'hellos',
    type: 'hash',
    keySize: helloKey.size,
    valueSize: hello.size,
    count: 32 * zoneLimits.hellos,
  },
  locks: { name: 'locks', type: 'hash', keySize: helloKey.size, valueSize: 4, count: portsMax },
  sent: {
    name: 'sent',
    type: 'hash',
    keySize: sentKey.size,
    valueSize: sentValue.size,
    count: 32 * zoneLimits.records,
  },
  nameUse: { name: 'nameUse', type: 'hash', keySize: 4, valueSize: nameUse.size, count: portsMax },
  scratch: { name: 'scratch', type: 'perCpu', keySize: 4, valueSize: scratch.size, count: 1 },
} as const satisfies Record<string, MapShape>
