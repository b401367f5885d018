/**
 * Tags identify the state that flows depend on. A flow carries a tag for everything that its simulation used.
 * When that state changes, the flows with its tag are removed.
 */
import { formatIp, formatMac } from '../../packet/address.ts'
import { formatWords6, type Words6 } from '../../packet/address6.ts'

/**
 * A 30-bit hash of the state's name, which V8 stores without allocation. A collision only removes flows
 * unnecessarily.
 */
export type Tag = number

/** The random seed prevents an attacker from choosing collisions. */
const seed = crypto.getRandomValues(new Uint32Array(1))[0] ?? 0

/**
 * Returns the tag of a port's configuration and binding. It also covers the port's bridge or router, because
 * every packet enters a device through a port.
 */
export function portTag(id: string): Tag {
  return named(`port:${id}`)
}

/** Returns the tag of the networks that the container behind a port has. */
export function siblingsTag(port: string): Tag {
  return named(`siblings:${port}`)
}

/** Returns the tag of the addresses and ports of a router's VIPs, and of where they are tracked. */
export function balancerTag(router: string): Tag {
  return named(`balancer:${router}`)
}

/** Returns the tag of a balancer's members within a prefix. A prefix of 0 bits stands for all members. */
export function servingTag(balancer: Tag, address: AnyAddress, bits: number): Tag {
  if (typeof address === 'number') return hashOf(balancer, leading(address, bits), bits, 0)
  return address.reduce(
    (tag, word, at) => hashOf(tag, leading(word, bits - 32 * at), bits, 0),
    balancer,
  )
}

/** Returns the tag of a balancer's IPv4 VIPs within a prefix. Without one, it stands for all. */
export function listeningTag(balancer: Tag, address = 0, bits = 0): Tag {
  return hashOf(balancer, leading(address, bits), bits, 1)
}

function leading(word: number, bits: number): number {
  return bits <= 0 ? 0 : word >>> (32 - Math.min(bits, 32))
}

/** Returns the tag of the tunnel to the host with an origin. 0 stands for all hosts. */
export function originTag(origin: number): Tag {
  return named(`origin:${origin}`)
}

/** Returns the tag of the mapping from a vport to its port. */
export function vportTag(vport: number): Tag {
  return named(`vport:${vport}`)
}

/** Returns the tag of the mapping from a tunnel key to a local port. */
export function tunnelKeyTag(key: number): Tag {
  return named(`tunnel-key:${key}`)
}

/** Returns the tag of the mapping from a tunnel source to its host. */
export function tunnelSourceTag(tunnel: string, source: number): Tag {
  return named(`tunnel-source:${tunnel}:${source}`)
}

/** Returns the tag of the set of ports that a bridge floods to. */
export function floodTag(bridge: string): Tag {
  return named(`flood:${bridge}`)
}

/** Returns the tag of a MAC address's location in one VLAN of a bridge. */
export function macTag(bridge: string, mac: number, vlan: number): Tag {
  return hashOf(seed ^ macSeed ^ hashText(bridge), Math.floor(mac / 0x1_0000_0000), mac, vlan)
}

/** An address of either family. */
export type AnyAddress = number | Words6

/** Returns the tag of an entry in a bridge's address table. */
export function addressTag(bridge: string, address: AnyAddress): Tag {
  return named(`address:${bridge}:${formatAny(address)}`)
}

/** Returns the tag of a solicited-node group on a bridge. */
export function solicitedTag(bridge: string, low: number): Tag {
  return named(`solicited:${bridge}:${low.toString(16)}`)
}

/** Returns the tag of the routes for one prefix. The prefix `none` represents the absence of a route. */
export function routeTag(router: string, prefix: string): Tag {
  return named(`route:${router}:${prefix}`)
}

/** Returns the tag of the set of bridges that are linked to a router, or of the routers that are linked to a bridge. */
export function linksTag(device: string): Tag {
  return named(`links:${device}`)
}

/** Returns the tag of a router port's neighbor entry. */
export function neighborTag(port: string, address: AnyAddress): Tag {
  return named(`neighbor:${port}:${formatAny(address)}`)
}

