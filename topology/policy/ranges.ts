/** The address ranges that the peer `internet` excludes on every host. */
import { globalRange6, privateRanges, specialRanges } from '../../packet/address-ranges.ts'
import {
  blockOf,
  cidrsOverlap,
  formatAddress,
  formatBlock,
  isIpv6,
  isWithin,
  parseAddress,
  parseBlock,
} from '../cidr.ts'

export { globalRange6, privateRanges, specialRanges }

/** The metadata services that have private addresses: Alibaba, AWS, Google, Oracle, Akamai and Scaleway. */
export const metadataRanges: readonly string[] = [
  ...['100.100.100.200/32', 'fd00:ec2::/32', 'fd20:ce::254/128', 'fd00:c1::a9fe:0/112'],
  ...['fd00:a9fe:a9fe::1/128', 'fd00:42::42/128'],
]

/** The well-known prefix of NAT64 (RFC 6052). Its addresses embed an IPv4 address in their last 32 bits. */
export const nat64Range = '64:ff9b::/96'

/** Returns an IPv4 subnet as NAT64 presents it. */
export function throughNat64(cidr: string): string | undefined {
  const block = parseBlock(cidr)
  if (block?.bits !== 32) return undefined
  return formatBlock(blockOf(128, (0x64_ff9bn << 96n) | block.first, 96 + block.prefixLength))
}

/** Returns the IPv4 address that a NAT64 address embeds, or else the address itself. */
export function behindNat64(address: string): string {
  const parsed =
    address.startsWith('64:ff9b:') && isWithin(address, nat64Range) && parseAddress(address)
  return parsed ? formatAddress({ bits: 32, value: parsed.value & 0xffff_ffffn }) : address
}

/** Returns whether a subnet is entirely outside the private and special ranges. */
export function isPublic(cidr: string): boolean {
  if (isIpv6(cidr) && !cidrsOverlap(cidr, globalRange6)) return false
  return ![...privateRanges, ...specialRanges].some((range) => cidrsOverlap(cidr, range))
}
