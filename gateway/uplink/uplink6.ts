/**
 * IPv6 on an uplink: link addresses derived from the IPv4 addresses, and NAT66 for addresses that are not
 * routed (routed-subnet.ts). It is enabled when a network of the router or of a tenant has IPv6. A tenant link
 * (tenant.ts) uses the same addresses and rules.
 */

import { formatIpv6, parseIp } from '../../packet/address.ts'
import { isIpv6 } from '../../topology/cidr.ts'
import { hostOnlySubnets } from '../../topology/host-access.ts'
import type { Condition, Network, RouterPort, Rule, Uplink } from '../../topology/model.ts'
import type { Draft, Reader } from '../../topology/store/store.ts'
import { uplinkChains, uplinkRoute } from '../../topology/uplink.ts'
import { defaultWeight } from './addressing.ts'
import { hostIp, hostOnlyNetworks, routerAddressOf, routesOf, servedNetworks } from './link.ts'
import type { LinkPortMapping } from './port-mapping.ts'
import { egressesViaProvider } from './select.ts'
import { tenantPortOf } from './tenant-address.ts'
import type { PortRange } from './uplink-rule.ts'
import {
  dnatTo,
  type LinkAddresses,
  portCondition,
  portPosition,
  ruleFactory,
  snatTo,
  translated,
} from './uplink-rule.ts'

/** A unique local prefix (RFC 4193) that Docker's default address pools do not use. */
const prefix = 0xfd6d_6964_6fffn << 80n
const prefixLength = 126
const anywhere6 = '::/0'

/** Returns the link's IPv6 addresses, or undefined if no network behind the uplink has IPv6. */
export function link6Of(reader: Reader, uplink: Uplink): LinkAddresses | undefined {
  const hostOnly = hostOnlyNetworks(reader, uplink.host, uplink.router).flatMap(hostOnlySubnets)
  if (!hasEgress6(reader, uplink) && !hostOnly.some(({ subnet }) => isIpv6(subnet)))
    return undefined
  return derived6({ inside: routerAddressOf(uplink), outside: hostIp(uplink) })
}

/** Returns the IPv6 addresses that correspond to a link's IPv4 addresses. */
export function derived6({ inside, outside }: LinkAddresses): LinkAddresses {
  return { inside: embed(inside), outside: embed(outside) }
}

function hasEgress6(reader: Reader, { router }: Uplink): boolean {
  const hasTenantLink6 = (tenant = '') => tenantPortOf(reader, tenant)?.addresses6 !== undefined
  return servedNetworks(reader, router).some((network) =>
    network.router === router ? hasGateway6(network) : hasTenantLink6(network.router),
  )
}

/** Returns whether a network has IPv6 with a gateway. */
export function hasGateway6({ subnets6 }: Network): boolean {
  return subnets6.some(({ gateway }) => gateway !== undefined)
}

/** Returns an address with the prefix length of the link. */
export function cidr6Of(address: string): string {
  return `${address}/${prefixLength}`
}

function embed(address: string): string {
  return formatIpv6(prefix | BigInt(parseIp(address) ?? 0))
}

/** Returns the router's port with the link's IPv6 configuration, or without any if `link` is undefined. */
export function withLink6(
  port: RouterPort,
  uplink: Uplink,
  link: LinkAddresses | undefined,
): RouterPort {
  const { addresses6: _, neighbors6: __, ...rest } = port
  if (link === undefined) return rest
  return {
    ...rest,
    addresses6: [cidr6Of(link.inside)],
    neighbors6: [{ address: link.outside, mac: uplink.hostMac }],
  }
}

/** Returns the additional rules for IPv6. The reverse NAT rules of `uplinkRules` cover both families. */
export function uplinkRules6(
  id: string,
  link: LinkAddresses | undefined,
  mappings: readonly LinkPortMapping[],
  sourcePorts?: PortRange,
): readonly Rule[] {
  if (link === undefined) return []
  const chains = uplinkChains(id)
  const toLink = { dst: { is: `${link.inside}/128` } }
  const fromLink = { src: { is: `${link.inside}/128` } }
  const inbound = ruleFactory(chains.inbound)
  const outbound = ruleFactory(chains.outbound)
  return [
    inbound('hairpin6', translated + 11, fromLink, snatTo(link.outside, 'continue')),
    inbound(
      'fragments6',
      translated + 12,
      { ...toLink, fragments: 'nonHeader' },
      dnatTo(link.inside, undefined),
    ),
    inbound('published6', translated + 13, toLink, { kind: 'jump', chain: chains.published }),
    ...mappings.flatMap((mapping) => publishedRule6(chains.published, toLink, mapping)),
    outbound('hairpin6', translated + 10, fromLink, { kind: 'reverseSnat', verdict: 'accept' }),
    outbound('own6', translated + 11, fromLink, { kind: 'accept' }),
    outbound('link6', translated + 12, { src: { is: 'fe80::/10' } }, { kind: 'accept' }),
    outbound('way-out6', translated + 13, undefined, snatTo(link.inside, 'accept', sourcePorts)),
  ]
}

function publishedRule6(
  chain: string,
  toLink: Condition,
  { protocol, linkPort, address6, port }: LinkPortMapping,
): readonly Rule[] {
  if (protocol === 'sctp' || address6 === undefined) return []
  const condition = { ...toLink, ...portCondition(protocol, linkPort) }
  const position = ipv6PositionOffset + portPosition(protocol, linkPort)
  const rule = ruleFactory(chain)
  return [rule(`${protocol}-${linkPort}-6`, position, condition, dnatTo(address6, port))]
}

const ipv6PositionOffset = 0x2_0000

/** The port of an IPv6 default route, which is an uplink or a tenant link. */
interface Exit {
  readonly id: string
  readonly router: string
}

/** Returns whether the IPv6 default route is in the desired state. It exists if `gateway` is defined. */
export function hasDesiredRoute6(reader: Reader, exit: Exit, gateway: string | undefined): boolean {
  return reader.get('route', routeId(exit))?.gateway === gateway
}

/** Creates or removes the IPv6 default route. */
export function completeRoute6(draft: Draft, exit: Exit, gateway: string | undefined): void {
  if (hasDesiredRoute6(draft, exit, gateway)) return
  const id = routeId(exit)
  const { router } = exit
  const route = { id, router, src: anywhere6, dst: anywhere6, port: exit.id, weight: defaultWeight }
  if (gateway === undefined) draft.delete('route', id)
  else draft.put('route', { ...route, action: 'port', gateway })
}

function routeId({ id }: { readonly id: string }): string {
  return `${uplinkRoute(id)}6`
}

/** Returns the gateway of an uplink's IPv6 default route, or undefined if it must have none. */
export function gateway6Of(
  reader: Reader,
  uplink: Uplink,
  link: LinkAddresses | undefined,
): string | undefined {
  const { router } = uplink
  if (link === undefined || !hasEgress6(reader, uplink) || hasOperatorDefault6(reader, router))
    return undefined
  const usesProvider =
    tenantPortOf(reader, router)?.addresses6 !== undefined && egressesViaProvider(reader, router)
  return usesProvider ? undefined : link.outside
}

/** Returns whether a router has an IPv6 default route other than those of its uplinks and its tenant link. */
export function hasOperatorDefault6(reader: Reader, router: string): boolean {
  return routesOf(reader, router).some(
    ({ id, src, dst, port }) =>
      dst === anywhere6 &&
      src === anywhere6 &&
      (port === undefined || id !== routeId({ id: port })),
  )
}
