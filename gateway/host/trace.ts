/**
 * The path of a connection's first packet through the host, for `midonet trace` and `midonet flows`. It evaluates
 * the rules of nftables.ts in the order of their hooks, and the kernel does the routing.
 * test/system/docker/differential.test.ts compares the result with real connections.
 *
 *   guard ─▶ published ports ─▶ routing ─▶ forward chain ─▶ masquerading or hairpin NAT
 */

import type { RouteDecision, RouteQuery } from '../../datapath/link.ts'
import { addressOf, hostCidr, isIpv6, isWithin } from '../../topology/cidr.ts'
import { localContainerAddresses } from '../../topology/policy/local-containers.ts'
import { everyAddress, loopback6, scopeOf } from '../../topology/published.ts'
import { hairpinSubnets } from './client-nat.ts'
import type { DesiredPortMapping, DesiredState, DesiredUplink } from './desired.ts'
import { dockerBridgePrefix } from './nft-match.ts'
import type { HostEnvironment } from './nftables.ts'
import { findEgressSource } from './source-address.ts'

/** The first packet of a connection. The ports are 0 for a protocol without ports. */
export interface HostPacket {
  readonly protocol: string
  readonly src: string
  readonly dst: string
  readonly srcPort: number
  readonly dstPort: number
}

/** The rules and routes of a host. */
export interface HostRules {
  readonly state: DesiredState
  readonly environment: HostEnvironment
  readonly route: (query: RouteQuery) => RouteDecision
}

/** The rules of the table `inet midonet` that drop packets. The names appear in the API. */
export type HostDrop = 'foreign-source' | 'tunnel-port' | 'unpublished-port' | 'isolated-network'

/** The end of a packet's path through the host. `packet` is the packet after NAT. */
export type HostOutcome =
  | { readonly kind: 'drop'; readonly rule: HostDrop; readonly egress?: string }
  | { readonly kind: 'no-route'; readonly error: string }
  | { readonly kind: 'local' }
  | { readonly kind: 'external'; readonly egress: string; readonly packet: HostPacket }
  | { readonly kind: 'uplink'; readonly uplink: DesiredUplink; readonly packet: HostPacket }

/** The result of `traceHost`. */
export interface HostTrace {
  readonly mapping: DesiredPortMapping | undefined
  readonly outcome: HostOutcome
}

/** Traces a packet that arrives on the interface `ingress`, or that the host itself sends. */
export function traceHost(
  host: HostRules,
  sent: HostPacket,
  ingress: string | undefined,
): HostTrace {
  const { state, environment, route } = host
  const from = state.uplinks.find((uplink) => uplink.interface === ingress)
  const isFromContainer = from !== undefined || isIsolated(environment, ingress ?? '')
  if (from !== undefined && !isSourceOf(from, sent.src))
    return { mapping: undefined, outcome: { kind: 'drop', rule: 'foreign-source' } }
  if (isFromContainer && (usesTunnelPort(state, sent) || isInner(state, sent.dst)))
    return { mapping: undefined, outcome: { kind: 'drop', rule: 'tunnel-port' } }
  const isToHost = route({ dst: sent.dst }).kind === 'local'
  const mapping = isToHost ? findPortMapping(state, sent) : undefined
  const packet = mapping === undefined ? sent : translate(mapping, sent)
  const decision = route(
    ingress === undefined ? { dst: packet.dst } : { dst: packet.dst, src: packet.src, ingress },
  )
  const end = (outcome: HostOutcome): HostTrace => ({ mapping, outcome })
  if (decision.kind === 'none') return end({ kind: 'no-route', error: decision.error })
  if (decision.kind === 'local') return end({ kind: 'local' })
  const egress = decision.link.name
  const uplink = state.uplinks.find((uplink) => uplink.interface === egress)
  if (uplink !== undefined) {
    if (ingress !== undefined && mapping === undefined)
      return end({ kind: 'drop', rule: 'unpublished-port', egress })
    const src =
      mapping?.judgesClients && ingress !== undefined
        ? judgedSource(uplink, packet.src, isFromContainer)
        : sourceIntoUplink(host, uplink, packet, mapping !== undefined)
    return end({ kind: 'uplink', uplink, packet: { ...packet, src } })
  }
  if (from !== undefined && isIsolated(environment, egress))
    return end({ kind: 'drop', rule: 'isolated-network', egress })
  const own = isFromContainer ? route({ dst: packet.dst }) : undefined
  const src =
    findEgressSource(from?.sources, hostCidr(packet.src)) ??
    (own?.kind === 'unicast' ? own.source : undefined) ??
    packet.src
  return end({ kind: 'external', egress, packet: { ...packet, src } })
}

