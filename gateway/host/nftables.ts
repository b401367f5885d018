/**
 * The nftables table `inet midonet`, which implements the host side of the uplinks. Only the agent writes it.
 * It is replaced in one transaction, so the rules are never absent.
 */

import { createHash } from 'node:crypto'
import { addressOf, hostCidr, isIpv6, lengthOf, subnetOf } from '../../topology/cidr.ts'
import { everyAddress, loopback6, scopeOf } from '../../topology/published.ts'
import { GatewayError } from '../error.ts'
import type { DesiredPortMapping, DesiredState, DesiredTunnel, DesiredUplink } from './desired.ts'
import type { CommandResult, Run } from './exec.ts'

/** The nft pattern for the host ends of all uplinks. */
const anyUplink = '"mu*"'
/** The maximum number of comparisons of one field in a rule. More values use a set. */
const comparisonsMax = 4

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
}

/** Returns the table as input for `nft -f -`. */
export function renderRuleset(
  state: DesiredState,
  { closed, lookalikes = [], closedSubnets = [], lan }: HostEnvironment,
): string {
  const { tunnels = [] } = state
  const chains = [
    chain('guard', 'type filter hook prerouting priority raw', [
      ...tunnelJumps(tunnels),
      ...byUplink('iifname', 'from', state.uplinks),
      ...broadcastRules(state.portMappings, lan),
    ]),
    ...state.uplinks.map((uplink) =>
      chain(`from_${uplink.interface}`, undefined, guardRules(uplink)),
    ),
    ...tunnelChains(tunnels, closed, lookalikes),
    // This runs before Docker's chain, which would send the published ports of Swarm services to its load
    // balancer.
    chain('prerouting', 'type nat hook prerouting priority dstnat - 10', [
      // DNAT runs before the kernel drops martians. WSL2 delivers Windows' loopback traffic by that link.
      'iifname != "loopback0" ip daddr 127.0.0.0/8 return',
      'fib daddr type local jump publish',
    ]),
    chain('output', 'type nat hook output priority -110', [
      // The kernel drops replies to ::1 that arrive on a link.
      `ip6 daddr ${loopback6} return`,
      'fib daddr type local jump publish',
    ]),
    chain('publish', undefined, state.portMappings.flatMap(portMappingRules)),
    chain('forward', 'type filter hook forward priority filter', forwardRules(closed, lookalikes)),
    ...(closedSubnets.length === 0 ? [] : neighborChains(state.uplinks, closedSubnets)),
    chain('postrouting', 'type nat hook postrouting priority srcnat', [
      ...byUplink('oifname', 'to', state.uplinks),
      ...masqueradeRules(state.uplinks),
    ]),
    ...state.uplinks.map((uplink) => chain(`to_${uplink.interface}`, undefined, hostRules(uplink))),
  ].join('')
  const digest = createHash('sha256').update(chains).digest('hex').slice(0, 32)
  return `table inet midonet {\n\tcomment "${digest}"\n${chains}}\n`
}

function chain(name: string, hook: string | undefined, rules: readonly string[]): string {
  const lines = [...(hook === undefined ? [] : [`${hook}; policy accept;`]), ...rules]
  return `\tchain ${name} {\n${lines.map((line) => `\t\t${line}\n`).join('')}\t}\n`
}

/** Returns a verdict map that jumps to each uplink's chain. It costs one lookup, and all host traffic passes it. */
function byUplink(
  match: 'iifname' | 'oifname',
  chainPrefix: 'from' | 'to' | 'neighbors',
  uplinks: readonly DesiredUplink[],
): readonly string[] {
  const jumps = uplinks.map(({ interface: name }) => `"${name}" : jump ${chainPrefix}_${name}`)
  return jumps.length === 0 ? [] : [`${match} vmap { ${jumps.join(', ')} }`]
}

/**
 * Returns the rules for traffic from a router. Allowed sources are the router's link address, which covers
 * all NAT traffic, and its routed subnets. Traffic to the host's loopback addresses is always dropped.
 */
