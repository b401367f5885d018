/** An uplink's link as its object tells it, and the networks that leave by it. Pure. */
import {
  type Cidr,
  formatCidr,
  formatIp,
  formatIpv6,
  networkOf,
  overlaps,
  parseCidr,
} from '../../packet/address.ts'
import {
  type Cidr6,
  formatCidr6,
  networkOf6,
  overlaps6,
  parseCidr6,
} from '../../packet/address6.ts'
import type { Network, Uplink } from '../../topology/model.ts'
import type { Reader } from '../../topology/store/store.ts'
import { GatewayError } from '../error.ts'

/** Networks that may leave through our uplink of a router: its own, and those of its tenants. */
export function servedNetworks(reader: Reader, router: string): readonly Network[] {
  return reader
    .list('network')
    .filter((one) => isServed(one) && (one.provider === router || one.router === router))
}

/** Whether a network leaves through an uplink. Tenants do by IPv4, or by that, too. */
export function isServed(network: Network): boolean {
  if (network.internal || network.gatewayMode !== 'virtual') return false
  const leavesBy6 = network.subnets6.some(({ gateway }) => gateway !== undefined)
  return network.subnets.length > 0 || (leavesBy6 && network.provider === undefined)
}

/** The host's address on the link. */
export function hostIp(uplink: Uplink): string {
  return formatIp(toCidr(uplink.hostAddress).address)
}

/** The router's address on the link: the /30's other host. */
export function routerAddressOf(uplink: Uplink): string {
  return formatIp(networkOf(toCidr(uplink.hostAddress)) + 2)
}

/** Networks are compared with each other again and again: what their text means is kept. */
const parsed = new Map<string, Cidr>()
const parsedMax = 10_000

/** A network that the schema has checked. */
export function toCidr(text: string): Cidr {
  const known = parsed.get(text)
  if (known !== undefined) return known
  const cidr = parseCidr(text)
  if (cidr === undefined) throw new GatewayError('FAILED', `${text} is not an IPv4 network`)
  if (parsed.size >= parsedMax) parsed.clear()
  parsed.set(text, cidr)
  return cidr
}

/** Whether an address or network, as text, is of IPv6. */
export function isIpv6(text: string): boolean {
  return text.includes(':')
}

/** `10.1.0.0/24` of `10.1.0.1/24`, and the same of IPv6. */
export function subnetOf(text: string): string {
  if (isIpv6(text)) {
    const cidr = toCidr6(text)
    return formatCidr6({ address: networkOf6(cidr), prefixLength: cidr.prefixLength })
  }
  const cidr = toCidr(text)
  return formatCidr({ address: networkOf(cidr), prefixLength: cidr.prefixLength })
}

/** The address of `10.1.0.5/24` or `fd00::5/64`. */
export function addressOf(text: string): string {
  return isIpv6(text) ? formatIpv6(toCidr6(text).address) : formatIp(toCidr(text).address)
}

/** The network of one address: `10.1.0.5/32`, `fd00::5/128`. */
export function hostCidr(address: string): string {
  return `${address}/${isIpv6(address) ? 128 : 32}`
}

/** The prefix length of a network of either family. */
export function lengthOf(subnet: string): number {
  return Number(subnet.split('/')[1])
}

/** Whether two networks share an address; of two families never. */
export function meets(a: string, b: string): boolean {
  if (isIpv6(a) !== isIpv6(b)) return false
  return isIpv6(a) ? overlaps6(toCidr6(a), toCidr6(b)) : overlaps(toCidr(a), toCidr(b))
}

/** Whether an address is in a subnet, both as text. */
export function isWithin(address: string, subnet: string): boolean {
  return meets(hostCidr(address), subnet)
}

function toCidr6(text: string): Cidr6 {
  const cidr = parseCidr6(text)
  if (cidr !== undefined) return cidr
  throw new GatewayError('FAILED', `${text} is not an IPv6 network`)
}
