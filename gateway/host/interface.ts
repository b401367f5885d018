/**
 * The host end of an uplink: veth pair, addresses, routes and kernel settings. A change is applied as the difference
 * from what was applied before. The kernel is read only for an uplink that may have been modified.
 */

import type { HostEvent, HostRoute, InterfaceAddress, Link, Links } from '../../datapath/link.ts'
import { isVethName, peerVethName } from '../../names/interface-name.ts'
import { addressOf, cidrsOverlap, isIpv6, subnetOf } from '../../topology/cidr.ts'
import { groupBy } from '../../topology/group-by.ts'
import { cachedByIdentity } from '../../values/cache.ts'
import { cidr6Of } from '../uplink/uplink6.ts'
import type { DesiredUplink } from './desired.ts'
import type { KernelSettings } from './exec.ts'

/** Returns whether a name has the form of an uplink's host end. */
export function isUplinkName(name: string | undefined): name is string {
  return isVethName(name ?? '', 'uplink')
}

/** Returns whether a link is the host end of an uplink, and not an unrelated link with a similar name. */
export function isUplinkEnd({ name, kind }: Pick<Link, 'name' | 'kind'>): boolean {
  return kind === 'veth' && isUplinkName(name)
}

/** Returns true for the interface of a running container. It disappears with the container's namespace. */
export function isContainerLink({ name, peerElsewhere }: Link): boolean {
  return peerElsewhere && isVethName(name, 'datapath')
}

/** The addresses and routes of an uplink's host end. */
interface Assigned {
  readonly addresses: readonly string[]
  readonly routes: readonly HostRoute[]
}

/** Maintains the host ends of the uplinks. */
export class Interfaces {
  readonly #links: Links
  readonly #settings: KernelSettings
  /** The uplinks that the kernel is known to have as described, by interface. `new` has no address or route yet. */
  readonly #trusted = new Map<string, DesiredUplink | 'new'>()

  constructor(links: Links, settings: KernelSettings) {
    this.#links = links
    this.#settings = settings
  }

