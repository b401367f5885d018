/** The reference implementation of NAT address and port selection for `ct`, and of the `hash` action. */

import { wordsOfAddress } from '../packet/address6.ts'
import {
  type ConnectionTuple,
  connectionProtocol,
  isEchoKey,
  reverseTuple,
} from '../packet/connection.ts'
import type { CtAction, NatRange, PoolChoice } from '../packet/ct.ts'
import { protoTcp, protoUdp } from '../packet/extract.ts'
import { type FlowKey, word } from '../packet/flow-key.ts'
import { ipSrcWord, portsWord } from '../packet/key-fields.ts'
import type { PoolTable } from './pools.ts'

/**
 * The number of ports tried for one connection. The port of a closed connection is reused only after `fresh`
 * attempts, because the server may still remember that connection.
 */
export const probes = { fresh: 32, all: 96 } as const
/** A prime larger than any port range, so that stepping by it visits every port once. */
export const portStep = 65_537
/** Some servers trust the source ports below this one, so a connection stays on its side of it. */
export const firstUnprivileged = 1024
/** 2^32 divided by the golden ratio. */
export const hashFactor = 0x9e37_79b1

/** Returns a 32-bit hash. */
export function hashWords(words: Iterable<number>): number {
  let hash = 0
  for (const word of words) {
    hash = Math.imul(hash ^ word, hashFactor)
    hash ^= hash >>> 15
  }
  return hash >>> 0
}

/** Hashes the addresses and ports. The key's `hash` field is the top 8 bits of the result. */
export function hashOfKey(key: FlowKey): number {
  return hashWords(key.subarray(ipSrcWord, portsWord + 1))
}

/** Returns the number of the pool member that a new connection gets. */
export function chooseMember(
  affinityOf: (client: Uint32Array) => number | undefined,
  { bits, isSticky }: PoolChoice,
  { members, slots }: PoolTable,
  { src, dst, ports }: ConnectionTuple,
): number | undefined {
  const kept = isSticky ? affinityOf(src) : undefined
  if (kept !== undefined && members.has(kept)) return kept
  return slots[hashWords(isSticky ? src : [ports, ...src, ...dst]) % 2 ** bits]
}

/** Yields the `probes.all` translated tuples to try for a connection, in order. */
export function* candidates(
  key: Uint32Array,
  tuple: ConnectionTuple,
  nat: CtAction['nat'],
): Iterable<ConnectionTuple> {
  const range = nat === 'known' ? undefined : nat
  const moved = range === undefined ? tuple : { ...tuple, [range.side]: addressFor(tuple, range) }
  const protocol = connectionProtocol(key)
  const hasPorts = protocol === protoTcp || protocol === protoUdp
  const own = tuple.ports & 0xffff
  const hasOneServer = nat === 'known' || (nat?.side === 'dst' && nat.firstPort === nat.lastPort)
  if (hasOneServer && hasPorts && own !== 0) {
    const ports = own | ((range?.firstPort || tuple.ports >>> 16) << 16)
    const [firstPort, lastPort] =
      own < firstUnprivileged ? [1, firstUnprivileged - 1] : [firstUnprivileged, 0xffff]
    yield* searchPorts(key, tuple, { ...moved, ports }, { side: 'src', firstPort, lastPort })
  } else if (range !== undefined && range.lastPort !== 0 && (hasPorts || isEchoKey(key)))
    yield* searchPorts(key, tuple, moved, range)
  else for (let tried = 0; tried < probes.all; tried++) yield moved
}

/** Yields `moved` with the ports of a range on one side, beginning with the original port if it is among them. */
function* searchPorts(
  key: Uint32Array,
  tuple: ConnectionTuple,
  moved: ConnectionTuple,
  range: Pick<NatRange, 'side' | 'firstPort' | 'lastPort'>,
): Iterable<ConnectionTuple> {
  const isSource = range.side === 'src'
  const count = range.lastPort - range.firstPort + 1
  const hash = hashWords([tuple.ports, ...tuple.src, ...tuple.dst])
  const own = ((isSource ? tuple : reverseTuple(tuple)).ports & 0xffff) - range.firstPort
  for (let tried = 0; tried < probes.all; tried++) {
    const isOwn = tried === 0 && own >= 0 && own < count
    const port = range.firstPort + (isOwn ? own : (hash + tried * portStep) % count)
    const src = isSource || isEchoKey(key) ? port : tuple.ports & 0xffff
    const dst = isSource && !isEchoKey(key) ? moved.ports >>> 16 : port
    yield { ...moved, ports: (src | (dst << 16)) >>> 0 }
  }
}

/** Keeps the original address if it is in the range. Otherwise a given source always gets the same address. */
function addressFor(
  tuple: ConnectionTuple,
  { side, firstAddress, lastAddress }: NatRange,
): Uint32Array {
  const address = wordsOfAddress(firstAddress)
  const lowest = typeof firstAddress === 'number' ? 0 : 3
  const count = Number(BigInt(lastAddress) - BigInt(firstAddress)) + 1
  const own = (word(tuple[side], lowest) - word(address, lowest)) >>> 0
  address[lowest] = word(address, lowest) + (own < count ? own : hashWords(tuple.src) % count)
  return address
}
