/**
 * The rules in the two chains of an uplink's port. Routed addresses (routed-subnet.ts) pass unchanged. All
 * other addresses are translated to the router's address on the link, so subnets may overlap.
 *
 *   in:  routed addresses ▸ replies ▸ hairpin ▸ published ports ▸ the host
 *   out: routed addresses ▸ replies from published ports ▸ replies to the host ▸ SNAT for the rest
 */

import { protoIcmp, protoIcmpv6, protoTcp, protoUdp } from '../../packet/extract.ts'
import { hostCidr, isIpv6, isWithin } from '../../topology/cidr.ts'
import type { Condition, Rule, RuleAction } from '../../topology/model.ts'
import { uplinkChains } from '../../topology/uplink.ts'
import type { EndpointEgress, RoutedAddresses } from './egress.ts'
import type { LinkPortMapping } from './port-mapping.ts'
import type { RoutedSubnet } from './routed-subnet.ts'

/** The router's address on the link, and the address at its other end. */
export interface LinkAddresses {
  readonly inside: string
  readonly outside: string
}

/** The port id and the addresses of a link. */
export interface LinkEnds extends LinkAddresses {
  readonly id: string
  /** Undefined if no network behind the link has IPv6. */
  readonly link6?: LinkAddresses | undefined
}

/** An inclusive range of transport ports. */
export interface PortRange {
  readonly first: number
  readonly last: number
}

/** The default SNAT port range. It excludes the well-known ports, which are often published. */
const ports: PortRange = { first: 1024, last: 65_535 }
/** With these, a privileged source port stays privileged, as NFS exports with `secure` require. */
export const allPorts: PortRange = { first: 1, last: 65_535 }
const protocols = { icmp: protoIcmp, tcp: protoTcp, udp: protoUdp, icmpv6: protoIcmpv6 } as const
/** The position of the first NAT rule of either family. The rules for routed addresses have lower positions. */
export const translated = 100_000
/** The first position of each kind of rule. A position is unique in its chain. */
const positions = {
  override: 1_000,
  perOverride: 8,
  internal: 66_000,
  vip: 70_000,
  single: 80_000,
  subnet: 90_000,
} as const
/** The echo types of ICMP (RFC 792) and ICMPv6 (RFC 4443). */
const echoTypes = { echo: 8, 'echo-reply': 0 } as const
const echoTypes6 = { echo: 128, 'echo-reply': 129 } as const

/** Returns the IPv4 NAT rules of a link's chains. */
export function uplinkRules(
  ends: LinkEnds,
  mappings: readonly LinkPortMapping[],
  sourcePorts = ports,
): readonly Rule[] {
  return [
    ...inboundRules(ends),
    ...publishedRules(ends, mappings),
    ...outboundRules(ends, sourcePorts),
  ]
}

/** Returns the rules that exempt routed addresses from NAT. The host masquerades their external traffic. */
export function routedRules(
  ends: LinkEnds,
  { subnets, overrides }: RoutedAddresses,
  gateways: readonly RoutedSubnet[],
  mappings: readonly LinkPortMapping[],
): readonly Rule[] {
  const chains = uplinkChains(ends.id)
  const inbound = ruleFactory(chains.inbound)
  const outbound = ruleFactory(chains.outbound)
  const pass = (name: string, position: number, address: string): readonly Rule[] => [
    inbound(name, position, { dst: { is: address } }, { kind: 'accept' }),
    outbound(name, position, { src: { is: address } }, { kind: 'accept' }),
  ]
  const textOf = (subnet: string) => subnet.replace('/', '-')
  // A VIP is a DNAT target of the link even in a routed subnet, so its replies need reverse DNAT.
  const published = new Set(mappings.flatMap(({ address }) => address ?? []))
  const vips = [...published].filter(
    (address) =>
      subnets.some((subnet) => isWithin(address, subnet)) &&
      !overrides.some((override) => override.address === address),
  )
  return [
    ...gateways
      .filter(({ hostOnly }) => hostOnly === 'replies')
      .flatMap(({ subnet }, at) => replyOnlyRules(ends, subnet, positions.internal + 3 * at)),
    ...vips.map((address, at) =>
      outbound(
        `answers-of-${address}`,
        positions.vip + at,
        { src: { is: hostCidr(address) } },
        { kind: 'reverseDnat', verdict: 'accept' },
      ),
    ),
    ...subnets.flatMap((subnet, at) =>
      pass(`subnet-${textOf(subnet)}`, positions.subnet + at, subnet),
    ),
    ...overrides.flatMap((override, at) => {
      if (override.mode === 'nat')
        return natEndpointRules(
          ends,
          override,
          positions.override + at * positions.perOverride,
          gateways,
        )
      const name = isIpv6(override.address) ? 'own6-of' : 'own-of'
      return pass(`${name}-${override.endpoint}`, positions.single + at, hostCidr(override.address))
    }),
  ]
}