  /** Creates a veth pair ahead of the rest of its uplink. */
  prepare(pair: Pair): void {
    if (ensurePair(this.#links, pair)) this.#trusted.set(pair.interface, 'new')
  }

  /** Makes the kernel match an uplink, and returns the changes. */
  ensure(uplink: DesiredUplink): readonly string[] {
    const links = this.#links
    const name = uplink.interface
    const before = this.#trusted.get(name)
    if (before === uplink) return []
    this.#trusted.delete(name)
    const changes: string[] = []
    const note = (what: string): void => {
      changes.push(`${name} of router ${uplink.router}: ${what}`)
    }
    const isCreated = ensurePair(links, uplink)
    if (isCreated) note('created')
    ensureMtu(links, uplink, note)
    for (const [setting, value] of interfaceSettings(uplink, this.#settings))
      changes.push(...ensureSetting(this.#settings, setting, value))
    for (const end of [name, uplink.datapathInterface]) {
      if (links.find(end)?.up === true) continue
      links.setUp(end)
      note(`${end} set up`)
    }
    // A change of the link itself may remove addresses and routes.
    const isKnown = typeof before === 'object' && changes.length === 0
    const known: Assigned | undefined =
      isCreated || before === 'new'
        ? { addresses: [], routes: [] }
        : isKnown && before.hostCidr === uplink.hostCidr
          ? { addresses: addressesOf(before), routes: routesOf(before) }
          : undefined
    const addresses = known?.addresses ?? readAddresses(links, uplink)
    ensureAddresses(links, uplink, addresses, note)
    ensureRoutes(links, uplink, known?.routes ?? readRoutes(links, uplink), note)
    this.#trusted.set(name, uplink)
    return changes
  }

  /** Removes an uplink if it exists, and returns the changes. */
  async remove(name: string): Promise<readonly string[]> {
    this.#trusted.delete(name)
    const link = this.#links.find(name)
    if (link === undefined || !isUplinkEnd(link)) return []
    await this.#links.removeInBackground(name)
    return [`${name}: removed, no router needs it`]
  }

  /** Makes the next `ensure` of an uplink compare it with the kernel. */
  distrust(name: string): void {
    this.#trusted.delete(name)
  }

  /** Returns the uplink that an event contradicts, if any. The events of the agent's own changes contradict none. */
  damagedBy(event: HostEvent): string | undefined {
    const changed = interfaceOf(event) ?? ''
    const name = peerVethName(changed, 'datapath', 'uplink') ?? changed
    const uplink = this.#trusted.get(name)
    if (typeof uplink !== 'object') return undefined
    const isDamaged =
      event.kind === 'setting'
        ? interfaceSettings(uplink, this.#settings)
            .slice(0, 2)
            .some(([path, value]) => (this.#settings.read(path) ?? value) !== value)
        : contradicts(event, uplink)
    return isDamaged ? name : undefined
  }
}

function interfaceOf(event: HostEvent): string | undefined {
  if (event.kind === 'link') return event.before?.name
  if (event.kind === 'route') return event.route.interface
  return event.kind === 'lost' ? undefined : event.interface
}

function contradicts(event: HostEvent, uplink: DesiredUplink): boolean {
  if (event.kind === 'link') {
    const { before, link } = event
    if (link === undefined || link.name !== before?.name || (before.up && !link.up)) return true
    return link.mtu !== uplink.mtu || link.mac !== before.mac
  }
  if (event.kind === 'address') {
    const isWanted = addressesOf(uplink).includes(event.cidr)
    return event.isRemoved ? isWanted : !isWanted && isGatewayAddress(event)
  }
  if (event.kind !== 'route') return false
  const { dst, gateway, source } = event.route
  const wanted = uplink.routes.find((route) => route.dst === dst)
  const isManaged = gateway !== undefined && gateway === gatewayTo(uplink, dst)
  if (wanted === undefined) return !event.isRemoved && isManaged
  return event.isRemoved || !isManaged || source !== wanted.source
}

/**
 * Returns the subnets that conflict with a network of the host, each with that network's interface. A route
 * to the containers in such a subnet would disconnect the host from that network.
 */
export function conflictingSubnets(
  links: Links,
  hostRoutes: readonly HostRoute[],
  uplinks: readonly { readonly interface: string; readonly subnets: readonly string[] }[],
): ReadonlyMap<string, string> {
  const conflicts = new Map<string, string>()
  for (const { interface: name, subnets } of uplinks)
    for (const subnet of subnets) {
      const other = hostRoutes.find(
        (route) =>
          (route.dst === subnet ||
            (route.gateway === undefined && cidrsOverlap(route.dst, subnet))) &&
          identifiesNetwork(route),
      )
      if (other === undefined) continue
      // An existing route through the uplink takes precedence.
      const existing = isIpv6(subnet) ? links.routes6() : links.routes()
      if (
        routesByInterface(existing)
          .get(name)
          ?.some(({ dst }) => dst === subnet)
      )
        continue
      conflicts.set(subnet, other.interface ?? 'none')
    }
  return conflicts
}

/** Returns false for MidoNet's routes and for catch-all routes, such as ::/0, or OpenVPN's 0.0.0.0/1 and fc00::/7. */
export function identifiesNetwork(route: HostRoute): boolean {
  return !/\/[01]$|:\/[2-7]$/.test(route.dst) && !isVethName(route.interface ?? '')
}

/** Removes all uplinks from the kernel, with their addresses and routes, and the routes that reserve subnets. */
export function removeInterfaces(links: Links): void {
  for (const subnet of links.reservedSubnets()) links.setReserved(subnet, false)
  for (const link of links.list()) if (isUplinkEnd(link)) links.remove(link.name)
}

/** The part of an uplink that must exist before the datapath sees the uplink. */
type Pair = Pick<DesiredUplink, 'interface' | 'datapathInterface' | 'hostMac' | 'mtu'>

/** Creates the veth pair if it is missing or incomplete. Returns whether it did. */
function ensurePair(links: Links, pair: Pair): boolean {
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

/** A dump is the same array until the kernel changes, so it is indexed once. */
const routesByInterface = cachedByIdentity((all: readonly HostRoute[]) =>
  groupBy(all, (route) => route.interface ?? ''),
)
const addressesByInterface = cachedByIdentity((all: readonly InterfaceAddress[]) =>
  groupBy(all, (address) => address.interface),
)

/** Returns the addresses of an uplink in the kernel, except those of other software. */
function readAddresses(links: Links, uplink: DesiredUplink): readonly string[] {
  const wanted = new Set(addressesOf(uplink))
  return [links.addresses(), ...(uplink.link6 === undefined ? [] : [links.addresses6()])]
    .flatMap((all) => addressesByInterface(all).get(uplink.interface) ?? [])
    .filter(
      (address) =>
        wanted.has(address.cidr) || isGatewayAddress(address) || isLinkCidr(address.cidr),
    )
    .map(({ cidr }) => cidr)
}

function readRoutes(links: Links, { interface: name, link6 }: DesiredUplink): readonly HostRoute[] {
  const dumps = [links.routes(), ...(link6 === undefined ? [] : [links.routes6()])]
  return dumps.flatMap((all) => routesByInterface(all).get(name) ?? [])
}

/** Returns an uplink's addresses. The link address comes first, because it is the default source address. */
function addressesOf({ hostCidr, link6, gateways }: DesiredUplink): readonly string[] {
  return [hostCidr, ...(link6 === undefined ? [] : [cidr6Of(link6.outside)]), ...gateways]
}

function routesOf(uplink: DesiredUplink): readonly HostRoute[] {
  return uplink.routes.map(({ dst, source }) => ({
    dst,
    gateway: gatewayTo(uplink, dst),
    interface: uplink.interface,
    ...(source !== undefined && { source }),
  }))
}

function gatewayTo({ link6, routerAddress }: DesiredUplink, dst: string): string | undefined {
  return isIpv6(dst) ? link6?.inside : routerAddress
}

/** The flag is irrelevant for a single address. Network managers also set it, on link-local addresses. */
function isGatewayAddress({ cidr, noPrefixRoute }: InterfaceAddress): boolean {
  if (/[.]\d+\/32$|\/128$/.test(cidr)) return true
  return noPrefixRoute === true && !/^fe80:|^169\.254\..*\/16$/.test(cidr)
}

function ensureAddresses(
  links: Links,
  uplink: DesiredUplink,
  found: readonly string[],
  note: (what: string) => void,
): void {
  const wanted = new Set(addressesOf(uplink))
  const existing = new Set(found)
  const obsolete = new Set(found.filter((cidr) => !wanted.has(cidr)))
  const remove = (cidr: string): void => {
    links.removeAddress(uplink.interface, cidr)
    obsolete.delete(cidr)
    note(`address ${cidr} removed`)
  }
  for (const cidr of wanted) {
    if (existing.has(cidr)) continue
    // The kernel removes all IPv4 addresses of a subnet together with the first one, and rejects an IPv6 address
    // that exists with another prefix length.
    for (const other of obsolete)
      if (subnetOf(other) === subnetOf(cidr) || addressOf(other) === addressOf(cidr)) remove(other)
    // The containers are behind the router, so their subnet must not be on the link.
    links.addAddress(uplink.interface, cidr, { noPrefixRoute: uplink.gateways.includes(cidr) })
    note(`address ${cidr} added`)
    // The removal of an address also takes it from the routes whose source it was.
    if (found.some((other) => addressOf(other) === addressOf(cidr)))
      for (const route of routesOf(uplink))
        if (route.source === addressOf(cidr)) links.setRoute(route)
  }
  for (const cidr of obsolete) remove(cidr)
}

function ensureMtu(links: Links, uplink: DesiredUplink, note: (what: string) => void): void {
  for (const name of [uplink.interface, uplink.datapathInterface]) {
    if (links.find(name)?.mtu === uplink.mtu) continue
    links.setMtu(name, uplink.mtu)
    note(`MTU of ${name} set to ${uplink.mtu}`)
  }
}

function ensureRoutes(
  links: Links,
  uplink: DesiredUplink,
  found: readonly HostRoute[],
  note: (what: string) => void,
): void {
  // Routes with another gateway or none belong to other software or to the kernel.
  const managed = found.filter(
    ({ dst, gateway }) => gateway !== undefined && gateway === gatewayTo(uplink, dst),
  )
  const obsolete = new Map(managed.map((route) => [route.dst, route]))
  for (const route of routesOf(uplink)) {
    const existing = obsolete.get(route.dst)
    obsolete.delete(route.dst)
    if (existing !== undefined && existing.source === route.source) continue
    links.setRoute(route)
    note(`route to ${route.dst} set`)
  }
  for (const route of obsolete.values()) {
    links.removeRoute(route)
    note(`route to ${route.dst} removed`)
  }
}

/** Returns the settings of an uplink. The kernel sends events only for the first two. */
function interfaceSettings(
  { interface: name, link6 }: DesiredUplink,
  settings: KernelSettings,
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

function ensureSetting(settings: KernelSettings, path: string, value: string): readonly string[] {
  const found = settings.read(path)
  if (found === undefined || found === value) return []
  settings.write(path, value)
  return [`${path} set to ${value}`]
}

/** Returns whether an address is from the pools of link addresses. An uplink that has moved still has its old ones. */
function isLinkCidr(cidr: string): boolean {
  return /^169\.254\..*\/30$|^fd6d:6964:6fff:/.test(cidr)
}