function guardRules({ router, subnets, routerAddress, link6 }: DesiredUplink): readonly string[] {
  const [ipv4, ipv6] = byFamily(subnets.map(({ subnet }) => subnet))
  const sources = [...ipv4, routerAddress]
  // This runs for every packet, and a few comparisons are cheaper than a lookup in an interval set.
  const isForeign =
    sources.length <= comparisonsMax
      ? sources.map((one) => `ip saddr != ${one}`).join(' ')
      : `ip saddr != { ${sources.join(', ')} }`
  const foreign = `counter drop ${comment(`not a source of ${router}`)}`
  return [
    `${isForeign} ${foreign}`,
    `ip daddr 127.0.0.0/8 counter drop ${comment('container to loopback')}`,
    link6 === undefined
      ? `meta nfproto ipv6 counter drop ${comment('no network has IPv6')}`
      : `ip6 saddr != { ${[...ipv6, link6.inside, 'fe80::/10'].join(', ')} } ${foreign}`,
  ]
}

/**
 * Returns the rules that redirect LAN broadcasts to published UDP ports, for service discovery. The
 * destination is rewritten to the host's address on that LAN, so replies come from that address and the
 * published port.
 */
function broadcastRules(
  mappings: readonly DesiredPortMapping[],
  lan: readonly LanAddress[],
): readonly string[] {
  const ports = mappings.flatMap(({ protocol, hostAddress, hostPort, address }) =>
    protocol === 'udp' && hostAddress === undefined && address !== undefined ? [hostPort] : [],
  )
  if (ports.length === 0) return []
  const toPorts = `udp dport { ${[...new Set(ports)].sort((a, b) => a - b).join(', ')} }`
  return lan.map(
    ({ interface: name, address, broadcast }) =>
      `iifname "${name}" ip daddr { ${broadcast}, 255.255.255.255 } ${toPorts} ` +
      `ip daddr set ${address} meta pkttype set host ${comment('broadcasts to published ports')}`,
  )
}

function portMappingRules(mapping: DesiredPortMapping): readonly string[] {
  const { protocol, hostAddress, hostPort, address, address6, port, endpoint } = mapping
  // The agent proxies connections to ::1 itself, because replies to ::1 cannot arrive from a link.
  if (hostAddress === loopback6) return []
  const one = scopeOf(hostAddress ?? everyAddress).address
  const name = comment(`endpoint ${endpoint.slice(0, 12)}`)
  // Each rule must match one address family, because its DNAT target is invalid for the other.
  const ipv4 = one === undefined ? 'meta nfproto ipv4' : `ip daddr ${one}`
  const ipv6 = one === undefined ? 'meta nfproto ipv6' : `ip6 daddr ${one}`
  const to = `${protocol} dport ${hostPort} counter dnat`
  return [
    ...(address === undefined ? [] : [`${ipv4} ${to} ip to ${address}:${port} ${name}`]),
    ...(address6 === undefined ? [] : [`${ipv6} ${to} ip6 to [${address6}]:${port} ${name}`]),
  ]
}

/** The name prefix of the bridges that Docker creates for user-defined networks. */
export const dockerBridgePrefix = 'br-'

function setOf(names: readonly string[]): string {
  return `{ ${names.map((name) => `"${name}"`).join(', ')} }`
}

/** Also matches a bridge that Docker has just created, which is not in `closed` until the next check. */
function newBridges(match: 'iifname' | 'oifname', lookalikes: readonly string[]): string {
  const exception = lookalikes.length === 0 ? '' : ` ${match} != ${setOf(lookalikes)}`
  return `${match} "${dockerBridgePrefix}*"${exception}`
}

/**
 * Returns the match for a tunnel's packets. With `sport`, it matches packets whose replies would be tunnel
 * packets.
 */
function tunnelMatch({ udpPort }: DesiredTunnel, port: 'dport' | 'sport'): string {
  return udpPort === undefined ? 'meta l4proto gre' : `udp ${port} ${udpPort}`
}

function tunnelJumps(tunnels: readonly DesiredTunnel[]): readonly string[] {
  const matches = tunnels.flatMap((one) => [tunnelMatch(one, 'dport'), tunnelMatch(one, 'sport')])
  return [...new Set(matches)].map((match) => `${match} jump tunnel_ingress`)
}

/**
 * Returns the chains that protect the tunnels. Hosts trust a tunnel packet because of its source address, so
 * a container must neither spoof a host's address nor obtain this host's address through NAT. It must not use
 * the tunnel port as its source port either, because it would then receive tunnel packets.
 */
