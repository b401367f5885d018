/** Automatic membership in the default tunnel zone, which connects all hosts. */

import { isDeepStrictEqual } from 'node:util'
import { wireGuardInterface } from '../../names/interface-name.ts'
import { contains, networkOf, parseCidr, parseIp, parseIpv6 } from '../../packet/address.ts'
import { contains6, parseCidr6 } from '../../packet/address6.ts'
import type { Host } from '../../topology/model.ts'
import { zoneMemberId } from '../../topology/schema/host.ts'
import type { Draft } from '../../topology/store/store.ts'

/** The id and name of the zone. The first host creates the zone, and no agent changes it afterwards. */
export const defaultZone = 'default'

/** Returns true if the text is an IPv4 or IPv6 address or network. */
export function isUnderlay(text: string): boolean {
  return [parseIp, parseIpv6, parseCidr, parseCidr6].some((parse) => parse(text) !== undefined)
}

/** Returns true if the text is a unicast IPv4 subnet of a suitable size for the addresses inside WireGuard. */
export function isInnerSubnet(text: string): boolean {
  const cidr = parseCidr(text)
  if (cidr === undefined || cidr.prefixLength < 16 || cidr.prefixLength > 28) return false
  const first = cidr.address >>> 24
  return networkOf(cidr) === cidr.address && first !== 0 && first !== 127 && first < 224
}

/** Returns the host's address that matches the underlay setting, or undefined if there is none. */
export function underlayAddress({ interfaces = [] }: Host, underlay: string): string | undefined {
  const own = interfaces
    .filter(({ name }) => name !== wireGuardInterface)
    .flatMap(({ addresses }) => addresses)
    .map((cidr) => cidr.split('/')[0])
  return own.find((address) => address !== undefined && isIn(address, underlay))
}

function isIn(address: string, underlay: string): boolean {
  const ipv4 = parseIp(address)
  const ipv6 = parseIpv6(address)
  const network = parseCidr(underlay)
  const network6 = parseCidr6(underlay)
  if (ipv4 !== undefined)
    return network === undefined ? parseIp(underlay) === ipv4 : contains(network, ipv4)
  if (ipv6 === undefined) return false
  return network6 === undefined ? parseIpv6(underlay) === ipv6 : contains6(network6, ipv6)
}

/** An address of the host, and the one at which the other hosts reach it through 1:1 NAT. */
export interface Translation {
  readonly address: string
  readonly advertised?: string | undefined
}

/** Adds the host to the default zone. Returns a description of the problem if that is not possible. */
export function joinDefaultZone(
  draft: Draft,
  host: Host,
  underlay: string,
  nat?: Translation,
): string | undefined {
  const address = underlayAddress(host, underlay)
  if (address === undefined)
    return `no interface has an address in ${underlay}; midonet status has the remedy`
  const zone = draft.get('tunnelZone', defaultZone)
  if (zone === undefined)
    draft.put('tunnelZone', { id: defaultZone, name: defaultZone, encapsulation: 'vxlan' })
  if (zone?.encapsulation === 'gre' && address.includes(':'))
    return `tunnel zone ${defaultZone} uses GRE, which requires IPv4, not ${address}; change MIDONET_UNDERLAY`
  const id = zoneMemberId(defaultZone, host.id)
  const advertised = nat?.address === address ? nat.advertised : undefined
  const place = advertised === undefined ? { address } : { address: advertised, local: address }
  const wanted = { id, zone: defaultZone, host: host.id, ...place }
  if (!isDeepStrictEqual(draft.get('zoneMember', id), wanted)) draft.put('zoneMember', wanted)
  return undefined
}
