/**
 * The rules of the nftables table `inet midonet`, which implements the host side of the uplinks. trace.ts models
 * them, and table.ts writes them to the kernel.
 *
 * No chain grows with the number of uplinks or published ports: packets find their rules through trees of chains
 * (chain-tree.ts). The table must have no named set and no map, not even an anonymous `vmap`.
 */

import { uplinkWildcards, vethPrefixes, wireGuardInterface } from '../../names/interface-name.ts'
import { formatIp } from '../../packet/address.ts'
import { hostCidr, isIpv6 } from '../../topology/cidr.ts'
import { dnsProxyAddress } from '../../topology/policy/list.ts'
import { everyAddress, loopback6, scopeOf } from '../../topology/published.ts'
import { cachedByIdentity } from '../../values/cache.ts'
import { addChain, addTree, type Chains, linesOf, type TreeEntry } from './chain-tree.ts'
import { addClientChains } from './client-nat.ts'
import type { DesiredPortMapping, DesiredState, DesiredTunnel, DesiredUplink } from './desired.ts'
import {
  anyOf,
  byFamily,
  comment,
  newBridges,
  portKey,
  portMatch,
  setOf,
  sourceIn,
  sourceKey,
  sourceMatch,
} from './nft-match.ts'
import { findEgressSource } from './source-address.ts'
import type { Ruleset } from './table.ts'

/** The nft pattern for the host ends of all uplinks. */
const anyUplink = uplinkWildcards.nft
/** The maximum number of comparisons of one field in a rule. More values use a set. */
const comparisonsMax = 4

/** The host's end of the link to the DNS forwarder. */
export const dnsForwarderLink = 'midonet-hostdns'

/**
 * The source NAT of the forwarder's clients, as `address & mask ^ flip`. Masquerading would hide the client, and
 * Docker 28 drops a reply that arrives with a container's own address. The result is in the unused 240.0.0.0/4.
 */
export const dnsSourceNat = { mask: 0x0fff_ffff, flip: 0xf800_0000 } as const

/** An address of the host on a broadcast network. */
export interface LanAddress {
  readonly interface: string
  readonly address: string
  readonly broadcast: string
}

/** The properties of the host, other than its uplinks, that the rules depend on. */
export interface HostEnvironment {
  /** The interfaces of other container networks. */
  readonly closed: readonly string[]
  /** The interfaces that have the name prefix of Docker's bridges but are not in `closed`. */
  readonly lookalikes?: readonly string[]
  /** The subnets of the interfaces in `closed`. */
  readonly closedSubnets?: readonly string[]
  readonly lan: readonly LanAddress[]
  /** Whether the host has the DNS forwarder. */
  readonly forwardsDns?: boolean
}

