/**
 * The nftables table `inet midonet`, which implements the host side of the uplinks. Only the agent writes it.
 * It is replaced in one transaction, so the rules are never absent.
 */

import { createHash } from 'node:crypto'
import { addressOf, hostCidr, isIpv6, lengthOf, subnetOf } from '../../topology/cidr.ts'
import { everyAddress, loopback6, reachOf } from '../../topology/published.ts'
import { GatewayError } from '../error.ts'
import type { DesiredPublication, DesiredState, DesiredTunnel, DesiredUplink } from './desired.ts'
import type { CommandResult, Run } from './exec.ts'

/** Every uplink's host end, as nft matches it. */
const anyUplink = '"mu*"'
/** Of one field in one rule; beyond that a set. */
const comparisonsMax = 4

/** An address of the host on a network where others broadcast. */
export interface LanAddress {
  readonly interface: string
  readonly address: string
  readonly broadcast: string
}

/** What the rules heed of the host besides uplinks. */
export interface Surroundings {
  /** Links of other container networks. */
  readonly closed: readonly string[]
  /** Interfaces that have the prefix of Docker's bridges, but are not closed. */
  readonly lookalikes?: readonly string[]
  /** Their subnets. */
  readonly closedSubnets?: readonly string[]
  readonly lan: readonly LanAddress[]
}

