/**
 * Guards: conditions of a flow that a mask cannot express. "Any external address" is every address except a few
 * ranges, which would take hundreds of masked flows. A packet that fails a flow's guard does not match the flow.
 */
import { formatIp, formatIpv6 } from './address.ts'
import { type FlowKey, word } from './flow-key.ts'
import {
  ipDstWord,
  ipSrcWord,
  ipTtl,
  portsWord,
  tpDst,
  writeIpTtl,
  writeTpDst,
} from './key-fields.ts'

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
  /** Ranges of IPv4 addresses, or of the first 64 bits of IPv6 addresses. */
  readonly addresses: readonly Range[]
  /** Ranges of destination ports. */
  readonly ports: readonly Range[]
  /** The lowest TTL that the flow matches. */
  readonly minTtl: number
}

/** The number of ranges that a guard can hold. */
export const guardLimits = { addresses: 12, addresses6: 6, ports: 6 } as const

type GuardedAddress = Pick<Guard, 'side' | 'isIpv6'>

/** Returns the part of a key's or mask's address that a guard compares. */
export function guardedAddress(key: FlowKey, { side, isIpv6 }: GuardedAddress): bigint {
  const at = side === 'src' ? ipSrcWord : ipDstWord
  const high = BigInt(word(key, at))
  return isIpv6 ? (high << 32n) | BigInt(word(key, at + 1)) : high
}

/** Returns whether a packet passes a guard. */
export function passesGuard(key: FlowKey, guard: Guard): boolean {
  return (
    ipTtl(key) >= guard.minTtl &&
    !isInRanges(BigInt(tpDst(key)), guard.ports) &&
    !isInRanges(guardedAddress(key, guard), guard.addresses)
  )
}

function isInRanges(value: bigint, ranges: readonly Range[]): boolean {
  return ranges.some(({ first, last }) => value >= first && value <= last)
}

/** Returns the key of a packet that a guarded flow matches. The flow's own key is masked, and may fail the guard. */
export function sampleOf(key: FlowKey, mask: FlowKey, guard: Guard): FlowKey {
  const sample = key.slice()
  const at = guard.side === 'src' ? ipSrcWord : ipDstWord
  const address = firstOutside(guardedAddress(key, guard), guard.addresses)
  if (guard.isIpv6) sample.set([Number(address >> 32n), Number(address & 0xffff_ffffn)], at)
  else sample[at] = Number(address)
  if (word(mask, portsWord) >>> 16 !== 0xffff)
    writeTpDst(sample, Number(firstOutside(BigInt(tpDst(key)), guard.ports)))
  if (ipTtl(mask) === 0) writeIpTtl(sample, 255)
  return sample
}

function firstOutside(from: bigint, ranges: readonly Range[]): bigint {
  let value = from
  for (const { first, last } of ranges) if (value >= first && value <= last) value = last + 1n
  return value
}

/** Returns whether `guard` excludes everything that `needed` does. */
export function coversGuard(guard: Guard | undefined, needed: Guard | undefined): boolean {
  if (needed === undefined) return true
  if (guard === undefined || guard.minTtl < needed.minTtl) return false
  const covers = (have: readonly Range[], wanted: readonly Range[]) =>
    wanted.every(({ first, last }) => have.some((one) => one.first <= first && one.last >= last))
  const isSameAddress = guard.side === needed.side && guard.isIpv6 === needed.isIpv6
  return (
    covers(guard.ports, needed.ports) &&
    covers(isSameAddress ? guard.addresses : [], needed.addresses)
  )
}

/** Formats a guard, as in `guard(ttl>=2,dst!=10.1.0.0-10.1.0.255,port!=80)`. */
export function formatGuard({ side, isIpv6, addresses, ports, minTtl }: Guard): string {
  const address = (value: bigint, rest: bigint) =>
    isIpv6 ? formatIpv6((value << 64n) | rest) : formatIp(Number(value))
  const span = (first: string, last: string) => (first === last ? first : `${first}-${last}`)
  const parts = [
    ...(minTtl === 0 ? [] : [`ttl>=${minTtl}`]),
    ...addresses.map(
      ({ first, last }) => `${side}!=${span(address(first, 0n), address(last, 2n ** 64n - 1n))}`,
    ),
    ...ports.map(({ first, last }) => `port!=${span(`${first}`, `${last}`)}`),
  ]
  return `guard(${parts.join(',')})`
}