/** Returns the chains of the table. */
export function renderRuleset(
  { tunnels = [], uplinks, portMappings }: DesiredState,
  { closed, lookalikes = [], closedSubnets = [], lan, forwardsDns }: HostEnvironment,
): Ruleset {
  const chains: Chains = new Map()
  const parts = uplinks.map(partsOf)
  const broadcasts = lan.length === 0 ? [] : broadcastEntries(portMappings)
  addChain(chains, 'guard', 'type filter hook prerouting priority raw', [
    ...tunnelJumps(tunnels),
    `iifname ${anyUplink} jump from`,
    ...(broadcasts.length === 0 ? [] : lan.map((link) => `${broadcastMatch(link)} jump broadcast`)),
  ])
  addUplinkTree(chains, 'from', parts)
  if (broadcasts.length > 0) {
    addTree(chains, 'broadcast', broadcasts, portMatch)
    addChain(chains, 'broadcast_to_host', undefined, lan.map(broadcastRule))
  }
  if (tunnels.length > 0) addTunnelChains(chains, tunnels, closed, lookalikes)
  for (const { innerSubnet } of tunnels) if (innerSubnet) addInnerChains(chains, innerSubnet)
  // This runs before Docker's chain, which would send the published ports of Swarm services to its load
  // balancer.
  addChain(chains, 'prerouting', 'type nat hook prerouting priority dstnat - 10', [
    // DNAT runs before the kernel drops martians. WSL2 delivers Windows' loopback traffic by that link.
    'ip daddr 127.0.0.0/8 iifname != "loopback0" return',
    'fib daddr type local jump publish',
  ])
  addChain(chains, 'output', 'type nat hook output priority -110', [
    // The kernel drops replies to ::1 that arrive on a link.
    `ip6 daddr ${loopback6} return`,
    'fib daddr type local jump publish',
  ])
  addTree(chains, 'publish', portMappings.map(publishEntry), portMatch)
  const forward = forwardRules(closed, lookalikes)
  addChain(chains, 'forward', 'type filter hook forward priority filter', forward)
  if (forwardsDns) addDnsChains(chains, closed, lookalikes)
  addClientChains(chains, { uplinks, portMappings }, closed, lookalikes)
  if (closedSubnets.length > 0) {
    // Containers on Docker's other networks connect to published ports. This runs before the masquerading of
    // those networks, which would use the link address.
    const clients = anyOf(byFamily(closedSubnets)[0])
    addChain(chains, 'neighbors', 'type nat hook postrouting priority srcnat - 5', [
      `oifname ${anyUplink} ct status dnat ip saddr ${clients} jump snat_to`,
    ])
    addUplinkTree(chains, 'snat_to', parts)
  }
  const direct = parts.flatMap((part) => part.direct)
  if (direct.length > 0) addTree(chains, 'direct', direct, sourceMatch)
  addChain(chains, 'postrouting', 'type nat hook postrouting priority srcnat', [
    ...(direct.length === 0 ? [] : [`oifname ${anyUplink} ct status dnat jump direct`]),
    `oifname ${anyUplink} goto to`,
    'goto egress',
  ])
  addUplinkTree(chains, 'to', parts)
  const sources = parts.flatMap(({ egress }) => egress)
  addTree(chains, 'egress', sources, sourceMatch)
  for (const part of parts) for (const [name, text] of part.chains) chains.set(name, text)
  return chains
}

/** The trees that lead to a chain of each uplink, with the interface that they match. */
const uplinkTrees = { from: 'iifname', to: 'oifname', snat_to: 'oifname' } as const
type UplinkTree = keyof typeof uplinkTrees

/** The chains of one uplink, and its entries in the trees. */
interface UplinkParts extends Readonly<Record<UplinkTree, TreeEntry>> {
  readonly chains: Ruleset
  readonly egress: readonly TreeEntry[]
  readonly direct: readonly TreeEntry[]
}

const partsOf = cachedByIdentity((uplink: DesiredUplink): UplinkParts => {
  const name = uplink.interface
  const chains: Chains = new Map()
  const add = (tree: UplinkTree, rules: readonly string[]): TreeEntry => {
    addChain(chains, `${tree}_${name}`, undefined, rules)
    return { key: name.slice(2), rules: `${uplinkTrees[tree]} "${name}" goto ${tree}_${name}\n` }
  }
  return {
    from: add('from', guardRules(uplink)),
    to: add('to', hostRules(uplink)),
    snat_to: add('snat_to', snatRules(uplink)),
    chains,
    egress: egressEntries(uplink),
    direct: directEntries(uplink),
  }
})

function addUplinkTree(chains: Chains, tree: UplinkTree, parts: readonly UplinkParts[]): void {
  const entries = parts.map((part) => part[tree])
  addTree(
    chains,
    tree,
    entries,
    (prefix) => `${uplinkTrees[tree]} "${vethPrefixes.uplink}${prefix}*"`,
  )
}

/**
 * Returns the rules for traffic from a router. Allowed sources are the router's link address, which covers
 * all NAT traffic, and its routed subnets. Traffic to the host's loopback addresses is always dropped.
 */
function guardRules({ router, subnets, routerAddress, link6 }: DesiredUplink): readonly string[] {
  const [ipv4, ipv6] = byFamily(subnets.map(({ subnet }) => subnet))
  const sources = [...ipv4, routerAddress]
  // This runs for every packet, and a few comparisons are cheaper than a lookup in an interval set.
  const allowed =
    sources.length <= comparisonsMax ? sources.map((source) => anyOf([source])) : [anyOf(sources)]
  const foreign = `counter drop ${comment(`not a source of ${router}`)}`
  return [
    ...allowed.map((source) => `ip saddr ${source} ip daddr != 127.0.0.0/8 accept`),
    `ip daddr 127.0.0.0/8 counter drop ${comment('container to loopback')}`,
    `meta nfproto ipv4 ${foreign}`,
    link6 === undefined
      ? `meta nfproto ipv6 counter drop ${comment('no network has IPv6')}`
      : `ip6 saddr != ${anyOf([...ipv6, link6.inside, 'fe80::/10'])} ${foreign}`,
  ]
}

