/** The host end of an uplink: veth pair, address, routes and kernel settings. */

import type { Link, Links } from '../../datapath/link.ts'
import { cidrsOverlap, hostCidr, isIpv6 } from '../../topology/cidr.ts'
import { cidr6Of } from '../uplink/uplink6.ts'
import type { DesiredState, DesiredUplink } from './desired.ts'
import type { Settings } from './exec.ts'

/** Returns whether a link is the host end of an uplink, and not an unrelated link with a similar name. */
export function isUplinkEnd({ name, kind }: Pick<Link, 'name' | 'kind'>): boolean {
  return kind === 'veth' && /^mu[0-9a-f]{11}$/.test(name)
}

/** Returns true for the interface of a running container. It disappears with the container's namespace. */
export function isContainerLink({ name, peerElsewhere }: Link): boolean {
  return peerElsewhere && /^mn[0-9a-f]{11}$/.test(name)
}

/**
 * Reconciles the kernel's links, addresses and routes with `state`, and returns the changes. Uplinks that are
 * not in `state` are removed unless they are retained.
 */
export function ensureInterfaces(
  links: Links,
  settings: Settings,
  state: DesiredState,
  retained: ReadonlySet<string>,
): readonly string[] {
  const changes = state.uplinks.flatMap((uplink) => ensureUplink(links, settings, uplink))
  const wanted = new Set(state.uplinks.map((uplink) => uplink.interface))
  for (const link of links.list()) {
    if (!isUplinkEnd(link) || wanted.has(link.name) || retained.has(link.name)) continue
    links.remove(link.name)
    changes.push(`${link.name}: removed, no router needs it`)
  }
  return changes
}

/**
 * Returns the subnets that conflict with a network of the host, each with that network's interface. A route
 * to the containers in such a subnet would disconnect the host from that network.
 */
export function conflictingSubnets(
  links: Links,
  uplinks: readonly { readonly interface: string; readonly subnets: readonly string[] }[],
): ReadonlyMap<string, string> {
  const hasIpv6 = uplinks.some(({ subnets }) => subnets.some(isIpv6))
  // Catch-all routes do not identify a network. Examples are ::/0, 2000::/3, and the 0.0.0.0/1 of a VPN.
  const routes = [...links.routes(), ...(hasIpv6 ? links.routes6() : [])].filter(
    ({ dst }) => !/\/[01]$|:\/3$/.test(dst),
  )
  const others = routes.filter((route) => !/^m[bnpu][0-9a-f]{11}$/.test(route.interface ?? ''))
  const conflicts = new Map<string, string>()
  for (const { interface: uplinkName, subnets } of uplinks)
    for (const subnet of subnets) {
      // An existing route through the uplink takes precedence.
      if (routes.some((route) => route.interface === uplinkName && route.dst === subnet)) continue
      const other = others.find(
        ({ dst, gateway }) =>
          dst === subnet || (gateway === undefined && cidrsOverlap(dst, subnet)),
      )
      if (other !== undefined) conflicts.set(subnet, other.interface ?? 'none')
    }
  return conflicts
}

/** Removes all uplinks from the kernel, with their addresses and routes. */
export function removeInterfaces(links: Links): void {
  for (const link of links.list()) if (isUplinkEnd(link)) links.remove(link.name)
}

/** The part of an uplink that must exist before the datapath sees the uplink. */
type Pair = Pick<DesiredUplink, 'interface' | 'datapathInterface' | 'hostMac' | 'mtu'>

/** Creates the veth pair if it is missing or incomplete. Returns whether it did. */
export function ensurePair(links: Links, pair: Pair): boolean {
  const found = links.find(pair.interface)
  const other = links.find(pair.datapathInterface)
  if (found !== undefined && other !== undefined && found.mac === pair.hostMac) return false
  // The pair is incomplete or unrelated, so both ends are replaced.
  links.remove(pair.interface)
  links.remove(pair.datapathInterface)
  links.createVeth({
    name: pair.datapathInterface,
    peerName: pair.interface,
    peerMac: pair.hostMac,
    mtu: pair.mtu,
  })
  return true
}

function ensureUplink(links: Links, settings: Settings, uplink: DesiredUplink): string[] {
  const name = uplink.interface
  const changes: string[] = []
  const note = (what: string): void => {
    changes.push(`${name} of router ${uplink.router}: ${what}`)
  }
  if (ensurePair(links, uplink)) note('created')
  ensureMtu(links, uplink, note)
  for (const [setting, value] of interfaceSettings(uplink, settings))
    changes.push(...ensureSetting(settings, setting, value))
  for (const end of [name, uplink.datapathInterface]) {
    if (links.find(end)?.up === true) continue
    links.setUp(end)
    note(`${end} set up`)
  }
  ensureAddresses(links, uplink, note)
  ensureRoutes(links, uplink, note)
  return changes
}