/** The part of the id that marks the rule that drops an internal network's connections to the host. */
export const internalRuleName = 'internal'

/** Returns the rules that let an internal network reply to its host, but not connect to it. */
function replyOnlyRules({ id }: LinkEnds, subnet: string, position: number): readonly Rule[] {
  const chains = uplinkChains(id)
  const inbound = ruleFactory(chains.inbound)
  const outbound = ruleFactory(chains.outbound)
  const name = subnet.replace('/', '-')
  const inSubnet = { is: subnet }
  const accept = { kind: 'accept' } as const
  return [
    inbound(`host-to-${name}`, position, { dst: inSubnet, flow: forward }, accept),
    outbound(`replies-of-${name}`, position, { src: inSubnet, flow: { is: 'return' } }, accept),
    // Later fragments have no ports. The host discards them unless their first fragment was a reply.
    outbound(
      `fragments-of-${name}`,
      position + 1,
      { src: inSubnet, fragments: 'nonHeader' },
      accept,
    ),
    outbound(`${internalRuleName}-${name}`, position + 2, { src: inSubnet }, { kind: 'drop' }),
  ]
}

/**
 * Returns the rules for an endpoint that keeps using NAT in a routed subnet. Traffic to its gateway address
 * on the host was never translated and stays so. The same holds for pings, which flows cannot distinguish.
 */
function natEndpointRules(
  { id, link6, ...link4 }: LinkEnds,
  { endpoint, address }: EndpointEgress,
  position: number,
  gateways: readonly RoutedSubnet[],
): readonly Rule[] {
  const rule = ruleFactory(uplinkChains(id).outbound)
  const isV6 = isIpv6(address)
  const link = isV6 ? link6 : link4
  if (link === undefined) return []
  const src = { is: hostCidr(address) }
  const accept = { kind: 'accept' } as const
  const gateway = gateways.find(({ subnet }) => isWithin(address, subnet))?.gateway
  const protocol = { is: isV6 ? protocols.icmpv6 : protocols.icmp }
  const lines: readonly (readonly [string, Condition, RuleAction])[] = [
    ...(gateway === undefined
      ? []
      : [['gateway', { src, dst: { is: hostCidr(gateway) } }, accept] as const]),
    ...Object.entries(isV6 ? echoTypes6 : echoTypes).map(([name, type]) => {
      const srcPorts = { is: { first: type, last: type } }
      return [name, { src, protocol, srcPorts }, accept] as const
    }),
    ['answers', { src }, { kind: 'reverseDnat', verdict: 'continue' }],
    ['host', { src, dst: { is: hostCidr(link.outside) }, flow: { is: 'return' } }, accept],
  ]
  const last = isV6 ? 'link6-of' : 'link-of'
  return [
    ...lines.map(([name, condition, action], at) =>
      rule(`${name}${isV6 ? 6 : ''}-of-${endpoint}`, position + at, condition, action),
    ),
    rule(
      `${last}-${endpoint}`,
      position + positions.perOverride - 1,
      { src },
      snatTo(link.inside, 'accept', allPorts),
    ),
  ]
}