/** Returns the UDP ports that receive LAN broadcasts, for service discovery. */
function broadcastEntries(mappings: readonly DesiredPortMapping[]): readonly TreeEntry[] {
  return mappings
    .filter((mapping) => mapping.protocol === 'udp' && mapping.address !== undefined)
    .filter(({ hostAddress = everyAddress }) => scopeOf(hostAddress).address === undefined)
    .map(broadcastEntry)
}

const broadcastEntry = cachedByIdentity((mapping: DesiredPortMapping) => ({
  key: portKey(mapping),
  rules: `udp dport ${mapping.hostPort} goto broadcast_to_host\n`,
}))

function broadcastMatch({ interface: name, broadcast }: LanAddress): string {
  return `iifname "${name}" ip daddr { ${broadcast}, 255.255.255.255 }`
}

/** Rewrites the destination to the host's address on the LAN, so that replies come from that address. */
function broadcastRule(lan: LanAddress): string {
  const action = `ip daddr set ${lan.address} meta pkttype set host`
  return `${broadcastMatch(lan)} ${action} ${comment('broadcasts to published ports')}`
}

const publishEntry = cachedByIdentity((mapping: DesiredPortMapping) => ({
  key: portKey(mapping),
  rules: linesOf(portMappingRules(mapping)),
}))

function portMappingRules(mapping: DesiredPortMapping): readonly string[] {
  const { protocol, hostAddress, hostPort, address, address6, port, endpoint } = mapping
  // The agent proxies connections to ::1 itself, because replies to ::1 cannot arrive from a link.
  if (hostAddress === loopback6) return []
  const bound = scopeOf(hostAddress ?? everyAddress).address
  const name = comment(`endpoint ${endpoint.slice(0, 12)}`)
  // Each rule must match one address family, because its DNAT target is invalid for the other.
  const ipv4 = bound === undefined ? 'meta nfproto ipv4' : `ip daddr ${bound}`
  const ipv6 = bound === undefined ? 'meta nfproto ipv6' : `ip6 daddr ${bound}`
  const to = `${protocol} dport ${hostPort} counter dnat`
  return [
    ...(address === undefined ? [] : [`${ipv4} ${to} ip to ${address}:${port} ${name}`]),
    ...(address6 === undefined ? [] : [`${ipv6} ${to} ip6 to [${address6}]:${port} ${name}`]),
  ]
}

/**
 * Returns the match for a tunnel's packets. With `sport`, it matches packets whose replies would be tunnel
 * packets.
 */
function tunnelMatch({ udpPort }: DesiredTunnel, port: 'dport' | 'sport'): string {
  return udpPort === undefined ? 'meta l4proto gre' : `udp ${port} ${udpPort}`
}

function tunnelJumps(tunnels: readonly DesiredTunnel[]): readonly string[] {
  const matches = tunnels.flatMap((tunnel) => [
    tunnelMatch(tunnel, 'dport'),
    tunnelMatch(tunnel, 'sport'),
  ])
  return [...new Set(matches)].map((match) => `${match} jump tunnel_ingress`)
}

/**
 * Adds the chains that protect the tunnels. Hosts trust a tunnel packet because of its source address, so
 * a container must neither spoof a host's address nor obtain this host's address through NAT. It must not use
 * the tunnel port as its source port either, because it would then receive tunnel packets.
 */