/** Returns the mapping that applies to a packet for one of the host's addresses. */
export function findPortMapping(
  { portMappings }: DesiredState,
  { protocol, dst, dstPort }: HostPacket,
): DesiredPortMapping | undefined {
  return portMappings.find((mapping) => {
    const { hostAddress = everyAddress, address, address6 } = mapping
    if (mapping.protocol !== protocol || mapping.hostPort !== dstPort) return false
    // The agent proxies ::1, so the kernel applies no DNAT there.
    if (dst === loopback6 || (scopeOf(hostAddress).address ?? dst) !== dst) return false
    return (isIpv6(dst) ? address6 : address) !== undefined
  })
}

/** Applies the DNAT of a mapping that `findPortMapping` has returned. */
export function translate(mapping: DesiredPortMapping, packet: HostPacket): HostPacket {
  const dst = (isIpv6(packet.dst) ? mapping.address6 : mapping.address) ?? packet.dst
  return { ...packet, dst, dstPort: mapping.port }
}

function isSourceOf({ subnets, routerAddress, link6 }: DesiredUplink, src: string): boolean {
  if (src === routerAddress || src === link6?.inside) return true
  return subnets.some(({ subnet }) => isWithin(src, subnet))
}

function usesTunnelPort({ tunnels = [] }: DesiredState, packet: HostPacket): boolean {
  const { protocol, dst, srcPort, dstPort } = packet
  return tunnels.some(
    ({ address, udpPort }) =>
      protocol === 'udp' &&
      isIpv6(address) === isIpv6(dst) &&
      [srcPort, dstPort].includes(udpPort ?? -1),
  )
}

function isInner({ tunnels = [] }: DesiredState, address: string): boolean {
  return tunnels.some(({ innerSubnet }) => innerSubnet && isWithin(address, innerSubnet))
}

/** Returns whether an interface is the bridge of a network that another driver isolates. */
function isIsolated({ closed, lookalikes = [] }: HostEnvironment, name: string): boolean {
  return (
    closed.includes(name) || (name.startsWith(dockerBridgePrefix) && !lookalikes.includes(name))
  )
}

/** Returns the source address with which a forwarded packet reaches a server that has an ingress list. */
function judgedSource(uplink: DesiredUplink, src: string, isFromContainer: boolean): string {
  const isHidden = isFromContainer || hairpinSubnets(uplink).some((subnet) => isWithin(src, subnet))
  return isHidden ? localContainerAddresses[isIpv6(src) ? 'ip6' : 'ip'] : src
}

/** Returns the source address with which a packet enters an uplink. */
function sourceIntoUplink(
  { environment, route }: HostRules,
  uplink: DesiredUplink,
  { src, dst }: HostPacket,
  isPublished: boolean,
): string {
  const linkAddress = isIpv6(dst) ? (uplink.link6?.outside ?? src) : addressOf(uplink.hostCidr)
  const gateways = uplink.subnets.filter(({ gateway }) => gateway !== undefined)
  const neighbors = isIpv6(src) ? [] : (environment.closedSubnets ?? [])
  const direct = (uplink.directClients ?? []).flatMap((client) =>
    client.target === dst ? client.subnet : [],
  )
  const isHairpin =
    isPublished &&
    [...uplink.hairpin, ...direct, ...neighbors].some((subnet) => isWithin(src, subnet))
  if (isHairpin || isWithin(src, '127.0.0.0/8'))
    return gateways.find(({ subnet }) => isWithin(dst, subnet))?.gateway ?? linkAddress
  if (isPublished || !uplink.isShared || gateways.some(({ gateway }) => gateway === src)) return src
  return route({ dst: src }).kind === 'local' ? linkAddress : src
}
