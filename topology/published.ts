/**
 * The host addresses on which a port is published. `publication.hostAddress` is one address or a wildcard:
 *
 *   0.0.0.0     all addresses; IPv6 needs TCP or a container with IPv6
 *   0.0.0.0/0   all IPv4 addresses: the user named 0.0.0.0, or the container's IPv6 egress is on another network
 *   ::          all IPv6 addresses: the user named ::, or the container's IPv4 egress is on another network
 */
import { parseIp, parseIpv6 } from '../packet/address.ts'

/** The wildcard for both address families. */
export const everyAddress = '0.0.0.0'
/** The wildcard for IPv4 only. */
export const everyIpv4 = '0.0.0.0/0'
/** The wildcard for IPv6 only. */
export const everyIpv6 = '::'
/** The IPv6 loopback address. Its packets never leave the host, so its ports cannot be forwarded. */
export const loopback6 = '::1'

/** A set of host addresses. */
export interface AddressScope {
  readonly ipv4: boolean
  readonly ipv6: boolean
  /** A single address, or undefined for all addresses of the families. */
  readonly address: string | undefined
}

/** Returns the addresses that a host address or wildcard covers. Invalid text covers neither family. */
export function scopeOf(hostAddress: string): AddressScope {
  if (hostAddress === everyAddress || hostAddress === '')
    return { ipv4: true, ipv6: true, address: undefined }
  if (hostAddress === everyIpv4) return { ipv4: true, ipv6: false, address: undefined }
  if (hostAddress === everyIpv6) return { ipv4: false, ipv6: true, address: undefined }
  return {
    ipv4: parseIp(hostAddress) !== undefined,
    ipv6: parseIpv6(hostAddress) !== undefined,
    address: hostAddress,
  }
}

/** Returns a host address as Docker writes it, which is the same for both IPv4 wildcards. */
export function withoutScope(hostAddress: string): string {
  return hostAddress === everyIpv4 ? everyAddress : hostAddress
}

/** Returns whether two host addresses or wildcards share an address. */
export function hostAddressesOverlap(a: string, b: string): boolean {
  const scope = scopeOf(a)
  const other = scopeOf(b)
  if (!(scope.ipv4 && other.ipv4) && !(scope.ipv6 && other.ipv6)) return false
  return (
    scope.address === undefined || other.address === undefined || scope.address === other.address
  )
}

/** Orders host addresses for matching: single addresses, then one-family wildcards, then the full wildcard. */
export function compareScope(a: string | undefined, b: string | undefined): number {
  return rankOf(a) - rankOf(b)
}

function rankOf(hostAddress: string | undefined): number {
  const { ipv4, ipv6, address } = scopeOf(hostAddress ?? everyAddress)
  if (address !== undefined) return 0
  return ipv4 && ipv6 ? 2 : 1
}