function addTunnelChains(
  chains: Chains,
  tunnels: readonly DesiredTunnel[],
  closed: readonly string[],
  lookalikes: readonly string[],
): void {
  const drop = `counter drop ${comment('container to tunnel port')}`
  const bridges = [
    ...(closed.length === 0 ? [] : [`iifname ${setOf(closed)}`]),
    newBridges('iifname', lookalikes),
  ]
  const translated = tunnels.flatMap((tunnel) => {
    const { address } = tunnel
    const ip = isIpv6(address) ? 'ip6' : 'ip'
    const sentBy = (port: 'dport' | 'sport', direction: 'original' | 'reply') =>
      `${tunnelMatch(tunnel, port)} ${ip} saddr ${address} ct direction ${direction} ` +
      `ct ${direction} ${ip} saddr != ${address} ${drop}`
    return [sentBy('dport', 'original'), sentBy('dport', 'reply'), sentBy('sport', 'original')]
  })
  addChain(chains, 'tunnel_ingress', undefined, [
    ...bridges.map((from) => `${from} fib saddr . iif oif missing ${drop}`),
    ...[`iifname ${anyUplink}`, ...bridges].map((from) => `${from} fib daddr type local ${drop}`),
  ])
  addChain(chains, 'tunnel_egress', 'type filter hook postrouting priority srcnat + 10', [
    'ct status & (snat | dnat) == 0 accept',
    ...new Set(translated),
  ])
}

/**
 * Adds the chains that confine the inner addresses to WireGuard. The tunnel socket listens on all interfaces and
 * trusts these addresses, and the host must not encrypt a packet on behalf of a container or a neighbor.
 */
function addInnerChains(chains: Chains, subnet: string): void {
  const drop = `counter drop ${comment('inner address outside WireGuard')}`
  const confine = (side: 'iifname' | 'oifname') =>
    ['saddr', 'daddr'].map(
      (field) => `ip ${field} ${subnet} ${side} != "${wireGuardInterface}" ${side} != "lo" ${drop}`,
    )
  addChain(chains, 'inner_ingress', 'type filter hook prerouting priority raw', confine('iifname'))
  addChain(
    chains,
    'inner_forward',
    'type filter hook forward priority filter',
    ['iifname', 'oifname'].map((side) => `${side} "${wireGuardInterface}" ${drop}`),
  )
  const last = 'type filter hook postrouting priority srcnat + 10'
  addChain(chains, 'inner_egress', last, confine('oifname'))
}

/**
 * Adds the chains that confine the DNS forwarder to Docker's bridges and the host. They outlast the agent, so that
 * queries do not follow the default route while it is down.
 */
function addDnsChains(
  chains: Chains,
  closed: readonly string[],
  lookalikes: readonly string[],
): void {
  const toLink = `oifname "${dnsForwarderLink}"`
  const elsewhere = `ip daddr ${dnsProxyAddress} oifname != "${dnsForwarderLink}"`
  const confine = `${elsewhere} counter drop ${comment('DNS forwarder is down')}`
  addChain(chains, 'dns_forward', 'type filter hook forward priority filter', [
    confine,
    // At boot, the rules precede Docker's bridges.
    `${toLink} iifname ${setOf([...new Set(['docker0', 'docker_gwbridge', ...closed])])} accept`,
    `${toLink} ${newBridges('iifname', lookalikes)} accept`,
    `${toLink} counter drop ${comment('not a client of the DNS forwarder')}`,
  ])
  addChain(chains, 'dns_output', 'type filter hook output priority filter', [confine])
  // The first NAT rule wins, so this precedes Docker's masquerading.
  addChain(chains, 'dns_source', 'type nat hook postrouting priority srcnat - 5', [
    `${toLink} snat ip to ip saddr & ${formatIp(dnsSourceNat.mask)} ^ ${formatIp(dnsSourceNat.flip)}`,
  ])
}

function forwardRules(closed: readonly string[], lookalikes: readonly string[]): readonly string[] {
  const close = (match: string, name: string) => [
    `iifname ${anyUplink} ${match} ct status dnat accept`,
    `iifname ${anyUplink} ${match} counter drop ${comment(name)}`,
  ]
  return [
    // This ends only this chain, which drops no other traffic. Nearly all packets then need no comparison of names.
    'ct state established,related accept',
    `oifname ${anyUplink} ct status dnat counter accept ${comment('published ports')}`,
    `oifname ${anyUplink} counter drop ${comment('unpublished port')}`,
    ...(closed.length === 0 ? [] : close(`oifname ${setOf(closed)}`, 'networks of Docker')),
    ...close(newBridges('oifname', lookalikes), 'new networks of Docker'),
  ]
}

