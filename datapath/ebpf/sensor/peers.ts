/** The emitters that classify, count and remember the peers that get no entry of their own. */
import { parseIp, parseIpv6 } from '../../../packet/address.ts'
import { globalRange6, privateRanges, specialRanges } from '../../../packet/address-ranges.ts'
import { wordsOf6 } from '../../../packet/address6.ts'
import { type Assembler, fp, r0, r1, r2, r3, u8, u32 } from '../assembler.ts'
import { factorAt } from '../cpu/layout.ts'
import { addressWords, findPoint, frame, kind, kinds, service } from './frame.ts'
import { pointKinds, seen, seenKey, serviceFlags, sketchBits } from './layout.ts'

const peerAt = frame.key + seenKey.peer

/** The highest rank in the sketch. It suffices for some hundred million peers. */
const rankMax = 24

/** Sets `frame.isPublic`. A container with a public address does not count. */
export function emitIsPublic(a: Assembler): void {
  const ranges = [...privateRanges, ...specialRanges]
  a.store(u32, fp, frame.isPublic, 0)
  a.when(service, 'set', serviceFlags.ipv6, '.ranges6')
  for (const range of ranges) if (!range.includes(':')) jumpByRange(a, 'eq', range)
  a.jump('.public')
  a.label('.ranges6')
  jumpByRange(a, 'ne', globalRange6)
  for (const range of ranges) if (range.includes(':')) jumpByRange(a, 'eq', range)
  a.label('.public')
  // A later segment creates no entry, so it saves the lookup.
  a.when(kind, 'eq', kinds.segment, '.external')
  a.mov(r1, 0)
  findPoint(a, pointKinds.address, 'peer')
  a.when(r0, 'ne', 0, '.classified')
  a.label('.external')
  a.store(u32, fp, frame.isPublic, 1)
  a.label('.classified')
}

/** Jumps to `.classified` if the peer is inside (`eq`) or outside (`ne`) a range of at most 32 bits. */
function jumpByRange(a: Assembler, comparison: 'eq' | 'ne', range: string): void {
  const [address = '', length] = range.split('/')
  const address6 = parseIpv6(address)
  const first = address6 === undefined ? (parseIp(address) ?? 0) : wordsOf6(address6)[0]
  a.load(u32, r1, fp, peerAt)
  a.op32('xor', r1, first)
  a.op32('and', r1, -1 << (32 - Number(length)))
  a.when(r1, comparison, 0, '.classified')
}

/** Sets `frame.peerHash`. Consecutive addresses must give independent bits. */
export function emitPeerHash(a: Assembler): void {
  a.mov(r1, 0)
  for (let round = 0; round < addressWords + 2; round++) {
    if (round < addressWords) {
      a.load(u32, r2, fp, peerAt + 4 * round)
      a.op32('xor', r1, r2)
    }
    a.op32('mul', r1, factorAt(round))
    a.mov(r2, r1)
    a.op32('shr', r2, 15)
    a.op32('xor', r1, r2)
  }
  a.store(u32, fp, frame.peerHash, r1)
}

/** Points r3 at the peer's byte in the entry r0, and leaves the rest of the hash in r1. */
function selectByte(a: Assembler): void {
  a.load(u32, r1, fp, frame.peerHash)
  a.mov(r2, r1)
  a.op('and', r2, 2 ** sketchBits - 1)
  a.mov(r3, r0)
  a.op('add', r3, r2)
  a.op('shr', r1, sketchBits)
}

/** Adds the peer to the HyperLogLog sketch of the entry r0. Its rank is the position of the lowest bit that is set. */
export function emitCountPeer(a: Assembler): void {
  selectByte(a)
  for (let rank = 1; rank <= rankMax; rank++) {
    a.mov(r2, rank)
    a.when(r1, 'set', 1 << (rank - 1), '.ranked')
  }
  a.label('.ranked')
  a.load(u8, r1, r3, seen.peers)
  a.when(r1, 'ge', r2, '.sketched')
  a.store(u8, r3, seen.peers, r2)
  a.label('.sketched')
}

/** Sets r1 to the peer's byte of the Bloom filter of the entry r0, r2 to its bit, and r3 as `selectByte` does. */
export function emitFilterBit(a: Assembler): void {
  selectByte(a)
  a.op('and', r1, 7)
  a.mov(r2, 1)
  a.op('shl', r2, r1)
  a.load(u8, r1, r3, seen.peers)
}

/** Returns the estimate of a sketch (Flajolet and others, 2007). Its standard error is 18%. */
export function estimatePeers(registers: Uint8Array): number {
  const { length } = registers
  const bias = 0.7213 / (1 + 1.079 / length)
  const estimate = (bias * length ** 2) / registers.reduce((sum, rank) => sum + 2 ** -rank, 0)
  const empty = registers.filter((rank) => rank === 0).length
  const isSmall = estimate <= 2.5 * length && empty > 0
  return Math.round(isSmall ? length * Math.log(length / empty) : estimate)
}
