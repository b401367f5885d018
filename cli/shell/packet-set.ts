/**
 * The set of packets that a rule's condition matches. The comparisons are conservative: they return false
 * unless the conditions alone prove the relation. For example, nothing is assumed about a group's members.
 */
import { networkOf, parseCidr } from '../../packet/address.ts'
import { networkOf6, parseCidr6 } from '../../packet/address6.ts'
import { portListOf, portRanges } from '../../text/port-list.ts'
import { canonicalJson, isObject } from '../resource/field.ts'

type Range = readonly [first: bigint, last: bigint]

/** The values of one field: sorted and separate ranges, or words that can only be compared for equality. */
interface FieldMatch {
  readonly not: boolean
  readonly values: { readonly ranges: readonly Range[] } | { readonly words: readonly string[] }
}

/** A parsed condition. */
export interface PacketSet {
  readonly fields: ReadonlyMap<string, FieldMatch>
  readonly fragments: string
}

/** Parses a condition in its stored form. */
export function packetSetOf(condition: unknown): PacketSet {
  const { fragments, invert, ...matches } = isObject(condition) ? condition : {}
  const hasPorts = matches.srcPorts !== undefined || matches.dstPorts !== undefined
  const fields =
    invert === true
      ? [['invert', { not: true, values: { words: [canonicalJson(matches)] } }] as const]
      : Object.entries(matches).map(([name, match]) => [name, fieldMatchOf(name, match)] as const)
  return {
    fields: new Map<string, FieldMatch>(fields),
    fragments: String(fragments ?? (hasPorts ? 'header' : 'any')),
  }
}

/** Returns true if the set contains every packet. */
export function isEverything({ fields, fragments }: PacketSet): boolean {
  return fields.size === 0 && fragments === 'any'
}

/** Returns true if every packet of `inner` is in `outer`. */
export function covers(outer: PacketSet, inner: PacketSet): boolean {
  for (const [name, match] of outer.fields) {
    const own = inner.fields.get(name)
    if (own === undefined || !implies(own, match.values, match.not)) return false
  }
  if (outer.fragments === 'any' || outer.fragments === inner.fragments) return true
  return outer.fragments === 'header' && inner.fragments === 'unfragmented'
}

/** Returns true if no packet is in both sets. */
export function isDisjoint(a: PacketSet, b: PacketSet): boolean {
  for (const [name, match] of a.fields) {
    const other = b.fields.get(name)
    if (other !== undefined && implies(other, match.values, !match.not)) return true
  }
  return false
}

/** Returns true if each packet that passes `match` has one of the values, or none of them if `not` is set. */
function implies(match: FieldMatch, values: FieldMatch['values'], not: boolean): boolean {
  if (match.not) return not && isSubset(values, match.values)
  if (!not) return isSubset(match.values, values)
  if (!('ranges' in match.values && 'ranges' in values)) return false
  return match.values.ranges.every(([first, last]) =>
    values.ranges.every(([low, high]) => last < low || first > high),
  )
}

function isSubset(inner: FieldMatch['values'], outer: FieldMatch['values']): boolean {
  if ('words' in inner)
    return 'words' in outer && inner.words.every((word) => outer.words.includes(word))
  return (
    'ranges' in outer &&
    inner.ranges.every(([first, last]) =>
      outer.ranges.some(([low, high]) => low <= first && last <= high),
    )
  )
}

function fieldMatchOf(name: string, match: unknown): FieldMatch {
  const { is, not } = isObject(match) ? match : { is: match, not: false }
  const ranges = rangesOf(name, is)
  const values = ranges === undefined ? { words: [is].flat().map(canonicalJson) } : { ranges }
  return { not: not === true, values }
}

function rangesOf(name: string, value: unknown): readonly Range[] | undefined {
  if (typeof value === 'number') return [[BigInt(value), BigInt(value)]]
  if (name === 'src' || name === 'dst') return addressRanges(String(value))
  if (name !== 'srcPorts' && name !== 'dstPorts') return undefined
  const merged: [bigint, bigint][] = []
  for (const { first, last } of portRanges(portListOf(value)).toSorted(
    (a, b) => a.first - b.first,
  )) {
    const previous = merged.at(-1)
    if (previous === undefined || previous[1] + 1n < first)
      merged.push([BigInt(first), BigInt(last)])
    else if (previous[1] < last) previous[1] = BigInt(last)
  }
  return merged
}

/** IPv6 addresses are numbered after IPv4 addresses, so that the families never overlap. */
function addressRanges(text: string): readonly Range[] | undefined {
  const span = (first: bigint, bits: number): Range => [first, first + (1n << BigInt(bits)) - 1n]
  const cidr = parseCidr(text)
  const cidr6 = parseCidr6(text)
  if (cidr !== undefined) return [span(BigInt(networkOf(cidr) >>> 0), 32 - cidr.prefixLength)]
  return cidr6 && [span((1n << 32n) + networkOf6(cidr6), 128 - cidr6.prefixLength)]
}