/** Reconciles an uplink's addresses. The link address comes first, because it is the default source address. */
function ensureAddresses(links: Links, uplink: DesiredUplink, note: (what: string) => void): void {
  const { link6 } = uplink
  const gateways = uplink.subnets.flatMap(({ gateway }) =>
    gateway === undefined ? [] : [hostCidr(gateway)],
  )
  const linkCidrs6 = link6 === undefined ? [] : [cidr6Of(link6.outside)]
  const wanted = new Set([uplink.hostCidr, ...linkCidrs6, ...gateways])
  const existing = [
    ...links.addresses(),
    ...(link6 === undefined ? [] : links.addresses6()),
  ].flatMap((one) => (one.interface === uplink.interface ? [one.cidr] : []))
  for (const cidr of wanted) {
    if (existing.includes(cidr)) continue
    links.addAddress(uplink.interface, cidr)
    note(`address ${cidr} added`)
  }
  for (const cidr of existing) {
    if (wanted.has(cidr) || !/[.]\d+\/32$|\/128$/.test(cidr)) continue
    links.removeAddress(uplink.interface, cidr)
    note(`address ${cidr} removed`)
  }
}

function ensureMtu(links: Links, uplink: DesiredUplink, note: (what: string) => void): void {
  for (const name of [uplink.interface, uplink.datapathInterface]) {
    if (links.find(name)?.mtu === uplink.mtu) continue
    links.setMtu(name, uplink.mtu)
    note(`MTU of ${name} set to ${uplink.mtu}`)
  }
}

function ensureRoutes(links: Links, uplink: DesiredUplink, note: (what: string) => void): void {
  const { routerAddress, link6, interface: name } = uplink
  const all = [...links.routes(), ...(link6 === undefined ? [] : links.routes6())]
  const existing = all.filter((route) => route.interface === name)
  const gatewayTo = (dst: string) => (isIpv6(dst) ? link6?.inside : routerAddress)
  for (const { dst, source } of uplink.routes) {
    const gateway = gatewayTo(dst)
    const found = existing.find((route) => route.dst === dst && route.gateway === gateway)
    if (found !== undefined && found.source === source) continue
    links.setRoute({ dst, gateway, interface: name, ...(source !== undefined && { source }) })
    note(`route to ${dst} set`)
  }
  for (const route of existing) {
    // Routes with another gateway or none belong to other software or to the kernel.
    if (route.gateway === undefined || route.gateway !== gatewayTo(route.dst)) continue
    if (uplink.routes.some(({ dst }) => dst === route.dst)) continue
    links.removeRoute(route)
    note(`route to ${route.dst} removed`)
  }
}

function interfaceSettings(
  { interface: name, link6 }: DesiredUplink,
  settings: Settings,
): readonly (readonly [string, string])[] {
  const filterOf = (what: string) => `net/ipv4/conf/${what}/rp_filter`
  // The kernel uses the higher of the two values.
  const isFiltered = ['all', name].some((what) => settings.read(filterOf(what)) !== '0')
  return [
    // Routing may be asymmetric, so the filter is loose at most. Off is preferred: a loose filter costs a
    // route lookup per packet and adds nothing to the table's guard chain.
    [filterOf(name), isFiltered ? '2' : '0'],
    // Enabling forwarding for the host also enables it here, but only after the firewall is prepared.
    [`net/ipv4/conf/${name}/forwarding`, settings.read('net/ipv4/ip_forward') ?? '0'],
    // Needed for ports published on 127.0.0.1. The guard chain blocks containers from the host's loopback.
    [`net/ipv4/conf/${name}/route_localnet`, '1'],
    // The router replies only to ARP requests whose sender address is on the link.
    [`net/ipv4/conf/${name}/arp_announce`, '2'],
    // A container that connects to a port published by itself must not receive ICMP redirects.
    [`net/ipv4/conf/${name}/send_redirects`, '0'],
    // An IPv4-only link must not carry neighbour or router solicitations.
    [`net/ipv6/conf/${name}/disable_ipv6`, link6 === undefined ? '1' : '0'],
    // The host must not accept configuration from an uplink.
    [`net/ipv6/conf/${name}/accept_ra`, '0'],
  ]
}

function ensureSetting(settings: Settings, path: string, value: string): readonly string[] {
  const found = settings.read(path)
  if (found === undefined || found === value) return []
  settings.write(path, value)
  return [`${path} set to ${value}`]
}
