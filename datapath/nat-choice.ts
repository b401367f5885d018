/** Which address and port `ct` gives a new connection, and what `hash` finds: in plain code. */
import { wordsOf6 } from '../packet/address6.ts'
import { type Ends, isEchoKey, turnEnds } from '../packet/connection.ts'
import type { NatRange } from '../packet/ct.ts'
import { protoTcp, protoUdp } from '../packet/extract.ts'
import { type FlowKey, word } from '../packet/flow-key.ts'

/**
 * Ports tried for one connection. Only after `fresh` of them will one do whose connection is over: its
 * server may still remember that.
 */
export const probes = { fresh: 32, all: 96 } as const
/** A prime above any count of ports: steps of it come to each port once. */
export const portStep = 65_537
/** 2³² by the golden ratio. */
export const hashFactor = 0x9e37_79b1

/** 32 bits. */
export function hashWords(words: Iterable<number>): number {
  let hash = 0
  for (const one of words) {
    hash = Math.imul(hash ^ one, hashFactor)
    hash ^= hash >>> 15
  }
  return hash >>> 0
}

/** Of addresses and ports; a key's `hash` is its highest 8 bits. */
export function hashOfKey(key: FlowKey): number {
  return hashWords(key.subarray(10, 19))
}

/** The address as in a flow key. */
export function wordsOfAddress(address: number | bigint): Uint32Array {
  return Uint32Array.from(typeof address === 'number' ? [address, 0, 0, 0] : wordsOf6(address))
}

/** The ends that a connection with this `key` may get, `probes.all` of them in the order to try. */
export function* candidates(key: Uint32Array, ends: Ends, range?: NatRange): Iterable<Ends> {
  const isSource = range?.side === 'src'
  const moved = range === undefined ? ends : { ...ends, [range.side]: addressFor(ends, range) }
  const protocol = word(key, 0) & 0xff
  const hasPort = protocol === protoTcp || protocol === protoUdp || isEchoKey(key)
  if (range === undefined || range.lastPort === 0 || !hasPort) {
    for (let tried = 0; tried < probes.all; tried++) yield moved
    return
  }
  const count = range.lastPort - range.firstPort + 1
  const hash = hashWords([ends.ports, ...ends.src, ...ends.dst])
  const own = ((isSource ? ends : turnEnds(ends)).ports & 0xffff) - range.firstPort
  for (let tried = 0; tried < probes.all; tried++) {
    const isOwn = tried === 0 && own >= 0 && own < count
    const port = range.firstPort + (isOwn ? own : (hash + tried * portStep) % count)
    const src = isSource || isEchoKey(key) ? port : ends.ports & 0xffff
    const dst = isSource && !isEchoKey(key) ? ends.ports >>> 16 : port
    yield { ...moved, ports: (src | (dst << 16)) >>> 0 }
  }
}

/** Its own where the range has that; else always the same for one source. */
function addressFor(ends: Ends, { side, firstAddress, lastAddress }: NatRange): Uint32Array {
  const address = wordsOfAddress(firstAddress)
  const lowest = typeof firstAddress === 'number' ? 0 : 3
  const count = Number(BigInt(lastAddress) - BigInt(firstAddress)) + 1
  const own = (word(ends[side], lowest) - word(address, lowest)) >>> 0
  address[lowest] = word(address, lowest) + (own < count ? own : hashWords(ends.src) % count)
  return address
}