function inboundRules({ id, inside, outside }: LinkEnds): readonly Rule[] {
  const chains = uplinkChains(id)
  const rule = ruleFactory(chains.inbound)
  const toLink = { dst: { is: `${inside}/32` } }
  return [
    rule('answers', translated + 1, undefined, { kind: 'reverseSnat', verdict: 'accept' }),
    // Hairpin NAT: when a container connects to a port published by its router, the reply must cross the
    // link.
    rule('hairpin', translated + 2, { src: { is: `${inside}/32` } }, snatTo(outside, 'continue')),
    // Non-first fragments have no ports and would match none of the following rules.
    rule(
      'fragments',
      translated + 3,
      { ...toLink, fragments: 'nonHeader' },
      dnatTo(inside, undefined),
    ),
    // A separate chain keeps egress flows from depending on the port mappings.
    rule('published', translated + 4, toLink, { kind: 'jump', chain: chains.published }),
    // The flow condition tracks the connection, so that its replies are recognized.
    rule(
      'host',
      translated + 5,
      { src: { is: `${outside}/32` }, dst: { is: `${inside}/32`, not: true }, flow: forward },
      { kind: 'accept' },
    ),
  ]
}

function publishedRules(
  { id, inside }: LinkEnds,
  mappings: readonly LinkPortMapping[],
): readonly Rule[] {
  const rule = ruleFactory(uplinkChains(id).published)
  return mappings.flatMap(({ protocol, linkPort, address, port }) => {
    if (protocol === 'sctp' || address === undefined) return []
    const condition = { dst: { is: `${inside}/32` }, ...portCondition(protocol, linkPort) }
    const position = portPosition(protocol, linkPort)
    return rule(`${protocol}-${linkPort}`, position, condition, dnatTo(address, port))
  })
}

function outboundRules({ id, inside, outside }: LinkEnds, sourcePorts: PortRange): readonly Rule[] {
  const rule = ruleFactory(uplinkChains(id).outbound)
  const fromLink = { src: { is: `${inside}/32` } }
  const toHost = { dst: { is: `${outside}/32` } }
  return [
    rule('answers', translated + 1, undefined, { kind: 'reverseDnat', verdict: 'continue' }),
    rule('hairpin', translated + 2, fromLink, { kind: 'reverseSnat', verdict: 'accept' }),
    rule('own', translated + 3, fromLink, { kind: 'accept' }),
    rule(
      'host-fragments',
      translated + 4,
      { ...toHost, fragments: 'nonHeader' },
      { kind: 'accept' },
    ),
    rule('host', translated + 5, { ...toHost, flow: { is: 'return' } }, { kind: 'accept' }),
    rule('way-out', translated + 6, undefined, snatTo(inside, 'accept', sourcePorts)),
  ]
}

const forward = { is: 'forward' } as const

type Verdict = 'accept' | 'continue'

/** Returns the condition that matches packets to a published port. */
export function portCondition(protocol: 'tcp' | 'udp', port: number): Condition {
  return { protocol: { is: protocols[protocol] }, dstPorts: { is: { first: port, last: port } } }
}

/** Returns the position of the rule for a published port. */
export function portPosition(protocol: 'tcp' | 'udp', port: number): number {
  return (protocol === 'udp' ? 0x1_0000 : 0) + port
}

/** Returns an SNAT action to an address and a port range. */
export function snatTo(address: string, verdict: Verdict, range = ports): RuleAction {
  return { kind: 'snat', targets: [{ first: address, last: address, ports: range }], verdict }
}

/** Returns a DNAT action to an address and, optionally, a port. */
export function dnatTo(address: string, port: number | undefined): RuleAction {
  const target = { first: address, last: address }
  const targets =
    port === undefined ? [target] : [{ ...target, ports: { first: port, last: port } }]
  return { kind: 'dnat', targets, verdict: 'accept' }
}

/** Returns a function that creates rules for a chain. */
export function ruleFactory(chain: string) {
  return (
    name: string,
    position: number,
    condition: Condition | undefined,
    action: RuleAction,
  ): Rule => ({
    id: `${chain}-${name}`,
    chain,
    position,
    ...(condition !== undefined && { condition }),
    action,
  })
}
