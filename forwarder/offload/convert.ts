/** Conversion between flow state entries and datapath connections. */
import type { TrackedConnection } from '../../datapath/datapath.ts'
import { composeFrame } from '../../packet/compose.ts'
import {
  type ConnectionTuple,
  connectionProtocol,
  isIpv6Connection,
  keyOf,
  reverseTuple,
  tupleOfKey,
} from '../../packet/connection.ts'
import { connectionFlags, lifetimeOf } from '../../packet/connection-life.ts'
import { etherTypeIpv4, etherTypeIpv6, protoTcp } from '../../packet/extract.ts'
import { createKey, word, writeField } from '../../packet/flow-key.ts'
import { ipDstWord, ipSrcWord, portsWord } from '../../packet/key-fields.ts'
import {
  connectionFlagsOf,
  type KeyKind,
  type Side,
  StateEntry,
  type StateKey,
  zoneOf,
} from '../../simulator/state/entry.ts'
import type { Zone } from '../../simulator/state/zones.ts'

/** Returns the tuple of one direction of an entry, or undefined if an address is no longer in the book. */
export function endsOfKey({
  src,
  dst,
  ports,
  entry: { book },
}: StateKey): ConnectionTuple | undefined {
  const [from, to] = [src, dst].map((address) =>
    book === undefined ? [address, 0, 0, 0] : book.wordsOf(address),
  )
  return (
    from && to && { src: Uint32Array.from(from), dst: Uint32Array.from(to), ports: ports >>> 0 }
  )
}

/** Converts an entry whose original tuple is `ends`. The caller adds the zone, the mark and the translation. */
export function connectionOf(
  entry: StateEntry,
  ends: ConnectionTuple,
  nowMs: number,
): Pick<TrackedConnection, 'key' | 'flags' | 'leftMs'> {
  const { key, isLow } = keyOf(entry.protocol, entry.book !== undefined, ends, undefined)
  const flags = (isLow ? connectionFlags.lowBegan : 0) | connectionFlagsOf(entry)
  const idleMs = Math.max(0, nowMs - entry.lastSeenMs)
  return { key, flags, leftMs: Math.max(0, lifetimeOf(entry.protocol, flags) - idleMs) }
}

/** Builds a packet with a tuple. */
export function frameOf(protocol: number, isIpv6: boolean, tuple: ConnectionTuple): Uint8Array {
  const key = createKey()
  writeField(key, 'ethType', isIpv6 ? etherTypeIpv6 : etherTypeIpv4)
  writeField(key, 'ipProto', protocol)
  key.set(tuple.src, ipSrcWord)
  key.set(tuple.dst, ipDstWord)
  key[portsWord] = tuple.ports
  return composeFrame(key)
}

/** Returns the original tuple of a connection. */
export function originOf({ key, flags }: TrackedConnection): ConnectionTuple {
  return tupleOfKey(key, (flags & connectionFlags.lowBegan) !== 0)
}

/** Converts a connection to an entry with the given key kinds. `translated` is its original tuple after NAT. */
export function entryOf(
  connection: TrackedConnection,
  zone: Zone,
  [there, back]: readonly [KeyKind, KeyKind],
  nowMs: number,
  translated = connection.translated ?? originOf(connection),
): StateEntry {
  const { key, flags, leftMs } = connection
  const protocol = connectionProtocol(key)
  const book = isIpv6Connection(key) ? zone.state.book : undefined
  const numberOf = (words: Uint32Array) =>
    book?.numberOf(word(words, 0), word(words, 1), word(words, 2), word(words, 3)) ?? word(words, 0)
  const sideOf = (kind: KeyKind, { src, dst, ports }: ConnectionTuple): Side => ({
    kind,
    ports,
    src: numberOf(src),
    dst: numberOf(dst),
  })
  const entry = new StateEntry(
    zoneOf(zone.number, book !== undefined),
    protocol,
    sideOf(there, originOf(connection)),
    sideOf(back, reverseTuple(translated)),
    book,
  )
  entry.replied = (flags & connectionFlags.replied) !== 0
  entry.isHalfOpen = protocol === protoTcp && (flags & connectionFlags.assured) === 0
  entry.finForward = (flags & connectionFlags.finOrigin) !== 0
  entry.finBackward = (flags & connectionFlags.finReply) !== 0
  if ((flags & connectionFlags.reset) !== 0) entry.resetMs = nowMs
  entry.lastSeenMs = nowMs - Math.max(0, lifetimeOf(protocol, flags) - leftMs)
  return entry
}