/** Returns the rules that translate the source of a router's egress traffic. */
function egressEntries(uplink: DesiredUplink): readonly TreeEntry[] {
  const { subnets, routerAddress, link6 } = uplink
  const sources = byFamily([
    ...subnets.map(({ subnet }) => subnet),
    hostCidr(routerAddress),
    ...(link6 === undefined ? [] : [hostCidr(link6.inside)]),
  ])
  return sources.flat().map((subnet) => {
    const address = findEgressSource(uplink.sources, subnet)
    const action =
      address === undefined ? 'masquerade' : `snat ${isIpv6(subnet) ? 'ip6' : 'ip'} to ${address}`
    return {
      key: sourceKey(subnet),
      rules: `${sourceIn(subnet)} counter ${action} ${comment('egress')}\n`,
    }
  })
}

/** Returns the rules for traffic into an uplink. They translate the sources that a container cannot reply to. */
function hostRules(uplink: DesiredUplink): readonly string[] {
  const { link6, isShared, hairpin } = uplink
  const [hairpin4, hairpin6] = byFamily(hairpin)
  const snat = `goto snat_to_${uplink.interface}`
  return [
    `ip saddr 127.0.0.0/8 ${snat}`,
    ...(isShared ? localSourceRules(uplink) : []),
    // Hairpin NAT: replies must return through the host, which applied DNAT to the request.
    ...(hairpin4.length === 0 ? [] : [`ct status dnat ip saddr ${anyOf(hairpin4)} ${snat}`]),
    ...(hairpin6.length === 0 || link6 === undefined
      ? []
      : [`ct status dnat ip6 saddr ${anyOf(hairpin6)} ${snat}`]),
  ]
}

/** Returns the hairpin NAT for the clients that share another network with the container that they connect to. */
function directEntries({ interface: name, directClients = [] }: DesiredUplink): TreeEntry[] {
  return directClients.map(({ subnet, target }) => {
    const destination = `${isIpv6(target) ? 'ip6' : 'ip'} daddr ${target}`
    return {
      key: sourceKey(subnet),
      rules: `oifname "${name}" ${sourceIn(subnet)} ${destination} goto snat_to_${name}\n`,
    }
  })
}

/** Returns SNAT rules: to the gateway address for routed subnets, and otherwise to the link address. */
function snatRules(uplink: DesiredUplink): readonly string[] {
  const { router, subnets, link6 } = uplink
  const rules = subnets.flatMap(({ subnet, gateway }) => {
    if (gateway === undefined) return []
    const keyword = isIpv6(subnet) ? 'ip6' : 'ip'
    const action = `counter snat ${keyword} to ${gateway} ${comment(`host to ${router}`)}`
    return [`${keyword} daddr ${anyOf([subnet])} ${action}`]
  })
  const ipv6 = link6 === undefined ? [] : [`meta nfproto ipv6 ${snatToLink(uplink, 6)}`]
  return [...rules, ...ipv6, snatToLink(uplink, 4)]
}

/** Returns the SNAT action for the link address. For IPv6, `masquerade` would pick the gateway address instead. */
function snatToLink({ router, link6 }: DesiredUplink, family: 4 | 6): string {
  const action = family === 4 ? 'masquerade' : `snat ip6 to ${link6?.outside}`
  return `counter ${action} ${comment(`host to ${router}`)}`
}

/**
 * Returns SNAT rules for the host's connections to containers from a source address other than that of its
 * routes. Without them, a container on another host would send its replies to that other host.
 */
function localSourceRules(uplink: DesiredUplink): readonly string[] {
  const { subnets, link6 } = uplink
  const [ipv4, ipv6] = byFamily(subnets.flatMap(({ gateway }) => gateway ?? []).map(hostCidr))
  const families: readonly (4 | 6)[] = link6 === undefined ? [4] : [4, 6]
  return families.map((family) => {
    const [keyword, gateways] = family === 4 ? ['ip', ipv4] : ['ip6', [...ipv6, 'fe80::/10']]
    const others =
      gateways.length === 0 ? `meta nfproto ipv${family}` : `${keyword} saddr != ${anyOf(gateways)}`
    const match = 'fib saddr type local ct status & dnat != dnat'
    return `${others} ${match} ${snatToLink(uplink, family)}`
  })
}