function tunnelChains(
  tunnels: readonly DesiredTunnel[],
  closed: readonly string[],
  lookalikes: readonly string[],
): readonly string[] {
  if (tunnels.length === 0) return []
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
  return [
    chain('tunnel_ingress', undefined, [
      ...bridges.map((from) => `${from} fib saddr . iif oif missing ${drop}`),
      ...[`iifname ${anyUplink}`, ...bridges].map((from) => `${from} fib daddr type local ${drop}`),
    ]),
    chain('tunnel_egress', 'type filter hook postrouting priority srcnat + 10', [
      'ct status & (snat | dnat) == 0 accept',
      ...new Set(translated),
    ]),
  ]
}

function forwardRules(closed: readonly string[], lookalikes: readonly string[]): readonly string[] {
  const close = (match: string, name: string) => [
    `iifname ${anyUplink} ${match} ct status dnat accept`,
    `iifname ${anyUplink} ${match} counter drop ${comment(name)}`,
  ]
  return [
    `iifname ${anyUplink} ct state established,related accept`,
    `oifname ${anyUplink} ct state established,related accept`,
    `oifname ${anyUplink} ct status dnat counter accept ${comment('published ports')}`,
    `oifname ${anyUplink} counter drop ${comment('unpublished port')}`,
    ...(closed.length === 0 ? [] : close(`oifname ${setOf(closed)}`, 'networks of Docker')),
    ...close(newBridges('oifname', lookalikes), 'new networks of Docker'),
  ]
}

/** Returns the rules that masquerade egress traffic. One rule per address family covers all routers. */
function masqueradeRules(uplinks: readonly DesiredUplink[]): readonly string[] {
  const all = uplinks.flatMap(({ subnets, routerAddress, link6 }) => [
    ...subnets.map(({ subnet }) => subnet),
    hostCidr(routerAddress),
    ...(link6 === undefined ? [] : [hostCidr(link6.inside)]),
  ])
  const [ip, ip6] = byFamily(all)
  const out = `counter masquerade ${comment('egress')}`
  return Object.entries({ ip, ip6 }).flatMap(([keyword, sources]) =>
    sources.length === 0
      ? []
      : [`oifname != ${anyUplink} ${keyword} saddr { ${sources.join(', ')} } ${out}`],
  )
}

/**
 * Returns the rules for traffic into an uplink. Source addresses that a container could not reply to are
 * translated to the gateway address, or to the link address for destinations behind the link's NAT.
 */
function hostRules(uplink: DesiredUplink): readonly string[] {
  const { link6, isShared, hairpin } = uplink
  const [hairpin4, hairpin6] = byFamily(hairpin)
  return [
    ...snatToGateway(uplink, 4, 'ip saddr 127.0.0.0/8'),
    ...(isShared ? localSourceRules(uplink) : []),
    // Hairpin NAT: replies must return through the host, which applied DNAT to the request.
    ...(hairpin4.length === 0
      ? []
      : snatToGateway(uplink, 4, `ct status dnat ip saddr { ${hairpin4.join(', ')} }`)),
    ...(hairpin6.length === 0 || link6 === undefined
      ? []
      : snatToGateway(uplink, 6, `ct status dnat ip6 saddr { ${hairpin6.join(', ')} }`)),
  ]
}

/**
 * Returns the chains for containers on Docker's other networks that connect to published ports. They run
 * before the masquerading of those networks, which would use the link address.
 */
function neighborChains(uplinks: readonly DesiredUplink[], subnets: readonly string[]): string[] {
  const match = `ct status dnat ip saddr { ${byFamily(subnets)[0].join(', ')} }`
  const hook = 'type nat hook postrouting priority srcnat - 5'
  return [
    chain('neighbors', hook, byUplink('oifname', 'neighbors', uplinks)),
    ...uplinks.map((uplink) =>
      chain(`neighbors_${uplink.interface}`, undefined, snatToGateway(uplink, 4, match)),
    ),
  ]
}

/**
 * Returns SNAT rules for a condition: to the gateway address for routed subnets, and otherwise to the link
 * address.
 */
function snatToGateway(uplink: DesiredUplink, family: 4 | 6, condition: string): readonly string[] {
  const { router, subnets } = uplink
  const keyword = family === 4 ? 'ip' : 'ip6'
  const rules = subnets.flatMap(({ subnet, gateway }) => {
    if (gateway === undefined || isIpv6(subnet) !== (family === 6)) return []
    const action = `counter snat ${keyword} to ${gateway} ${comment(`host to ${router}`)}`
    return [`${condition} ${keyword} daddr ${subnet} ${action}`]
  })
  return [...rules, `${condition} ${snatToLink(uplink, family)}`]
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
      gateways.length === 0
        ? `meta nfproto ipv${family}`
        : `${keyword} saddr != { ${gateways.join(', ')} }`
    const match = 'fib saddr type local ct status & dnat != dnat'
    return `${others} ${match} ${snatToLink(uplink, family)}`
  })
}

