/** A host's DNS proxy in the topology: its port, its clients and their aliases (simulator/service/dns-proxy.ts). */

import type { Words6 } from '../../packet/address6.ts'
import { canonicalAddress } from '../cidr.ts'
import type { Endpoint, Network } from '../model.ts'
import { dnsProxyAddress, dnsProxyAddress6 } from './list.ts'

/** `dnsProxyAddress` as a number. */
export const dnsProxyIp = 0xa9fe_0035
/** `dnsProxyAddress6` as words. */
export const dnsProxyIp6: Words6 = [0xfd6d_6964, 0x006f_0000, 0, 0x53]
/** The UDP and TCP port of DNS. */
export const dnsPort = 53
/** The source ports of the proxy's queries from a container's address. They are above Linux's ephemeral ports. */
export const relayPorts = { first: 0xf000, last: 0xffff } as const
/** The MAC address of the proxy's interface. */
export const dnsProxyMac = 0x02a8_9cde_3929

/** The host's resolver configuration. */
export const resolvConf = '/etc/resolv.conf'

/** Returns whether an address is one of the proxy's. */
export function isDnsProxyAddress(text: string): boolean {
  return [dnsProxyAddress, dnsProxyAddress6].includes(canonicalAddress(text))
}

/** Returns the address at which an endpoint reaches the proxy. */
export function dnsProxyAddressFor(endpoint: Pick<Endpoint, 'address' | 'address6'>): string {
  return endpoint.address === undefined && endpoint.address6 !== undefined
    ? dnsProxyAddress6
    : dnsProxyAddress
}

/** Returns the id of the port of a host's proxy, which is also the id of that port's bridge. */
export function dnsProxyPortId(host: string): string {
  return `dns-proxy:${host}`
}

/** Returns the IPv6 alias of the port with a tunnel key. The IPv4 alias is that of topology/metadata.ts. */
export function alias6Of(tunnelKey: number): Words6 {
  return [0xfd6d_6964, 0x006f_0001, 0, tunnelKey]
}

/**
 * Returns whether the proxy serves an endpoint. `siblings` are the other endpoints of its container, because Docker
 * may report the DNS servers for only one of them. Nothing may leave an internal network, not even a query.
 */
export function isDnsClient(
  endpoint: Endpoint,
  siblings: readonly Endpoint[],
  network: Pick<Network, 'internal'> | undefined,
): boolean {
  if (network?.internal !== false) return false
  if (endpoint.policy?.egress !== undefined) return true
  return [endpoint, ...siblings].some((attachment) => attachment.usesDnsProxy === true)
}
