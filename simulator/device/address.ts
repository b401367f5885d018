/** Queries on the addresses of a router port. */
import { type Cidr, contains } from '../../packet/address.ts'
import { commonBits, equalWords6, type Words6 } from '../../packet/address6.ts'
import type { PortAddress6, VirtualRouterPort } from './device.ts'

/** Returns whether the port has an IPv4 address. */
export function hasAddress(port: VirtualRouterPort, address: number): boolean {
  for (const cidr of port.addresses) if (cidr.address === address) return true
  return false
}

/** Returns whether an IPv4 address is in one of the port's subnets, or is declared to be on its link. */
export function sharesLink(port: VirtualRouterPort, address: number): boolean {
  for (const cidr of port.addresses) if (contains(cidr, address)) return true
  return port.onLink.includes(address)
}

/** Returns the source for packets to `address`: the port's address in that subnet, or else its first address. */
export function sourceFor(port: VirtualRouterPort, address: number): Cidr | undefined {
  return port.addresses.find((cidr) => contains(cidr, address)) ?? port.addresses[0]
}

/** Returns whether the port has an IPv6 address. */
export function hasAddress6({ ipv6 }: VirtualRouterPort, words: Words6): boolean {
  return ipv6?.addresses.some((own) => equalWords6(own.words, words)) === true
}

/** Returns whether an IPv6 address is in one of the port's subnets, including the link-local subnet. */
export function sharesLink6({ ipv6 }: VirtualRouterPort, words: Words6): boolean {
  if (ipv6 === undefined) return false
  return (
    ipv6.addresses.some((own) => isIn(own, words)) ||
    ipv6.onLink.some((neighbor) => equalWords6(neighbor, words))
  )
}

/** The IPv6 equivalent of `sourceFor`. */
export function sourceFor6({ ipv6 }: VirtualRouterPort, words: Words6): PortAddress6 | undefined {
  return ipv6?.addresses.find((own) => isIn(own, words)) ?? ipv6?.addresses[0]
}

function isIn({ words, prefixLength }: PortAddress6, other: Words6): boolean {
  return commonBits(words, 0, other) >= prefixLength
}
