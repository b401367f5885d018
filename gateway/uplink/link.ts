/** The addresses of an uplink, and the networks that use it. */
import { type Cidr, formatIp, networkOf, parseCidr } from '../../packet/address.ts'
import type { Network, Uplink } from '../../topology/model.ts'
import type { Reader } from '../../topology/store/store.ts'
import { GatewayError } from '../error.ts'

/** Returns the networks that may use a router's uplink: the networks of the router and of its tenants. */
export function servedNetworks(reader: Reader, router: string): readonly Network[] {
  return reader
    .list('network')
    .filter((one) => isServed(one) && (one.provider === router || one.router === router))
}

/** Returns whether a network uses an uplink. A tenant network needs an IPv4 subnet for that. */
export function isServed(network: Network): boolean {
  if (network.internal || network.gatewayMode !== 'virtual') return false
  const hasIpv6Egress = network.subnets6.some(({ gateway }) => gateway !== undefined)
  return network.subnets.length > 0 || (hasIpv6Egress && network.provider === undefined)
}

/** Returns the host's address on the link. */
export function hostIp(uplink: Uplink): string {
  return formatIp(toCidr(uplink.hostAddress).address)
}

/** Returns the router's address on the link, which is the second host address of the /30. */
export function routerAddressOf(uplink: Uplink): string {
  return formatIp(networkOf(toCidr(uplink.hostAddress)) + 2)
}

/** Parses an IPv4 CIDR that a schema has already validated. */
export function toCidr(text: string): Cidr {
  const cidr = parseCidr(text)
  if (cidr === undefined) throw new GatewayError('FAILED', `${text} is not a valid IPv4 subnet`)
  return cidr
}

/** Returns the subnets of a network that leave through an uplink. An IPv6 subnet needs a gateway for that. */
export function egressSubnets(network: Network): Network['subnets'] {
  if (!isServed(network)) return []
  return [...network.subnets, ...network.subnets6.filter(({ gateway }) => gateway !== undefined)]
}
