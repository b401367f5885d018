/** Selection of the traffic that the experimental fast path can forward exactly as the host would. */

import type { FastPlan, FastRoute, RouteInUse, SocketAddress } from '../../datapath/fast-path.ts'
import type { Link } from '../../datapath/link.ts'
import { type Cidr, contains, networkOf, parseIp, parseMac } from '../../packet/address.ts'
import { cachedByIdentity } from '../../text/cache.ts'
import { hostCidr, isIpv6, subnetOf } from '../../topology/cidr.ts'
import { everyAddress, scopeOf } from '../../topology/published.ts'
import type { DesiredPortMapping, DesiredState, DesiredUplink } from '../host/desired.ts'
import { findEgressSource } from '../host/source-address.ts'
import { macOf } from '../uplink/addressing.ts'
import { toCidr } from '../uplink/link.ts'

/** The kinds of Ethernet devices that have no internal filtering or ports. A physical NIC has no kind. */
const deviceKinds: readonly (string | undefined)[] = [undefined, 'veth', 'bond', 'vlan', 'macvlan']
/** Destinations that a router must not forward to (RFC 1812, section 5.3.7). */
const martians = ['0.0.0.0/8', '127.0.0.0/8', '224.0.0.0/3'].map(toHost)

/** A snapshot of the host's links, addresses and routes, without those of uplinks. */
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

/** The parts of a plan that depend on the host's own network. Each is computed once for a snapshot. */
const partsOf = cachedByIdentity((host: HostSnapshot) => {
  const devices = devicesOf(host)
  const addresses = devices.flatMap((device) => device.addresses.map(({ address }) => address))
  return {
    routes: host.routes.map((route) => hostRoute(route, devices)),
    publishedOf: cachedByIdentity((mapping: DesiredPortMapping) => publishedOn(addresses, mapping)),
  }
})

/**
 * Plans the fast path. `indexes` has the index of each interface. For equal prefixes, martians take precedence over
 * uplinks, and uplinks over host routes. An entry is the same object in each plan until it changes.
 */
export function planFastPath(
  state: DesiredState,
  host: HostSnapshot,
  indexes: ReadonlyMap<string, number>,
): FastPlan {
  const { routes, publishedOf } = partsOf(host)
  const ofUplinks = state.uplinks.flatMap((uplink) =>
    uplinkRoutes(uplink, indexes.get(uplink.datapathInterface)),
  )
  const entries = firstOfEach([...martians, ...ofUplinks, ...routes], ({ dst }) => keyOf(dst))
  return {
    routes: withHairpin(entries, state),
    // As in the host's chains, the first mapping for an address and port wins.
    published: firstOfEach(
      state.portMappings.flatMap(publishedOf),
      ({ at }) => at.address * 65_536 + at.port,
    ),
    udpTargets: state.portMappings.flatMap(udpTargetsOf),
    tunnelPorts: (state.tunnels ?? []).flatMap(({ udpPort }) => udpPort ?? []),
  }
}

function firstOfEach<T>(items: readonly T[], identify: (item: T) => number): readonly T[] {
  const seen = new Set<number>()
  return items.filter((item) => seen.size < seen.add(identify(item)).size)
}

const udpTargetsOf = cachedByIdentity(
  ({ protocol, address = '', port }: DesiredPortMapping): readonly SocketAddress[] => {
    const inside = parseIp(address)
    return protocol === 'udp' && inside !== undefined ? [{ address: inside, port }] : []
  },
)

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
  const byPrefix = new Map(entries.map((entry) => [keyOf(entry.dst), entry]))
  const parts = hairpin.flatMap((dst) => {
    let covering: FastRoute | undefined
    for (let prefixLength = dst.prefixLength; !covering && prefixLength >= 0; prefixLength--)
      covering = byPrefix.get(keyOf({ address: dst.address, prefixLength }))
    if (covering?.kind !== 'device' || covering.dst.prefixLength === dst.prefixLength) return []
    return [{ ...covering, dst }]
  })
  return [...entries, ...parts].map((entry) =>
    entry.kind === 'device' && hairpin.some((one) => covers(one, entry.dst))
      ? { ...entry, isHairpin: true }
      : entry,
  )
}

function keyOf(prefix: Cidr): number {
  return networkOf(prefix) * 64 + prefix.prefixLength
}

function toHost(subnet: string): FastRoute {
  return { dst: toCidr(subnet), kind: 'host' }
}

const knownUplinks = new WeakMap<DesiredUplink, readonly [link: number, readonly FastRoute[]]>()

/** Returns routes for the host's addresses on an uplink, and for the sources that it accepts there and masquerades. */
function uplinkRoutes(uplink: DesiredUplink, link: number | undefined): readonly FastRoute[] {
  if (link === undefined) return []
  const known = knownUplinks.get(uplink)
  if (known?.[0] === link) return known[1]
  const macs = {
    hostMac: parseMac(uplink.hostMac) ?? 0,
    routerMac: parseMac(macOf(uplink.id, 1)) ?? 0,
  }
  const subnets = uplink.subnets.filter(({ subnet }) => !isIpv6(subnet))
  const sources = [...subnets.map(({ subnet }) => subnet), hostCidr(uplink.routerAddress)]
  const gateways = subnets.flatMap(({ gateway }) => gateway ?? []).map(hostCidr)
  const routes = [
    // The fast path translates only to the address that masquerading would choose.
    ...sources.map(
      (subnet): FastRoute =>
        findEgressSource(uplink.sources, subnet) === undefined
          ? { dst: toCidr(subnet), kind: 'uplink', link, mtu: uplink.mtu, ...macs }
          : toHost(subnet),
    ),
    ...[subnetOf(uplink.hostCidr), ...gateways].map(toHost),
  ]
  knownUplinks.set(uplink, [link, routes])
  return routes
}

function hostRoute(
  { dst, device: index, gateway }: RouteInUse,
  devices: readonly Device[],
): FastRoute {
  const device = devices.find(({ link }) => link.index === index)
  if (device === undefined) return { dst, kind: 'host' }
  // The source is chosen as `masquerade` does: the address in the next hop's subnet, or else the primary
  // address.
  const { link, addresses } = device
  const source = addresses.find((one) => contains(one, gateway ?? dst.address)) ?? addresses[0]
  return { dst, kind: 'device', link: link.index, mtu: link.mtu, source: source?.address ?? 0 }
}

/** Returns the entries of a published TCP port on those of the devices' addresses that it covers. */
function publishedOn(addresses: readonly number[], one: DesiredPortMapping): FastPlan['published'] {
  const [reach, inside] = [scopeOf(one.hostAddress ?? everyAddress), parseIp(one.address ?? '')]
  if (one.protocol !== 'tcp' || !reach.ipv4 || inside === undefined) return []
  const only = parseIp(reach.address ?? '')
  const to = { address: inside, port: one.port }
  return addresses
    .filter((address) => (only ?? address) === address)
    .map((address) => ({ at: { address, port: one.hostPort }, to }))
}