/** The table as text for `nft -f -`. */
export function renderRuleset(
  state: DesiredState,
  { closed, lookalikes = [], closedSubnets = [], lan }: Surroundings,
): string {
  const { tunnels = [] } = state
  const chains = [
    chain('guard', 'type filter hook prerouting priority raw', [
      ...tunnelJumps(tunnels),
      ...byUplink('iifname', 'from', state.uplinks),
      ...broadcastRules(state.publications, lan),
    ]),
    ...state.uplinks.map((uplink) =>
      chain(`from_${uplink.interface}`, undefined, guardRules(uplink)),
    ),
    ...tunnelChains(tunnels, closed, lookalikes),
    // Before Docker's, which would give published ports of Swarm's services to its own balancer.
    chain('prerouting', 'type nat hook prerouting priority dstnat - 10', [
      // DNAT runs before the kernel drops martians. WSL2 delivers Windows' loopback traffic by that link.
      'iifname != "loopback0" ip daddr 127.0.0.0/8 return',
      'fib daddr type local jump publish',
    ]),
    chain('output', 'type nat hook output priority -110', [
      // The kernel takes no answer for ::1 from a link.
      `ip6 daddr ${loopback6} return`,
      'fib daddr type local jump publish',
    ]),
    chain('publish', undefined, state.publications.flatMap(publicationRules)),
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

/** All of the host's traffic comes by here: one look-up finds an uplink's chain, however many there are. */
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
  // For each packet: a few comparisons cost less than a look-up in a set of ranges.
  const isForeign =
    sources.length <= comparisonsMax
      ? sources.map((one) => `ip saddr != ${one}`).join(' ')
      : `ip saddr != { ${sources.join(', ')} }`
  const foreign = `counter drop ${comment(`not a source of ${router}`)}`
  return [
    `${isForeign} ${foreign}`,
    `ip daddr 127.0.0.0/8 counter drop ${comment('loopback is not for containers')}`,
    link6 === undefined
      ? `meta nfproto ipv6 counter drop ${comment('no network has IPv6')}`
      : `ip6 saddr != { ${[...ipv6, link6.inside, 'fe80::/10'].join(', ')} } ${foreign}`,
  ]
}

/**
 * Devices of a LAN look for services by broadcasts. To a published port such a one is for the host's own
 * address there; answers then come from that, and from the published port.
 */
function broadcastRules(
  publications: readonly DesiredPublication[],
  lan: readonly LanAddress[],
): readonly string[] {
  const ports = publications.flatMap(({ protocol, hostAddress, hostPort, address }) =>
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

function publicationRules(publication: DesiredPublication): readonly string[] {
  const { protocol, hostAddress, hostPort, address, address6, port, endpoint } = publication
  // Of the host's loopback the agent hands connections on itself: nothing answers to ::1 from outside.
  if (hostAddress === loopback6) return []
  const one = reachOf(hostAddress ?? everyAddress).address
  const name = comment(`endpoint ${endpoint.slice(0, 12)}`)
  // "Every address" is one family here; without the match the other would be refused as a wrong one.
  const ipv4 = one === undefined ? 'meta nfproto ipv4' : `ip daddr ${one}`
  const ipv6 = one === undefined ? 'meta nfproto ipv6' : `ip6 daddr ${one}`
  const to = `${protocol} dport ${hostPort} counter dnat`
  return [
    ...(address === undefined ? [] : [`${ipv4} ${to} ip to ${address}:${port} ${name}`]),
    ...(address6 === undefined ? [] : [`${ipv6} ${to} ip6 to [${address6}]:${port} ${name}`]),
  ]
}

export const dockerBridgePrefix = 'br-'

function setOf(names: readonly string[]): string {
  return `{ ${names.map((name) => `"${name}"`).join(', ')} }`
}

/** Also matches a bridge that Docker has just created, which is not in `closed` until the next check. */
function newBridges(match: 'iifname' | 'oifname', lookalikes: readonly string[]): string {
  const kept = lookalikes.length === 0 ? '' : ` ${match} != ${setOf(lookalikes)}`
  return `${match} "${dockerBridgePrefix}*"${kept}`
}

/** What a tunnel's packets match; with `sport`, what would take them for its replies. */
function tunnelMatch({ udpPort }: DesiredTunnel, port: 'dport' | 'sport'): string {
  return udpPort === undefined ? 'meta l4proto gre' : `udp ${port} ${udpPort}`
}

function tunnelJumps(tunnels: readonly DesiredTunnel[]): readonly string[] {
  const matches = tunnels.flatMap((one) => [tunnelMatch(one, 'dport'), tunnelMatch(one, 'sport')])
  return [...new Set(matches)].map((match) => `${match} jump tunnel_ingress`)
}

/**
 * Hosts trust a tunnel packet because of its source address. So a container must neither forge that of a
 * host, nor get this host's by NAT. With the tunnel's port as its source, it would receive tunnel packets.
 */
function tunnelChains(
  tunnels: readonly DesiredTunnel[],
  closed: readonly string[],
  lookalikes: readonly string[],
): readonly string[] {
  if (tunnels.length === 0) return []
  const drop = `counter drop ${comment('tunnels are for hosts')}`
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
    `oifname ${anyUplink} counter drop ${comment('neither published nor asked for')}`,
    ...(closed.length === 0 ? [] : close(`oifname ${setOf(closed)}`, 'networks of Docker')),
    ...close(newBridges('oifname', lookalikes), 'new networks of Docker'),
  ]
}

/** Containers leave by an address of the host: only it knows by which. One rule serves all routers. */
function masqueradeRules(uplinks: readonly DesiredUplink[]): readonly string[] {
  const all = uplinks.flatMap(({ subnets, routerAddress, link6 }) => [
    ...subnets.map(({ subnet }) => subnet),
    hostCidr(routerAddress),
    ...(link6 === undefined ? [] : [hostCidr(link6.inside)]),
  ])
  const [ip, ip6] = byFamily(all)
  const out = `counter masquerade ${comment('egress')}`
  return Object.entries({ ip, ip6 }).flatMap(([word, own]) =>
    own.length === 0 ? [] : [`oifname != ${anyUplink} ${word} saddr { ${own.join(', ')} } ${out}`],
  )
}

/**
 * For what goes into an uplink. Where the host's own address would not do for a container, it takes that of
 * the gateway, or of the link for what the link translates.
 */
function hostRules(uplink: DesiredUplink): readonly string[] {
  const { link6, isShared, hairpin } = uplink
  const [hairpin4, hairpin6] = byFamily(hairpin)
  return [
    ...underGateway(uplink, 4, 'ip saddr 127.0.0.0/8'),
    ...(isShared ? directly(uplink) : []),
    // Answers would go past the host, which led the question in.
    ...(hairpin4.length === 0
      ? []
      : underGateway(uplink, 4, `ct status dnat ip saddr { ${hairpin4.join(', ')} }`)),
    ...(hairpin6.length === 0 || link6 === undefined
      ? []
      : underGateway(uplink, 6, `ct status dnat ip6 saddr { ${hairpin6.join(', ')} }`)),
  ]
}

/**
 * Containers of Docker's other networks ask for published ports: before their own network's NAT, which
 * would give them the link's address.
 */
function neighborChains(uplinks: readonly DesiredUplink[], subnets: readonly string[]): string[] {
  const asked = `ct status dnat ip saddr { ${byFamily(subnets)[0].join(', ')} }`
  const hook = 'type nat hook postrouting priority srcnat - 5'
  return [
    chain('neighbors', hook, byUplink('oifname', 'neighbors', uplinks)),
    ...uplinks.map((uplink) =>
      chain(`neighbors_${uplink.interface}`, undefined, underGateway(uplink, 4, asked)),
    ),
  ]
}

/** Gives what meets a condition the gateway's address towards own addresses, else the link's. */
function underGateway(uplink: DesiredUplink, family: 4 | 6, condition: string): readonly string[] {
  const { router, subnets } = uplink
  const word = family === 4 ? 'ip' : 'ip6'
  const rules = subnets.flatMap(({ subnet, gateway }) => {
    if (gateway === undefined || isIpv6(subnet) !== (family === 6)) return []
    const action = `counter snat ${word} to ${gateway} ${comment(`host to ${router}`)}`
    return [`${condition} ${word} daddr ${subnet} ${action}`]
  })
  return [...rules, `${condition} ${underLink(uplink, family)}`]
}

/** Of IPv6 the kernel would take the address that is nearest to the container's: the gateway's. */
function underLink({ router, link6 }: DesiredUplink, family: 4 | 6): string {
  const action = family === 4 ? 'masquerade' : `snat ip6 to ${link6?.outside}`
  return `counter ${action} ${comment(`host to ${router}`)}`
}

/**
 * What the host asks of containers itself, under another address than its routes say: one on another
 * host would answer that host.
 */
function directly(uplink: DesiredUplink): readonly string[] {
  const { subnets, link6 } = uplink
  const [ipv4, ipv6] = byFamily(subnets.flatMap(({ gateway }) => gateway ?? []).map(hostCidr))
  const families: readonly (4 | 6)[] = link6 === undefined ? [4] : [4, 6]
  return families.map((family) => {
    const [word, gateways] = family === 4 ? ['ip', ipv4] : ['ip6', [...ipv6, 'fe80::/10']]
    const others =
      gateways.length === 0
        ? `meta nfproto ipv${family}`
        : `${word} saddr != { ${gateways.join(', ')} }`
    const asked = 'fib saddr type local ct status & dnat != dnat'
    return `${others} ${asked} ${underLink(uplink, family)}`
  })
}

/** Networks of IPv4, and those of IPv6, as sets take them: none twice, and none within another. */
function byFamily(all: readonly string[]): readonly [readonly string[], readonly string[]] {
  const networks = new Set(all.map(subnetOf))
  // There may be thousands, but of few lengths.
  const lengths = [...new Set(all.map(lengthOf))]
  const isInner = (one: string): boolean =>
    lengths.some(
      (length) => length < lengthOf(one) && networks.has(subnetOf(`${addressOf(one)}/${length}`)),
    )
  const outermost = [...networks].filter((one) => !isInner(one))
  return [outermost.filter((one) => !isIpv6(one)), outermost.filter(isIpv6)]
}

/** Names hold no quotes; nft allows 128 characters. */
function comment(text: string): string {
  return `comment "${text.replace(/[^\w .:-]/g, '').slice(0, 120)}"`
}

/** Keeps the kernel's table equal to a text. */
export class Nftables {
  readonly #run: Run
  #applied: string | undefined
  /** What nft lists when our text is in force, without counters. */
  #listed: string | undefined

  constructor(run: Run) {
    this.#run = run
  }

  /** Puts `text` in force, or with undefined removes the table. Does nothing when it is in force. */
  async apply(text: string | undefined): Promise<void> {
    if (text === this.#applied && this.#listed !== undefined) return
    const found = await this.#list()
    if (this.#listed === undefined && text !== undefined && isEqual(text, found)) {
      // An agent before this one made it.
      this.#remember(text, found)
      return
    }
    if (text === undefined && found === '') this.#remember(undefined, '')
    else await this.#replace(text)
  }

  /** Removes the table. Also where there is none, and no nft. */
  async remove(): Promise<void> {
    if ((await this.#list()) !== '') await this.#replace(undefined)
  }

  /** Compares the kernel's table with what was applied and puts it right; says whether it had to. */
  async repair(): Promise<boolean> {
    // Where no table is wanted none is looked for: that would be a command each few seconds for nothing.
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
        'the command nft is not there; install nftables (on Debian: apt-get install nftables)',
      )
    const reason = result.stderr.trim().split('\n').slice(0, 3).join(' ')
    throw new GatewayError(
      'COMMAND_FAILED',
      `nft cannot ${what} the table inet midonet: ${reason}; the kernel needs nf_tables with NAT for inet`,
    )
  }
}

/** Whether a listing is our text as far as can be seen: nft may print a rule otherwise than it read it. */
function isEqual(text: string, listing: string): boolean {
  const digest = /comment "[0-9a-f]{32}"/
  return (
    digest.exec(text)?.[0] === digest.exec(listing)?.[0] && countLines(text) === countLines(listing)
  )
}

function countLines(text: string): number {
  return text.split('\n').filter((line) => line.trim() !== '').length
}
