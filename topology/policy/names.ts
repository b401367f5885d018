/** The decisions of an egress list about DNS names, which the proxy and the diagnostics share. */
import { isWithin } from '../cidr.ts'
import { matchesName, type PolicyEntry } from './entry.ts'
import { globalRange6, privateRanges, specialRanges } from './ranges.ts'

/** Returns the names of the DNS entries that match a lower-case name, without duplicates. */
export function patternsFor(egress: readonly PolicyEntry[], name: string): readonly string[] {
  const names = egress.flatMap(({ peer }) => (peer.kind === 'dns' ? peer.name : []))
  return [...new Set(names.filter((pattern) => matchesName(pattern, name)))]
}

/** Returns whether a list allows every lookup, because it allows destinations that it does not name. */
export function resolvesAnyName(egress: readonly PolicyEntry[]): boolean {
  return egress.some(({ peer }) => peer.kind === 'any' || peer.kind === 'internet')
}

/**
 * Returns whether an answer for a DNS entry may open an address. Whoever controls a name could otherwise point it
 * at internal services. `isHostAddress` is whether the container's host has the address.
 */
export function mayOpen(pattern: string, address: string, isHostAddress: boolean): boolean {
  if (isHostAddress || specialRanges.some((range) => isWithin(address, range))) return false
  if (privateRanges.some((range) => isWithin(address, range))) return !pattern.startsWith('*.')
  return !address.includes(':') || isWithin(address, globalRange6)
}
