/**
 * Index keys that find overlapping subnets without a comparison with all of them. A subnet is filed `at` the
 * whole bytes of its prefix, and `within` each prefix of those bytes.
 */
import { parseBlock } from './cidr.ts'

/** Longer prefixes share a key, which limits the keys of an IPv6 host route. */
const bytesMax = { 32: 3, 128: 8 } as const

/** The kinds whose subnets are indexed. For a route, that is the destination of a route with a next hop. */
export type SubnetKind = 'network' | 'pool' | 'route'

/** Returns the marks of an object that has a subnet. */
export function subnetMarks(kind: SubnetKind, subnet: string): readonly string[] {
  const prefixes = prefixesOf(subnet)
  return [
    ...prefixes.map((prefix) => `${kind} within ${prefix}`),
    ...prefixes.slice(-1).map((prefix) => `${kind} at ${prefix}`),
  ]
}

/** Returns marks whose holders include all objects that overlap a subnet, and some of their neighbours. */
export function overlapMarks(kind: SubnetKind, subnet: string): readonly string[] {
  const prefixes = prefixesOf(subnet)
  return [
    ...prefixes.slice(0, -1).map((prefix) => `${kind} at ${prefix}`),
    ...prefixes.slice(-1).map((prefix) => `${kind} within ${prefix}`),
  ]
}

/** Returns the prefixes of whole bytes that contain a subnet, from the empty prefix to the longest. */
function prefixesOf(subnet: string): readonly string[] {
  const block = parseBlock(subnet)
  if (block === undefined) return []
  const digits = block.first.toString(16).padStart(block.bits / 4, '0')
  const bytes = Math.min(block.prefixLength >> 3, bytesMax[block.bits])
  return Array.from({ length: bytes + 1 }, (_, at) => `${block.bits}:${digits.slice(0, 2 * at)}`)
}
