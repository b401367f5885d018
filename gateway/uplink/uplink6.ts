/**
 * IPv6 on an uplink: link addresses derived from the IPv4 addresses, and NAT66 for addresses that are not
 * routed (routed-subnet.ts). It is enabled when a network of the router has IPv6. Tenants behind a provider
 * are not supported.
 */

import { formatIpv6, parseIp } from '../../packet/address.ts'
import { isIpv6 } from '../../topology/cidr.ts'
import { hostOnlySubnets } from '../../topology/host-access.ts'
import type { Condition, RouterPort, Rule, Uplink } from '../../topology/model.ts'
import type { Draft, Reader } from '../../topology/store/store.ts'
import { uplinkChains, uplinkRoute } from '../../topology/uplink.ts'
import { defaultWeight } from './addressing.ts'
import { attachedNetworks, hostIp, hostOnlyNetworks, routerAddressOf, routesOf } from './link.ts'
import type { LinkPortMapping } from './port-mapping.ts'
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
  return { inside: embed(routerAddressOf(uplink)), outside: embed(hostIp(uplink)) }
}

function hasEgress6(reader: Reader, { router }: Uplink): boolean {
  return attachedNetworks(reader, router).some(({ subnets6 }) =>
    subnets6.some(({ gateway }) => gateway !== undefined),
  )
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
    ...mappings.flatMap((one) => publishedRule6(chains.published, toLink, one)),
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

/** Returns whether the IPv6 default route is in the desired state. */
export function hasDesiredRoute6(
  reader: Reader,
  uplink: Uplink,
  link: LinkAddresses | undefined,
): boolean {
  const hasManagedRoute = reader.get('route', routeId(uplink)) !== undefined
  return hasManagedRoute === (link !== undefined && needsDefaultRoute6(reader, uplink))
}

/** Creates or removes the IPv6 default route. */
export function completeRoute6(
  draft: Draft,
  uplink: Uplink,
  link: LinkAddresses | undefined,
): void {
  if (hasDesiredRoute6(draft, uplink, link)) return
  if (link === undefined || !needsDefaultRoute6(draft, uplink)) {
    draft.delete('route', routeId(uplink))
    return
  }
  draft.put('route', {
    id: routeId(uplink),
    router: uplink.router,
    src: anywhere6,
    dst: anywhere6,
    action: 'port',
    port: uplink.id,
    gateway: link.outside,
    weight: defaultWeight,
  })
}

function routeId({ id }: { readonly id: string }): string {
  return `${uplinkRoute(id)}6`
}

/** Returns whether a network needs IPv6 egress, and the router has no IPv6 default route but those of its uplinks. */
function needsDefaultRoute6(reader: Reader, uplink: Uplink): boolean {
  if (!hasEgress6(reader, uplink)) return false
  return !routesOf(reader, uplink.router).some(
    (route) =>
      route.dst === anywhere6 &&
      route.src === anywhere6 &&
      (route.port === undefined || route.id !== routeId({ id: route.port })),
  )
}
