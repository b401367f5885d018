/** Selection of the traffic that the experimental fast path can forward exactly as the host would. */

import type { FastPlan, FastRoute, RouteInUse } from '../../datapath/fast-path.ts'
import type { Link } from '../../datapath/link.ts'
import { type Cidr, contains, formatCidr, parseIp, parseMac } from '../../packet/address.ts'
import { hostCidr, isIpv6 } from '../../topology/cidr.ts'
import { everyAddress, scopeOf } from '../../topology/published.ts'
import type { DesiredState, DesiredUplink } from '../host/desired.ts'
import { macOf } from '../uplink/addressing.ts'
import { toCidr } from '../uplink/link.ts'

/** The kinds of Ethernet devices that have no internal filtering or ports. A physical NIC has no kind. */
const deviceKinds: readonly (string | undefined)[] = [undefined, 'veth', 'bond', 'vlan', 'macvlan']
/** Destinations that a router must not forward to (RFC 1812, section 5.3.7). */
const martians = ['0.0.0.0/8', '127.0.0.0/8', '224.0.0.0/3'].map(toCidr)

/** A snapshot of the host's links, addresses and routes. */
export interface HostSnapshot {
  readonly links: readonly Link[]
  /** The IPv4 addresses. The primary address of each interface precedes its other addresses. */
  readonly addresses: readonly { readonly interface: string; readonly cidr: string }[]
  readonly routes: readonly RouteInUse[]
}

/** An interface that the fast path may transmit on, with its IPv4 addresses. */
export interface Device {
  readonly link: Link
  readonly addresses: readonly Cidr[]
}

/** Returns the supported interfaces that have a default route. */
export function devicesOf({ links, addresses, routes }: HostSnapshot): readonly Device[] {
  return links.flatMap((link) => {
    const hasDefaultRoute = routes.some(
      ({ dst, device }) => dst.prefixLength === 0 && device === link.index,
    )
    if (!hasDefaultRoute || link.mac === '' || !deviceKinds.includes(link.kind)) return []
    const assigned = addresses.flatMap((one) =>
      one.interface === link.name ? [toCidr(one.cidr)] : [],
    )
    return assigned.length === 0 || link.name === 'lo' ? [] : [{ link, addresses: assigned }]
  })
}

/** Plans the fast path. For equal prefixes, martians take precedence over uplinks, and uplinks over host routes. */
export function planFastPath(state: DesiredState, host: HostSnapshot): FastPlan {
  const devices = devicesOf(host)
  const entries = new Map<string, FastRoute>()
  for (const entry of [
    ...martians.map((dst): FastRoute => ({ dst, kind: 'host' })),
    ...state.uplinks.flatMap((uplink) => uplinkRoutes(uplink, host.links)),
    ...host.routes.flatMap((route) => hostRoutes(route, devices, state, host.links)),
  ])
    if (!entries.has(formatCidr(entry.dst))) entries.set(formatCidr(entry.dst), entry)
  const udpTargets = state.portMappings.flatMap(({ protocol, address = '', port }) => {
    const inside = parseIp(address)
    return protocol === 'udp' && inside !== undefined ? [{ address: inside, port }] : []
  })
  const published = publishedOn(devices, state)
  const tunnelPorts = (state.tunnels ?? []).flatMap(({ udpPort }) => udpPort ?? [])
  return { routes: withHairpin([...entries.values()], state), published, udpTargets, tunnelPorts }
}

/** Marks the routes to hairpin clients. These clients need SNAT to the gateway address, which only the host does. */
function withHairpin(
  entries: readonly FastRoute[],
  { uplinks, portMappings }: DesiredState,
): readonly FastRoute[] {
  const publishing = new Set(portMappings.map((one) => one.interface))
  const texts = uplinks.flatMap((one) => (publishing.has(one.interface) ? one.hairpin : []))
  const hairpin = [...new Set(texts)].filter((one) => !isIpv6(one)).map(toCidr)
  const covers = (wide: Cidr, narrow: Cidr) =>
    wide.prefixLength <= narrow.prefixLength && contains(wide, narrow.address)
  const longestFirst = entries.toSorted((a, b) => b.dst.prefixLength - a.dst.prefixLength)
  const parts = hairpin.flatMap((dst) => {
    const covering = longestFirst.find((entry) => covers(entry.dst, dst))
    const isPart = covering?.kind === 'device' && covering.dst.prefixLength < dst.prefixLength
    return isPart ? [{ ...covering, dst }] : []
  })
  return [...entries, ...parts].map((entry) =>
    entry.kind === 'device' && hairpin.some((one) => covers(one, entry.dst))
      ? { ...entry, isHairpin: true }
      : entry,
  )
}

/** Returns routes for the sources that the host accepts from an uplink and masquerades. */
function uplinkRoutes(uplink: DesiredUplink, links: readonly Link[]): readonly FastRoute[] {
  const link = links.find(({ name }) => name === uplink.datapathInterface)?.index
  if (link === undefined) return []
  const macs = {
    hostMac: parseMac(uplink.hostMac) ?? 0,
    routerMac: parseMac(macOf(uplink.id, 1)) ?? 0,
  }
  const subnets = uplink.subnets.flatMap(({ subnet }) => (isIpv6(subnet) ? [] : [subnet]))
  return [...subnets, hostCidr(uplink.routerAddress)].map((subnet) => ({
    dst: toCidr(subnet),
    kind: 'uplink' as const,
    link,
    mtu: uplink.mtu,
    ...macs,
  }))
}

function hostRoutes(
  { dst, device: index, gateway }: RouteInUse,
  devices: readonly Device[],
  { uplinks }: DesiredState,
  links: readonly Link[],
): readonly FastRoute[] {
  const device = devices.find(({ link }) => link.index === index)
  if (device === undefined) {
    const name = links.find((link) => link.index === index)?.name
    // The routes through an uplink are already covered by the uplink's subnets.
    return uplinks.some((uplink) => uplink.interface === name) ? [] : [{ dst, kind: 'host' }]
  }
  // The source is chosen as `masquerade` does: the address in the next hop's subnet, or else the primary
  // address.
  const { link, addresses } = device
  const source = addresses.find((one) => contains(one, gateway ?? dst.address)) ?? addresses[0]
  return [{ dst, kind: 'device', link: link.index, mtu: link.mtu, source: source?.address ?? 0 }]
}

/** Returns the published TCP ports. As in the host's chain, the first mapping for an address and port wins. */
function publishedOn(devices: readonly Device[], state: DesiredState): FastPlan['published'] {
  const all = devices.flatMap(({ addresses }) => addresses.map(({ address }) => address))
  const seen = new Set<string>()
  return state.portMappings.flatMap((one) => {
    const [reach, inside] = [scopeOf(one.hostAddress ?? everyAddress), parseIp(one.address ?? '')]
    if (one.protocol !== 'tcp' || !reach.ipv4 || inside === undefined) return []
    const only = parseIp(reach.address ?? '')
    const matching = all.filter((at) => (only ?? at) === at && !seen.has(`${at}:${one.hostPort}`))
    for (const at of matching) seen.add(`${at}:${one.hostPort}`)
    const to = { address: inside, port: one.port }
    return matching.map((address) => ({ at: { address, port: one.hostPort }, to }))
  })
}
