/**
 * Construction of a flow's guard (packet/guard.ts). Where a simulation would add address or port bits to the mask
 * only to rule some values out, it may exclude those values instead. A decision that does not know about guards
 * still adds its bits, which makes the flow narrower but never wrong.
 */
import { addressOf6 } from '../../packet/address6.ts'
import type { FlowKey } from '../../packet/flow-key.ts'
import { briefCopyOf } from '../../packet/flow-key.ts'
import {
  type Guard,
  guardedAddress,
  guardLimits,
  type Range,
  rangeAt,
  writeGuardedAddress,
} from '../../packet/guard.ts'
import { portsWord, tpDst, tpDstBits, tpSrc } from '../../packet/key-fields.ts'
import type { AnyAddress } from './tag.ts'

/** The highest value of each field. */
export const highest = { port: 0xffffn, ipv4: 2n ** 32n - 1n, ipv6: 2n ** 128n - 1n } as const

/** The values of one field for which a simulation's result may differ. */
export class Exclusions {
  readonly #excluded: Range[] = []
  /** The lists that `excludeAll` has received. A chain is evaluated for both directions. */
  readonly #lists = new Set<readonly Range[]>()
  /** The ports or subnets that rules match on. They may need flows of their own. */
  readonly named = new Set<readonly Range[]>()

  exclude(range: Range): void {
    if (range.first <= range.last) this.#excluded.push(range)
  }

  excludeAll(ranges: readonly Range[]): void {
    this.#lists.add(ranges)
  }

  excludePorts(first: number, last: number): void {
    this.exclude({ first: BigInt(first), last: BigInt(last) })
  }

  /** A subnet of the other family only makes the guard narrower. */
  excludeSubnet(address: AnyAddress, length: number): void {
    this.exclude(rangeOfSubnet(address, length))
  }

