/** The desired state of this host's uplinks and port mappings, computed from the store alone. */

import { tunnelPorts } from '../../packet/vxlan.ts'
import { hostCidr, isIpv6, isWithin } from '../../topology/cidr.ts'
import type { Publication, Uplink } from '../../topology/model.ts'
import {
  compareReach,
  everyAddress,
  hostAddressesOverlap,
  loopback6,
} from '../../topology/published.ts'
import type { Reader } from '../../topology/store/store.ts'
import { smallestMtu } from '../uplink/addressing.ts'
import { currentModes, type RoutedAddresses } from '../uplink/egress.ts'
import { hairpinClients } from '../uplink/hairpin.ts'
import { hostIp, routerAddressOf, servedNetworks } from '../uplink/link.ts'
import { type LinkPublication, publicationsOf } from '../uplink/port-mapping.ts'
import {
  addressesOf,
  endpointsOf,
  isRouted,
  type RoutedSubnet,
  routedRanges,
} from '../uplink/routed-subnet.ts'
import { datapathInterface } from '../uplink/uplink.ts'
import type { LinkAddresses } from '../uplink/uplink-rule.ts'
import { link6Of } from '../uplink/uplink6.ts'

/** One router's link to this host. */
export interface DesiredUplink {
  readonly id: string
  /** The router's name, or its id when it has none. */
  readonly router: string
  readonly interface: string
  readonly datapathInterface: string
  readonly hostAddress: string
  readonly hostCidr: string
  readonly hostMac: string
  readonly routerAddress: string
  readonly mtu: number
  /** Addresses of IPv6, when something behind it speaks that. */
  readonly link6?: LinkAddresses | undefined
  readonly own: RoutedAddresses
  /** What keeps its own addresses on the host, in order, and the host's among them. */
  readonly subnets: readonly RoutedSubnet[]
  /** The host's routes to it, each with the host's address towards it. */
  readonly routes: readonly { readonly dst: string; readonly source: string | undefined }[]
  /** Whether other hosts have the router, too: they would take the gateway's address for theirs. */
  readonly isShared: boolean
  /** Clients whose answers the router would send another way than by the host. */
  readonly hairpin: readonly string[]
}

/** One published port: traffic to the host that goes to an uplink's address instead. */
export interface DesiredPublication {
  readonly endpoint: string
  /** The host's end of the uplink that it leads to. */
  readonly interface: string
  readonly protocol: Publication['protocol']
  /** As the publication says it; undefined: every address of the host. */
  readonly hostAddress: string | undefined
  readonly hostPort: number
  /** For clients of IPv4. */
  readonly address?: string | undefined
  /** For clients of IPv6. */
  readonly address6?: string | undefined
  readonly port: number
}

/** This host's end of a tunnel zone. */
export interface DesiredTunnel {
  readonly address: string
  /** Undefined for GRE. */
  readonly udpPort: number | undefined
}

export interface DesiredState {
  readonly tunnels?: readonly DesiredTunnel[] | undefined
  readonly uplinks: readonly DesiredUplink[]
  readonly publications: readonly DesiredPublication[]
}

/** What host `host` should have, in an order that does not depend on how it came about. */
export function desiredState(store: Reader, host: string): DesiredState {
  const uplinks = store
    .list('uplink')
    .filter((uplink) => uplink.host === host)
    .map((uplink) => ({ uplink, own: currentModes(store, uplink) ?? nothing }))
  const routed = uplinks.map(({ own }) => own)
  return {
    tunnels: tunnelsOf(store, host),
    uplinks: uplinks.map(({ uplink, own }) => describeUplink(store, uplink, own, routed)),
    publications: uplinks
      .flatMap(({ uplink, own }) => {
        const link = linkOf(store, uplink)
        return publicationsOf(store, uplink).flatMap((one) =>
          describePublication(store, one, link, own),
        )
      })
      .sort(bySpecificAddress),
  }
}

function tunnelsOf(store: Reader, host: string): readonly DesiredTunnel[] {
  return store.list('zoneMember').flatMap(({ host: member, zone, address }) => {
    const found = member === host ? store.get('tunnelZone', zone) : undefined
    if (found === undefined) return []
    const { encapsulation, udpPort } = found
    return {
      address,
      udpPort: encapsulation === 'gre' ? undefined : (udpPort ?? tunnelPorts[encapsulation]),
    }
  })
}

const nothing: RoutedAddresses = { subnets: [], kept: [] }

function linkOf(store: Reader, uplink: Uplink) {
  return {
    interface: uplink.interface,
    routerAddress: routerAddressOf(uplink),
    link6: link6Of(store, uplink),
  }
}

function describeUplink(
  store: Reader,
  uplink: Uplink,
  own: RoutedAddresses,
  routed: readonly RoutedAddresses[],
): DesiredUplink {
  const subnets = routedRanges(store, uplink.router, own)
  const isShared = store
    .list('uplink')
    .some(({ router, host }) => router === uplink.router && host !== uplink.host)
  return {
    ...linkOf(store, uplink),
    id: uplink.id,
    router: store.get('router', uplink.router)?.name ?? uplink.router,
    datapathInterface: datapathInterface(uplink),
    hostAddress: hostIp(uplink),
    hostCidr: uplink.hostAddress,
    hostMac: uplink.hostMac,
    mtu: smallestMtu(servedNetworks(store, uplink.router)),
    own,
    subnets,
    routes: isShared ? sharedRoutes(store, uplink, subnets) : subnets.map(routeTo),
    isShared,
    hairpin: hairpinClients(store, uplink, routed),
  }
}

