/**
 * Construction of a flow's guard (packet/guard.ts). Where a simulation would add address or port bits to the mask
 * only to rule some values out, it may exclude those values instead. A decision that does not know about guards
 * still adds its bits, which makes the flow narrower but never wrong.
 */
import { prefixMask } from '../../packet/address.ts'
import { type FlowKey, word } from '../../packet/flow-key.ts'
import { type Guard, guardedAddress, guardLimits, type Range } from '../../packet/guard.ts'
import { ipDstWord, ipSrcWord, portsWord, tpDst, tpDstBits } from '../../packet/key-fields.ts'
import type { AnyAddress } from './tag.ts'

/** The values of one field for which a simulation's result may differ. */
export class Exclusions {
  readonly #excluded: Range[] = []
  /** The ports that rules match on. They may need flows of their own. */
  readonly namedPorts: { readonly first: number; readonly last: number }[] = []
  /** The same for subnets. */
  readonly namedSubnets: { readonly address: AnyAddress; readonly length: number }[] = []

  exclude(range: Range): void {
    if (range.first <= range.last) this.#excluded.push(range)
  }

  excludePorts(first: number, last: number): void {
    this.exclude({ first: BigInt(first), last: BigInt(last) })
  }

  excludeSubnet(address: AnyAddress, length: number): void {
    this.exclude(rangeOfSubnet(address, length))
  }

  /**
   * Returns at most `most` ranges that cover the excluded values with the masked bits of `value`. Returns undefined
   * if `value` itself is excluded, so that only an exact match is correct.
   */
  rangesFor(value: bigint, mask: bigint, all: bigint, most: number): readonly Range[] | undefined {
    const first = value & mask
    const last = value | (all & ~mask)
    const ranges = this.#excluded.filter((one) => one.last >= first && one.first <= last)
    if (ranges.some((one) => one.first <= value && value <= one.last)) return undefined
    return coarsen(ranges, most, value)
  }
}

/** Returns the range of a subnet as guards compare it. An IPv6 subnet is widened to a /64. */
export function rangeOfSubnet(address: AnyAddress, length: number): Range {
  if (typeof address === 'number') {
    const mask = prefixMask(length)
    return { first: BigInt((address & mask) >>> 0), last: BigInt((address | ~mask) >>> 0) }
  }
  const rest = (1n << BigInt(64 - Math.min(length, 64))) - 1n
  const value = (BigInt(address[0] >>> 0) << 32n) | BigInt(address[1] >>> 0)
  return { first: value & ~rest, last: value | rest }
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
    gap.first <= kept && kept <= gap.last ? 1n << 64n : gap.last - gap.first
  const open = gaps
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
  /** The address that is left open. The TTL is then left open too. */
  readonly side: Guard['side'] | undefined
  readonly isIpv6: boolean
  readonly hasPorts: boolean
}

/** The guard of one simulation. */
export class GuardBuilder {
  readonly src: Exclusions | undefined
  readonly dst: Exclusions | undefined
  readonly ports: Exclusions | undefined
  /** Whether routers leave the TTL out of the mask. */
  readonly opensTtl: boolean
  /** The lowest TTL with which the packet passes the routers so far. */
  minTtl = 0
  readonly #isIpv6: boolean

  constructor({ side, isIpv6, hasPorts }: Guarded) {
    this.src = side === 'src' ? new Exclusions() : undefined
    this.dst = side === 'dst' ? new Exclusions() : undefined
    this.ports = hasPorts ? new Exclusions() : undefined
    this.opensTtl = side !== undefined
    this.#isIpv6 = isIpv6
  }

  /** Returns the match for a simulation of `key` that has read `read`. The guard is undefined if none is needed. */
  build(
    key: FlowKey,
    read: FlowKey,
  ): { readonly mask: FlowKey; readonly guard: Guard | undefined } {
    const mask = read.slice()
    const field = { side: this.src === undefined ? 'dst' : 'src', isIpv6: this.#isIpv6 } as const
    const addresses = this.#addresses(key, mask, field)
    const ports = this.#ports(key, mask)
    const isNeeded = addresses.length + ports.length + this.minTtl > 0
    return {
      mask,
      guard: isNeeded ? { ...field, addresses, ports, minTtl: this.minTtl } : undefined,
    }
  }

  /** A rewritten field is matched exactly, so exclusions that apply to its new value are dropped here. */
  #addresses(key: FlowKey, mask: FlowKey, field: Pick<Guard, 'side' | 'isIpv6'>): readonly Range[] {
    const at = field.side === 'src' ? ipSrcWord : ipDstWord
    const [end, all, most] = field.isIpv6
      ? [at + 4, 2n ** 64n - 1n, guardLimits.addresses6]
      : [at + 1, 2n ** 32n - 1n, guardLimits.addresses]
    const exclusions = this.src ?? this.dst
    if (exclusions === undefined || word(mask, end - 1) === 0xffff_ffff) return []
    const ranges = exclusions.rangesFor(
      guardedAddress(key, field),
      guardedAddress(mask, field),
      all,
      most,
    )
    if (ranges === undefined) mask.fill(0xffff_ffff, at, end)
    return ranges ?? []
  }

  #ports(key: FlowKey, mask: FlowKey): readonly Range[] {
    if (this.ports === undefined || tpDst(mask) === 0xffff) return []
    const ranges = this.ports.rangesFor(
      BigInt(tpDst(key)),
      BigInt(tpDst(mask)),
      0xffffn,
      guardLimits.ports,
    )
    if (ranges === undefined) mask[portsWord] = word(mask, portsWord) | tpDstBits
    return ranges ?? []
  }
}