  /**
   * Returns the excluded values, and those that differ from `value` in the bits of `mask`, which is a prefix. Returns
   * undefined if `value` itself is excluded, so that only an exact match is correct.
   */
  rangesFor(value: bigint, mask: bigint, all: bigint): readonly Range[] | undefined {
    if (mask === 0n && this.#excluded.length + this.#lists.size === 0) return []
    const outside = complementOf([{ first: value & mask, last: value | (all & ~mask) }], all)
    const ranges = [...this.#excluded, ...[...this.#lists].flat(), ...outside]
      .filter(({ first }) => first <= all)
      .map((range) => (range.last > all ? { first: range.first, last: all } : range))
    const joined = coarsen(ranges, Number.POSITIVE_INFINITY)
    return rangeAt(value, joined) === undefined ? joined : undefined
  }
}

/** Returns the addresses of a subnet. */
export function rangeOfSubnet(address: AnyAddress, length: number): Range {
  const [value, bits] =
    typeof address === 'number' ? [BigInt(address >>> 0), 32] : [addressOf6(address), 128]
  const rest = (1n << BigInt(bits - length)) - 1n
  return { first: value & ~rest, last: value | rest }
}

/** Returns the values up to `all` that are in none of some sorted and disjoint ranges. */
export function complementOf(ranges: readonly Range[], all: bigint): readonly Range[] {
  return [undefined, ...ranges]
    .map((before, at) => ({
      first: (before?.last ?? -1n) + 1n,
      last: (ranges[at]?.first ?? all + 1n) - 1n,
    }))
    .filter(({ first, last }) => first <= last)
}

/** Sorts and joins ranges, and closes the smallest gaps until at most `most` remain. `kept` stays in its gap. */
export function coarsen(ranges: readonly Range[], most: number, kept = -1n): readonly Range[] {
  const sorted = ranges.toSorted((a, b) => compare(a.first, b.first))
  const gaps: Range[] = []
  const first = sorted[0]?.first
  let last = first ?? 0n
  for (const range of sorted) {
    if (range.first > last + 1n) gaps.push({ first: last + 1n, last: range.first - 1n })
    if (range.last > last) last = range.last
  }
  if (first === undefined) return []
  const sizeOf = (gap: Range) =>
    gap.first <= kept && kept <= gap.last ? 1n << 128n : gap.last - gap.first
  const open =
    gaps.length < most
      ? gaps
      : gaps
          .sort((a, b) => compare(sizeOf(b), sizeOf(a)))
          .slice(0, most - 1)
          .sort((a, b) => compare(a.first, b.first))
  return [undefined, ...open].map((before, at) => ({
    first: before === undefined ? first : before.last + 1n,
    last: (open[at]?.first ?? last + 1n) - 1n,
  }))
}

function compare(a: bigint, b: bigint): number {
  return a < b ? -1 : Number(a > b)
}

/** The fields for which a simulation may use a guard. */
export interface Guarded {
  /** The address that is left open. The TTL is then left open too, and with `ttl` only that. */
  readonly side: Guard['side'] | 'ttl' | undefined
  readonly isIpv6: boolean
  readonly hasPorts: boolean
}

/** The guard of one simulation. */
export class GuardBuilder {
  readonly src: Exclusions | undefined
  readonly dst: Exclusions | undefined
  readonly ports: Exclusions | undefined
  readonly sourcePorts: Exclusions | undefined
  /** Set if the guard excludes more than it needs to, because it would have too many ranges. */
  isCoarse = false
  /** Whether routers leave the TTL out of the mask. */
  readonly opensTtl: boolean
  /** The lowest TTL with which the packet passes the routers so far. */
  minTtl = 0
  readonly #isIpv6: boolean

  constructor({ side, isIpv6, hasPorts }: Guarded) {
    this.src = side === 'src' ? new Exclusions() : undefined
    this.dst = side === 'dst' ? new Exclusions() : undefined
    this.ports = hasPorts ? new Exclusions() : undefined
    this.sourcePorts = hasPorts ? new Exclusions() : undefined
    this.opensTtl = side !== undefined
    this.#isIpv6 = isIpv6
  }

  /**
   * Returns the match for a simulation of `key` that has read `read`. The guard is undefined if none is needed. The
   * mask has all or no bits of a guarded field, because each prefix length would need masks of its own.
   */
  build(
    key: FlowKey,
    read: FlowKey,
  ): { readonly mask: FlowKey; readonly guard: Guard | undefined } {
    const mask = briefCopyOf(read)
    const field = { side: this.src === undefined ? 'dst' : 'src', isIpv6: this.#isIpv6 } as const
    const addresses = this.#addresses(key, mask, field)
    const ports = this.#ports(this.ports, tpDst(key), tpDst(mask))
    const sourcePorts = this.#ports(this.sourcePorts, tpSrc(key), tpSrc(mask))
    if (this.ports !== undefined)
      mask[portsWord] = (ports ? 0 : tpDstBits) | (sourcePorts ? 0 : ~tpDstBits)
    const guard = {
      side: field.side,
      isIpv6: field.isIpv6,
      addresses,
      ports: ports ?? [],
      sourcePorts: sourcePorts ?? [],
      minTtl: this.minTtl,
    }
    const conditions = addresses.length + guard.ports.length + guard.sourcePorts.length
    return { mask, guard: conditions + this.minTtl > 0 ? guard : undefined }
  }

  /** A rewritten field is matched exactly, so exclusions that apply to its new value are dropped here. */
  #addresses(key: FlowKey, mask: FlowKey, field: Pick<Guard, 'side' | 'isIpv6'>): readonly Range[] {
    const all = field.isIpv6 ? highest.ipv6 : highest.ipv4
    const exclusions = this.src ?? this.dst
    const bits = guardedAddress(mask, field)
    if (exclusions === undefined || bits === all) return []
    const value = guardedAddress(key, field)
    const ranges = exclusions.rangesFor(value, bits, all)
    writeGuardedAddress(mask, field, ranges === undefined ? all : 0n)
    return this.#fit(ranges ?? [], guardLimits.addresses, value)
  }

  /** Returns undefined if the port must be matched exactly. */
  #ports(of: Exclusions | undefined, port: number, bits: number): readonly Range[] | undefined {
    if (bits === 0xffff) return undefined
    const ranges = of?.rangesFor(BigInt(port), BigInt(bits), highest.port)
    return ranges && this.#fit(ranges, guardLimits.ports, BigInt(port))
  }

  #fit(ranges: readonly Range[], most: number, kept: bigint): readonly Range[] {
    if (ranges.length <= most) return ranges
    this.isCoarse = true
    return coarsen(ranges, most, kept)
  }
}