/** Splits subnets into IPv4 and IPv6, and removes duplicate and nested subnets, which an nftables set rejects. */
function byFamily(all: readonly string[]): readonly [readonly string[], readonly string[]] {
  const networks = new Set(all.map(subnetOf))
  // There may be thousands of subnets, but they have few distinct prefix lengths.
  const lengths = [...new Set(all.map(lengthOf))]
  const isInner = (one: string): boolean =>
    lengths.some(
      (length) => length < lengthOf(one) && networks.has(subnetOf(`${addressOf(one)}/${length}`)),
    )
  const outermost = [...networks].filter((one) => !isInner(one))
  return [outermost.filter((one) => !isIpv6(one)), outermost.filter(isIpv6)]
}

/** Returns a comment clause, without quotes in the text and within the 128 characters that nft allows. */
function comment(text: string): string {
  return `comment "${text.replace(/[^\w .:-]/g, '').slice(0, 120)}"`
}

/** Applies a ruleset to the kernel's table and restores it when it is modified. */
export class Nftables {
  readonly #run: Run
  #applied: string | undefined
  /** The listing of the applied ruleset, without counters. */
  #listed: string | undefined

  constructor(run: Run) {
    this.#run = run
  }

  /** Applies a ruleset unless it is already applied. Undefined removes the table. */
  async apply(text: string | undefined): Promise<void> {
    if (text === this.#applied && this.#listed !== undefined) return
    const found = await this.#list()
    if (this.#listed === undefined && text !== undefined && isEqual(text, found)) {
      // A previous agent applied the same ruleset.
      this.#remember(text, found)
      return
    }
    if (text === undefined && found === '') this.#remember(undefined, '')
    else await this.#replace(text)
  }

  /** Removes the table. Succeeds if the table does not exist or nft is not installed. */
  async remove(): Promise<void> {
    if ((await this.#list()) !== '') await this.#replace(undefined)
  }

  /** Restores the table if it differs from the applied ruleset. Returns whether it did. */
  async repair(): Promise<boolean> {
    // If no table is needed, the check is skipped to avoid running a command every few seconds.
    if (this.#applied === undefined || this.#listed === undefined) return false
    if ((await this.#list()) === this.#listed) return false
    await this.#replace(this.#applied)
    return true
  }

  async #replace(text: string | undefined): Promise<void> {
    this.#listed = undefined
    const clear = 'add table inet midonet\ndelete table inet midonet\n'
    this.#nft(await this.#run('nft', ['-f', '-'], clear + (text ?? '')), 'replace')
    this.#remember(text, await this.#list())
  }

  #remember(text: string | undefined, listed: string): void {
    this.#applied = text
    this.#listed = listed
  }

  async #list(): Promise<string> {
    const result = await this.#run('nft', ['-s', 'list', 'table', 'inet', 'midonet'])
    // Without nft, no table exists. The error is reported when a table has to be written.
    if (result.code === undefined) return ''
    if (/No such file or directory/.test(result.stderr)) return ''
    return this.#nft(result, 'list')
  }

  #nft(result: CommandResult, what: string): string {
    if (result.code === 0) return result.stdout
    if (result.code === undefined)
      throw new GatewayError(
        'COMMAND_MISSING',
        'the command nft was not found; install nftables (on Debian: apt-get install nftables)',
      )
    const reason = result.stderr.trim().split('\n').slice(0, 3).join(' ')
    throw new GatewayError(
      'COMMAND_FAILED',
      `nft cannot ${what} the table inet midonet: ${reason}; the kernel needs nf_tables with NAT for inet`,
    )
  }
}

/** Compares a ruleset with a listing by digest and line count, because nft may print a rule in another form. */
function isEqual(text: string, listing: string): boolean {
  const digest = /comment "[0-9a-f]{32}"/
  return (
    digest.exec(text)?.[0] === digest.exec(listing)?.[0] && countLines(text) === countLines(listing)
  )
}

function countLines(text: string): number {
  return text.split('\n').filter((line) => line.trim() !== '').length
}
