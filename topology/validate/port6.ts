/** Validation of the IPv6 addresses of router ports. */
import { parseIpv6 } from '../../packet/address.ts'
import {
  type Cidr6,
  formatCidr6,
  isLinkLocal6,
  overlaps6,
  parseCidr6,
  wordsOf6,
} from '../../packet/address6.ts'
import { TopologyError } from '../error.ts'
import type { RouterPort } from '../model.ts'
import { referenceMark } from '../references.ts'
import type { Indexed } from '../store/objects.ts'

/** Checks that a port's IPv6 addresses are unicast, and that IPv6 is enabled if it has IPv6 settings. */
export function checkAddresses6(port: RouterPort): void {
  for (const [index, cidr] of cidrsOf(port).entries()) {
    const what = describeNonUnicast(cidr)
    if (what !== undefined)
      throw invalid(`port ${port.id}: addresses6.${index}: that is ${what}; choose a host address`)
  }
  for (const [index, { address }] of (port.neighbors6 ?? []).entries())
    if (isMulticast(parseIpv6(address) ?? 0n))
      throw invalid(
        `port ${port.id}: neighbors6.${index}: ${address} is multicast; use a unicast address`,
      )
  for (const [index, { prefix, autonomous }] of (port.advertisement?.prefixes ?? []).entries())
    if (autonomous === true && parseCidr6(prefix)?.prefixLength !== 64)
      throw invalid(
        `port ${port.id}: advertisement.prefixes.${index}: SLAAC needs a /64; omit autonomous`,
      )
  if (port.addresses6 !== undefined) return
  for (const field of ['neighbors6', 'advertisement'] as const)
    if (port[field] !== undefined)
      throw invalid(`port ${port.id}: ${field}: IPv6 is not enabled on the port; set addresses6`)
}

/** A subnet's first address is allowed, because it is the routers' anycast address (RFC 4291 section 2.6.1). */
function describeNonUnicast({ address }: Cidr6): string | undefined {
  if (isMulticast(address)) return 'a multicast address'
  return address <= 1n ? 'the loopback or unspecified address' : undefined
}

function isMulticast(address: bigint): boolean {
  return address >> 120n === 0xffn
}

/** Rejects overlapping subnets on one router, which would make the link to a host ambiguous. */
export function checkNoOverlap6(port: RouterPort, outcome: Indexed): void {
  const cidrs = cidrsOf(port).filter(isRouted)
  if (cidrs.length === 0) return
  for (const { kind, id, value } of outcome.holders(referenceMark('router', port.router))) {
    if (kind !== 'port' || value.kind !== 'router' || id === port.id) continue
    for (const other of cidrsOf(value).filter(isRouted)) {
      if (!cidrs.some((cidr) => overlaps6(cidr, other))) continue
      throw new TopologyError(
        'CONFLICT',
        `port ${port.id}: addresses6: ${port.addresses6?.join(', ')} overlaps with ` +
          `${formatCidr6(other)} of port ${id} on router ${port.router}; ` +
          'choose another network or another router',
      )
    }
  }
}

function isRouted({ address }: Cidr6): boolean {
  return !isLinkLocal6(wordsOf6(address)[0])
}

function cidrsOf({ addresses6 }: RouterPort): readonly Cidr6[] {
  return (addresses6 ?? []).flatMap((text) => parseCidr6(text) ?? [])
}

function invalid(message: string): TopologyError {
  return new TopologyError('INVALID', message)
}