/** Returns the tag of a MAC address's DHCP lease on a bridge. */
export function dhcpTag(bridge: string, mac: number): Tag {
  return named(`dhcp:${bridge}:${formatMac(mac)}`)
}

/** Returns the tag of a chain and its rules. */
export function chainTag(id: string): Tag {
  return named(`chain:${id}`)
}

/** Returns the tag of a pool member's established connections. */
export function serverTag(id: string): Tag {
  return named(`server:${id}`)
}

/** Returns the tag of a pool's selection for new connections. */
export function poolTag(id: string): Tag {
  return named(`pool:${id}`)
}

/** Returns the tag of a client's session affinity. */
export function stickTag(vip: string, client: number): Tag {
  return named(`stick:${vip}:${formatIp(client)}`)
}

/** Returns the tag of an address's group memberships. */
export function memberTag(address: AnyAddress): Tag {
  if (typeof address === 'number') return hashOf(seed ^ memberSeed, address, 0, 0)
  return hashOf(hashOf(seed ^ memberSeed, ...address), ...address)
}

/** Returns the tag of whether an address, in the form of `formatAny`, belongs to a security group member. */
export function memberAddressTag(address: string): Tag {
  return named(`member-address:${address}`)
}

/** Returns the tag of a flow state key. */
export function stateTag(zone: number, src: number, dst: number, ports: number): Tag {
  return hashOf(seed ^ zone, src, dst, ports)
}

const memberSeed = 0x5851_f42d
const macSeed = 0x7a3c_91e5
const refusalSeed = 0x2b99_2ddf
const nameSeed = 0x14d1_b2c9

function named(name: string): Tag {
  return hashOf(hashText(name), name.length, 0, 0)
}

function hashText(text: string): number {
  let hash = seed ^ nameSeed
  for (let at = 0; at < text.length; at++) hash = Math.imul(hash ^ text.charCodeAt(at), 0x0100_0193)
  return hash
}

function hashOf(a: number, b: number, c: number, d: number, e = 0): number {
  let hash = mix(mix(mix(mix(Math.imul(a, 0x9e37_79b1), b), c), d), e)
  hash = Math.imul(hash ^ (hash >>> 16), 0x85eb_ca6b)
  return (hash ^ (hash >>> 13)) >>> 2
}

function mix(hash: number, value: number): number {
  const mixed = Math.imul(hash ^ value, 0xcc9e_2d51)
  return Math.imul(mixed ^ (mixed >>> 15), 0x1b87_3593)
}

/** The tag of the mapping from recirculation ids to waypoints. */
export const waypointsTag: Tag = named('waypoints')

/** Returns the tag of a zone's supply of NAT ports. Zone 0 represents the capacity of the whole table. */
export function fullTag(zone: number): Tag {
  return named(`full:${zone}`)
}

/** Returns the tag of whether the port of a zone gets errors for its rejected packets. */
export function rejectionsTag(zone: number): Tag {
  return hashOf(seed ^ refusalSeed, zone, 0, 0)
}

/** The tag of the set of subnets in which address groups have members. */
export const memberBlocksTag: Tag = named('member-blocks')

/** Returns the tag of the subnets in which one group has members. `all` is the tag for all groups of its table. */
export function blocksTagOf(all: Tag, group: string | undefined): Tag {
  return group === undefined ? all : hashOf(all, hashText(group), 0, 0)
}

/** Returns the tag of the set of subnets in which a port has learned addresses from DNS. */
export function learnedBlocksTag(port: string): Tag {
  return named(`learned-blocks:${port}`)
}

/** The tag of the capacity for connection limits of remote senders. */
export const sendersTag: Tag = named('senders')

/** The tag of this host's share of the SNAT ports. */
export const natSharesTag: Tag = named('nat-shares')

/** Returns the tag of the set of VTEPs that may use a VNI. */
export function vniTag(vni: number): Tag {
  return named(`vni:${vni}`)
}

/** Returns the canonical text of an address. */
export function formatAny(address: AnyAddress): string {
  return typeof address === 'number' ? formatIp(address) : formatWords6(address)
}