function routeTo({ subnet, gateway }: RoutedSubnet): DesiredUplink['routes'][number] {
  return { dst: subnet, source: gateway }
}

/**
 * The gateway's address is that of each container's own host. So only those of this host see it under
 * that; others' answers find it by the address of its link.
 */
function sharedRoutes(
  store: Reader,
  uplink: Uplink,
  subnets: readonly RoutedSubnet[],
): DesiredUplink['routes'] {
  const local = endpointsOf(store, uplink)
    .flatMap(addressesOf)
    .flatMap((own) => {
      const found = subnets.find(({ subnet }) => isWithin(own, subnet))
      return found === undefined ? [] : [routeTo({ ...found, subnet: hostCidr(own) })]
    })
  // IPv6 would choose the gateway's address, which is nearest to the container's.
  const source = link6Of(store, uplink)?.outside
  const remote = subnets.map(({ subnet: dst }) => ({
    dst,
    source: isIpv6(dst) ? source : undefined,
  }))
  const all = new Map([...remote, ...local].map((route) => [route.dst, route]))
  return [...all.values()]
}

/**
 * Own addresses the host leads to itself. The uplink's own NAT, which serves all others, knows TCP and
 * UDP; other protocols the host gives to the container.
 */
function describePublication(
  store: Reader,
  { endpoint, protocol, hostAddress, hostPort, linkPort, address, address6, port }: LinkPublication,
  link: ReturnType<typeof linkOf>,
  own: RoutedAddresses,
): readonly DesiredPublication[] {
  const target = (inside: string | undefined, behind: string | undefined) => {
    if (inside === undefined) return undefined
    const isReached =
      protocol === 'sctp'
        ? own.subnets.some((subnet) => isWithin(inside, subnet))
        : isRouted(store, own, endpoint, inside)
    if (isReached) return { address: inside, port }
    return protocol === 'sctp' || behind === undefined
      ? undefined
      : { address: behind, port: linkPort }
  }
  const ipv4 = target(address, link.routerAddress)
  const ipv6 = target(address6, link.link6?.inside)
  const common = { endpoint, interface: link.interface, protocol, hostAddress, hostPort }
  if (ipv4 !== undefined && ipv4.port === ipv6?.port)
    return [{ ...common, address: ipv4.address, address6: ipv6.address, port: ipv4.port }]
  return [
    ...(ipv4 === undefined ? [] : [{ ...common, ...ipv4 }]),
    ...(ipv6 === undefined ? [] : [{ ...common, address6: ipv6.address, port: ipv6.port }]),
  ]
}

/** A port published on one address is looked for before one published on all of them. */
function bySpecificAddress(a: DesiredPublication, b: DesiredPublication): number {
  return (
    compareReach(a.hostAddress, b.hostAddress) ||
    a.protocol.localeCompare(b.protocol) ||
    a.hostPort - b.hostPort ||
    (a.hostAddress ?? '').localeCompare(b.hostAddress ?? '')
  )
}

/**
 * What the host should have while uplinks stay that the store has nothing of: what they were, as far
 * as that is known, and `now` for all others.
 */
export function withKept(
  now: DesiredState,
  before: DesiredState,
  kept: ReadonlySet<string>,
): DesiredState {
  if (kept.size === 0) return now
  const staying = before.uplinks.filter((uplink) => kept.has(uplink.interface))
  const isStaying = (one: DesiredPublication) =>
    staying.some((uplink) => uplink.interface === one.interface)
  return {
    // A store that has lost the uplinks has lost the zones too, and the tunnels still exist.
    tunnels: now.tunnels?.length === 0 ? before.tunnels : now.tunnels,
    uplinks: [...now.uplinks.filter((uplink) => !kept.has(uplink.interface)), ...staying],
    publications: [
      ...now.publications.filter((one) => !isStaying(one)),
      ...before.publications.filter(isStaying),
    ].sort(bySpecificAddress),
  }
}

/** UDP ports of the host that lead elsewhere than before, or are new or gone. */
export function changedUdpPorts(before: DesiredState, after: DesiredState): readonly number[] {
  const targets = ({ publications }: DesiredState) =>
    new Map(
      publications
        .filter(({ protocol }) => protocol === 'udp')
        .map((p) => [
          `${p.hostAddress} ${p.hostPort} ${p.address} ${p.address6} ${p.port}`,
          p.hostPort,
        ]),
    )
  const [old, now] = [targets(before), targets(after)]
  const differing = [
    ...[...old].filter(([target]) => !now.has(target)),
    ...[...now].filter(([target]) => !old.has(target)),
  ]
  return differing.map(([, port]) => port)
}

/** Where a TCP port leads that is published on the host's [::1]. */
export function loopbackTarget(
  { publications }: DesiredState,
  hostPort: number,
): { readonly host: string; readonly port: number } | undefined {
  const found = publications.find(
    ({ protocol, hostPort: port, hostAddress = everyAddress }) =>
      protocol === 'tcp' && port === hostPort && hostAddressesOverlap(hostAddress, loopback6),
  )
  const host = found?.address ?? found?.address6
  return found === undefined || host === undefined ? undefined : { host, port: found.port }
}
