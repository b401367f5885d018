/**
 * The host addresses on which a port is published. `publication.hostAddress` is one address or a wildcard:
 *
 *   0.0.0.0     all IPv4 addresses, and all IPv6 addresses if the container has IPv6
 *   0.0.0.0/0   all IPv4 addresses; the container's IPv6 egress is on another network
 *   ::          all IPv6 addresses; the container's IPv4 egress is on another network
 */
import { parseIp, parseIpv6 } from '../packet/address.ts'

export const everyAddress = '0.0.0.0'
export const everyIpv4 = '0.0.0.0/0'
export const everyIpv6 = '::'
/** No packet from or to it leaves the host, so none of its ports can be led elsewhere. */
export const loopback6 = '::1'

/** Addresses of the host, by family. */
export interface Reach {
  readonly ipv4: boolean
  readonly ipv6: boolean
  /** The one address; undefined for every one. */
  readonly address: string | undefined
}

/** What a host address stands for; neither family when it is none. */
export function reachOf(hostAddress: string): Reach {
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

/** Whether two host addresses have one in common. */
export function hostAddressesOverlap(a: string, b: string): boolean {
  const [one, other] = [reachOf(a), reachOf(b)]
  if (!(one.ipv4 && other.ipv4) && !(one.ipv6 && other.ipv6)) return false
  return one.address === undefined || other.address === undefined || one.address === other.address
}

/** Packets are compared with one address first, then with those of a family, then with all. */
export function compareReach(a: string | undefined, b: string | undefined): number {
  return rankOf(a) - rankOf(b)
}

function rankOf(hostAddress: string | undefined): number {
  const { ipv4, ipv6, address } = reachOf(hostAddress ?? everyAddress)
  if (address !== undefined) return 0
  return ipv4 && ipv6 ? 2 : 1
}
