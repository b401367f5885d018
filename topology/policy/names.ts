/** The decisions of an egress list about DNS names, which the proxy and the diagnostics share. */
import { addressOf, canonicalAddress, hostCidr, isWithin, subnetOf } from '../cidr.ts'
import { networksOverlapping } from '../referrers.ts'
import type { Reader } from '../store/store.ts'
import { matchesName, type PolicyEntry } from './entry.ts'
import {
  behindNat64,
  globalRange6,
  metadataRanges,
  privateRanges,
  specialRanges,
} from './ranges.ts'

/** Returns the names of the DNS entries that match a lower-case name, without duplicates. */
export function patternsFor(egress: readonly PolicyEntry[], name: string): readonly string[] {
  const names = egress.flatMap(({ peer }) => (peer.kind === 'dns' ? peer.name : []))
  return [...new Set(names.filter((pattern) => matchesName(pattern, name)))]
}

/** Returns whether a list allows every lookup, because it allows destinations that it does not name. */
export function resolvesAnyName(egress: readonly PolicyEntry[]): boolean {
  return egress.some(({ peer }) => peer.kind === 'any' || peer.kind === 'internet')
}

/** Where an address is: on the host, on one of its links or virtual networks, or elsewhere. */
export type Locality = 'host' | 'local' | 'remote'

/** Returns the addresses that a host has reported for its interfaces, in CIDR notation. */
export function hostCidrsOf(reader: Reader, host: string): readonly string[] {
  return (reader.get('host', host)?.interfaces ?? []).flatMap(({ addresses }) => addresses)
}

/** Returns the locality of an address. `hostCidrs` are the addresses of the host's interfaces. */
export function localityOf(reader: Reader, hostCidrs: readonly string[], text: string): Locality {
  const address = behindNat64(text)
  const subnets = networksOverlapping(reader, hostCidr(address)).flatMap((one) => [
    ...one.subnets,
    ...one.subnets6,
  ])
  // As on Docker's bridge, the gateway's address counts as the host's.
  const own = [...hostCidrs, ...subnets.flatMap(({ gateway }) => gateway ?? [])]
  if (own.some((cidr) => canonicalAddress(addressOf(cidr)) === address)) return 'host'
  return subnets.length > 0 || hostCidrs.some((cidr) => isWithin(address, subnetOf(cidr)))
    ? 'local'
    : 'remote'
}

/**
 * Returns whether an answer for a DNS entry may open an address. Whoever controls a name could otherwise point it
 * at internal services.
 */
export function mayOpen(pattern: string, text: string, locality: Locality): boolean {
  const address = behindNat64(text)
  const isIn = (ranges: readonly string[]) => ranges.some((range) => isWithin(address, range))
  if (locality === 'host' || isIn(specialRanges) || isIn(metadataRanges)) return false
  if (locality === 'local' || isIn(privateRanges)) return !pattern.startsWith('*.')
  return !address.includes(':') || isWithin(address, globalRange6)
}
