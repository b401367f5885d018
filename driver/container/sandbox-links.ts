/**
 * The closing of a container's interface on another driver's network, by setting a link down.
 *
 * A filter in the container would not hold, because a packet socket can skip tc and netfilter, and NET_RAW is a default
 * capability. The far end of a veth pair is out of the container's reach, and setting it down changes nothing inside.
 * It is on the host for a bridge, and in a namespace of Docker's for an overlay. Any other interface, such as one of
 * macvlan or ipvlan, is set down itself.
 */
import { readdirSync } from 'node:fs'
import { dirname, join } from 'node:path'
import type { Link } from '../../datapath/link.ts'
import { RouteLinks } from '../../datapath/linux/rtnetlink.ts'
import { formatMac } from '../../packet/address.ts'
import { addressOf, canonicalAddress } from '../../topology/cidr.ts'
import { hasCode } from '../../values/error.ts'
import type { InterfaceAddresses } from '../engine/docker.ts'
import type { Sandboxes } from '../sandboxes.ts'

/** The access to the interfaces of containers. All methods throw LinkError or SystemCallError. */
export interface SandboxLinks {
  /** Returns the paths of the containers' namespaces in a directory of Docker's. */
  list(directory: string): readonly string[]
  /** Closes an interface. Returns undefined if the namespace is gone, or does not have it yet. */
  close(sandbox: string, target: InterfaceAddresses, search: Search): Closed | undefined
  /** Opens an interface, if it exists. */
  open(sandbox: string, target: InterfaceAddresses, gateways: readonly string[]): void
}

/** The circumstances in which an interface is looked for. */
export interface Search {
  /** Whether Docker has named the namespace. In any other, a MAC address alone may be another container's. */
  readonly isKnown: boolean
  /** Whether Docker may have yet to add a gateway to the interface. */
  readonly isStarting: boolean
}

/** A closed interface. */
export interface Closed {
  /** Whether the container has no default route through another interface. */
  readonly hasDefaultRoute: boolean
}

/** Returns the access through `enter`. `pathOf` returns the path under which the agent sees a file of the host. */
export function sandboxLinks(
  enter: Sandboxes['enter'],
  pathOf: (path: string) => string,
): SandboxLinks {
  const listed = (directory: string, pattern: RegExp) =>
    (unlessGone(() => readdirSync(pathOf(directory))) ?? [])
      .filter((name) => pattern.test(name))
      .map((name) => join(directory, name))
  /** Without a path, the work is done on the host. */
  const within = <Result>(path: string | undefined, work: (links: RouteLinks) => Result) => {
    const open = () => new RouteLinks()
    const links = unlessGone(() => (path === undefined ? open() : enter(path, open)))
    try {
      return links && work(links)
    } finally {
      links?.close()
    }
  }
  const setPeer = (sandbox: string, inside: RouteLinks, link: Link, isUp: boolean) => {
    const mac = link.peerElsewhere ? inside.peerMacOf(link.index) : undefined
    const set = (links: RouteLinks) => {
      const peer = links.at(link.peerIndex ?? 0)
      if (mac === undefined || peer?.peerIndex !== link.index || peer.mac !== formatMac(mac))
        return false
      if (peer.up !== isUp) links[isUp ? 'setUp' : 'setDown'](peer.name)
      return true
    }
    if (mac === undefined) return false
    return (
      within(undefined, set) ||
      listed(dirname(sandbox), /^\d+-/).some((overlay) => within(overlay, set))
    )
  }
  return {
    list: (directory) => listed(directory, /^[0-9a-f]{12}$/),
    close: (sandbox, target, { isKnown, isStarting }) =>
      within(sandbox, (links) => {
        const link = findLink(links, target, isKnown)
        if (link === undefined) return undefined
        const routes = defaultRoutesOf(links)
        if (!setPeer(sandbox, links, link, false)) {
          // Docker could not add a gateway to a link that is down, and the start would fail with an obscure error.
          if (isStarting && (!link.up || (routes.length === 0 && !isKnown))) return undefined
          if (link.up) links.setDown(link.name)
        }
        return { hasDefaultRoute: routes.every((route) => route.interface === link.name) }
      }),
    open: (sandbox, target, gateways) =>
      within(sandbox, (links) => {
        const link = findLink(links, target, true)
        if (link !== undefined && !setPeer(sandbox, links, link, true) && !link.up)
          restore(links, link, target, gateways)
      }),
  }
}

/** A link that is down has lost its IPv6 addresses, and gVisor takes all addresses from the kernel. */
function findLink(
  links: RouteLinks,
  { mac, addresses }: InterfaceAddresses,
  isKnown: boolean,
): Link | undefined {
  const wanted = addresses.map((cidr) => canonicalAddress(addressOf(cidr)))
  const holders = [...links.addresses(), ...links.addresses6()]
    .filter(({ cidr }) => wanted.includes(addressOf(cidr)))
    .map((address) => address.interface)
  // The networks of two tenants can have the same address, but only ipvlan has no MAC address.
  const candidates = links
    .list()
    .filter((link) => (mac === '' ? link.kind !== 'veth' : link.mac === mac))
  const only = isKnown && mac !== '' && candidates.length === 1 ? candidates[0] : undefined
  return candidates.find(({ name }) => holders.includes(name)) ?? only
}

function defaultRoutesOf(links: RouteLinks) {
  return [...links.routes(), ...links.routes6()].filter(({ dst }) => dst.endsWith('/0'))
}

/** The kernel has removed the IPv6 addresses and the routes of a link that was down. */
function restore(
  links: RouteLinks,
  { name }: Link,
  { addresses }: InterfaceAddresses,
  gateways: readonly string[],
) {
  links.setUp(name)
  for (const cidr of addresses) links.addAddress(name, cidr)
  for (const gateway of gateways) {
    const dst = gateway.includes(':') ? '::/0' : '0.0.0.0/0'
    if (!defaultRoutesOf(links).some((route) => route.dst === dst))
      links.setRoute({ dst, gateway, interface: name })
  }
}

/** Docker creates the file of a namespace before it mounts it, and unmounts it before it deletes the file. */
function unlessGone<Result>(work: () => Result): Result | undefined {
  try {
    return work()
  } catch (error) {
    if (hasCode(error, 'ENOENT', 'EINVAL')) return undefined
    throw error
  }
}
