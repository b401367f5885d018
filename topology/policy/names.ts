/** The decisions of an egress list about DNS names, which the proxy and the diagnostics share. */
import { cachedByIdentity } from '../../values/cache.ts'
import { type Block, blockHas, parseAddress, requireBlock } from '../cidr.ts'
import type { Network } from '../model.ts'
import type { Reader } from '../store/store.ts'
import type { PolicyEntry } from './entry.ts'
import {
  behindNat64,
  globalRange6,
  metadataRanges,
  privateRanges,
  specialRanges,
} from './ranges.ts'

/** Returns the names of the DNS entries in a list. */
export const patternsIn = cachedByIdentity(
  (egress: readonly PolicyEntry[]): ReadonlySet<string> =>
    new Set(egress.flatMap(({ peer }) => (peer.kind === 'dns' ? peer.name : []))),
)

/** Returns all names of DNS entries that would match a lower-case name, the narrowest first. */
export function patternsMatching(name: string): readonly string[] {
  const patterns = name.startsWith('*.') ? [] : [name]
  for (let at = name.indexOf('.', 1); at > 0; at = name.indexOf('.', at + 1))
    patterns.push(`*${name.slice(at)}`)
  return patterns
}

/** Returns the names of the DNS entries that match a lower-case name, without duplicates. */
export function patternsFor(egress: readonly PolicyEntry[], name: string): readonly string[] {
  return patternsMatching(name).filter((pattern) => patternsIn(egress).has(pattern))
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

// Each address of each answer is judged, so the blocks are parsed only when a network or an interface changes.
const hostBlocksOf = cachedByIdentity((cidrs: readonly string[]) => cidrs.map(requireBlock))
const networkBlocksOf = cachedByIdentity((networks: readonly Network[]) => {
  const all = networks.flatMap(({ subnets, subnets6 }) => [...subnets, ...subnets6])
  return {
    subnets: all.map(({ subnet }) => requireBlock(subnet)),
    gateways: all.flatMap(({ gateway }) => (gateway === undefined ? [] : requireBlock(gateway))),
  }
})

/** Returns the locality of an address. `hostCidrs` are the addresses of the host's interfaces. */
export function localityOf(reader: Reader, hostCidrs: readonly string[], text: string): Locality {
  const address = parseAddress(behindNat64(text))
  if (address === undefined) return 'remote'
  const own = hostBlocksOf(hostCidrs)
  const { subnets, gateways } = networkBlocksOf(reader.list('network'))
  const isAt = ({ bits, value }: Block) => bits === address.bits && value === address.value
  const isIn = (block: Block) => blockHas(block, address)
  // As on Docker's bridge, the gateway's address counts as the host's.
  if (own.some(isAt) || gateways.some(isAt)) return 'host'
  return own.some(isIn) || subnets.some(isIn) ? 'local' : 'remote'
}

const forbiddenBlocks = [...specialRanges, ...metadataRanges].map(requireBlock)
const privateBlocks = privateRanges.map(requireBlock)
const globalBlock6 = requireBlock(globalRange6)

/**
 * Returns whether an answer for a DNS entry may open an address. Whoever controls a name could otherwise point it
 * at internal services.
 */
export function mayOpen(pattern: string, text: string, locality: Locality): boolean {
  const address = parseAddress(behindNat64(text))
  if (address === undefined || locality === 'host') return false
  const isIn = (block: Block) => blockHas(block, address)
  if (forbiddenBlocks.some(isIn)) return false
  if (locality === 'local' || privateBlocks.some(isIn)) return !pattern.startsWith('*.')
  return address.bits === 32 || isIn(globalBlock6)
}
