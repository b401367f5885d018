/**
 * Guards: conditions of a flow that a mask cannot express. "Any external address" is every address except a few
 * ranges, which would take hundreds of masked flows. A packet that fails a flow's guard does not match the flow.
 */
import { formatIp, formatIpv6 } from './address.ts'
import { addressAt, addressOf6, wordsOf6 } from './address6.ts'
import { type FlowKey, word, writeField } from './flow-key.ts'
import { ipDstWord, ipSrcWord, ipTtl, tpDst, tpSrc, writeIpTtl, writeTpDst } from './key-fields.ts'

/** An inclusive range of values. */
export interface Range {
  readonly first: bigint
  readonly last: bigint
}

/** The values that a flow does not match. All ranges are sorted and disjoint. */
export interface Guard {
  /** The address that `addresses` applies to. */
  readonly side: 'src' | 'dst'
  readonly isIpv6: boolean
  readonly addresses: readonly Range[]
  /** Ranges of destination ports. */
  readonly ports: readonly Range[]
  readonly sourcePorts: readonly Range[]
  /** The lowest TTL that the flow matches. */
  readonly minTtl: number
}

/** The number of ranges that a guard can hold. */
export const guardLimits = { addresses: 512, ports: 128 } as const

/** The number of flows that can have the same key and mask, and differ in their guards. */
export const alternativesMax = 16

type GuardedAddress = Pick<Guard, 'side' | 'isIpv6'>

/** Returns the address of a key or a mask that a guard compares. */
export function guardedAddress(key: FlowKey, { side, isIpv6 }: GuardedAddress): bigint {
  const at = side === 'src' ? ipSrcWord : ipDstWord
  return isIpv6 ? addressOf6(addressAt(key, at)) : BigInt(word(key, at))
}

/** Sets the address that a guard compares. */
export function writeGuardedAddress(key: FlowKey, field: GuardedAddress, address: bigint): void {
  const words = field.isIpv6 ? wordsOf6(address) : [Number(address)]
  key.set(words, field.side === 'src' ? ipSrcWord : ipDstWord)
}

/** Returns whether a packet passes a guard. */
export function passesGuard(key: FlowKey, guard: Guard): boolean {
  return (
    ipTtl(key) >= guard.minTtl &&
    rangeAt(BigInt(tpDst(key)), guard.ports) === undefined &&
    rangeAt(BigInt(tpSrc(key)), guard.sourcePorts) === undefined &&
    rangeAt(guardedAddress(key, guard), guard.addresses) === undefined
  )
}

/** Returns the one of some sorted and disjoint ranges that contains a value. */
export function rangeAt(value: bigint, ranges: readonly Range[]): Range | undefined {
  let [low, high] = [0, ranges.length]
  while (low < high) {
    const middle = (low + high) >>> 1
    const range = ranges[middle]
    if (range === undefined || value < range.first) high = middle
    else if (value > range.last) low = middle + 1
    else return range
  }
  return undefined
}

/** Returns the key of a packet that a guarded flow matches. The flow's own key is masked, and may fail the guard. */
export function sampleOf(key: FlowKey, mask: FlowKey, guard: Guard): FlowKey {
  const sample = key.slice()
  const portOf = (port: number, ranges: readonly Range[]) =>
    Number(firstOutside(BigInt(port), ranges))
  writeGuardedAddress(sample, guard, firstOutside(guardedAddress(key, guard), guard.addresses))
  writeField(sample, 'tpSrc', portOf(tpSrc(key), guard.sourcePorts))
  writeTpDst(sample, portOf(tpDst(key), guard.ports))
  if (ipTtl(mask) === 0) writeIpTtl(sample, 255)
  return sample
}

function firstOutside(from: bigint, ranges: readonly Range[]): bigint {
  let value = from
  for (const { first, last } of ranges) if (value >= first && value <= last) value = last + 1n
  return value
}

/** Returns whether two guards, or their absence, are the same. */
export function equalGuards(a: Guard | undefined, b: Guard | undefined): boolean {
  return coversGuard(a, b) && coversGuard(b, a)
}

/** Returns whether `guard` excludes everything that `needed` does. */
export function coversGuard(guard: Guard | undefined, needed: Guard | undefined): boolean {
  if (needed === undefined) return true
  if (guard === undefined || guard.minTtl < needed.minTtl) return false
  const covers = (have: readonly Range[], wanted: readonly Range[]) =>
    wanted.every(({ first, last }) => (rangeAt(first, have)?.last ?? -1n) >= last)
  const isSameAddress = guard.side === needed.side && guard.isIpv6 === needed.isIpv6
  return (
    covers(guard.ports, needed.ports) &&
    covers(guard.sourcePorts, needed.sourcePorts) &&
    covers(isSameAddress ? guard.addresses : [], needed.addresses)
  )
}

/** Formats a guard, as in `guard(ttl>=2,dst!=10.1.0.0-10.1.0.255,port!=80)`. */
export function formatGuard(guard: Guard): string {
  const address = (value: bigint) => (guard.isIpv6 ? formatIpv6(value) : formatIp(Number(value)))
  const spans = (name: string, ranges: readonly Range[], text: (value: bigint) => string) =>
    ranges.map(
      ({ first, last }) => `${name}!=${text(first)}${first < last ? `-${text(last)}` : ''}`,
    )
  const parts = [
    ...(guard.minTtl === 0 ? [] : [`ttl>=${guard.minTtl}`]),
    ...spans(guard.side, guard.addresses, address),
    ...spans('sport', guard.sourcePorts, String),
    ...spans('port', guard.ports, String),
  ]
  return `guard(${parts.join(',')})`
}
