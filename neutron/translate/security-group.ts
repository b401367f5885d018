/**
 * Translation of security groups. A group becomes two chains of accept rules and an address group of its
 * members. Ports with the same groups share two more chains, which jump to the group chains and drop the
 * rest.
 */
import { createHash } from 'node:crypto'
import { byAge, type Cloud } from '../../api/neutron-objects/cloud.ts'
import { keys, widePairsOf } from '../../api/neutron-objects/key.ts'
import { isIpv4, type Neutron } from '../../api/neutron-objects/resource.ts'
import { etherTypes, type Line, ofDiscovery } from '../../driver/model/policy/security-group.ts'
import { protoIcmp, protoIcmpv6, protoSctp, protoTcp, protoUdp } from '../../packet/extract.ts'
import type { Condition } from '../../topology/model.ts'
import { nameOf, type Plan, rulesMax } from './plan.ts'

type GroupRule = Neutron['security_groups']['security_group_rules'][number]
type Direction = GroupRule['direction']

/** The protocol names that Neutron's API accepts, with their IANA numbers. */
const protocols: ReadonlyMap<string, number> = new Map(
  Object.entries({
    hopopt: 0,
    ip: 0,
    icmp: 1,
    igmp: 2,
    ipip: 4,
    tcp: 6,
    egp: 8,
    udp: 17,
    dccp: 33,
    'ipv6-encap': 41,
    'ipv6-route': 43,
    'ipv6-frag': 44,
    rsvp: 46,
    gre: 47,
    esp: 50,
    ah: 51,
    icmpv6: 58,
    'ipv6-icmp': 58,
    'ipv6-nonxt': 59,
    'ipv6-opts': 60,
    ospf: 89,
    vrrp: 112,
    pgm: 113,
    sctp: 132,
    udplite: 136,
  }),
)

/** Returns the number of a protocol that is given by name or number. */
export function protocolOf(name: string): number | undefined {
  return /^\d+$/.test(name) ? Number(name) : protocols.get(name.toLowerCase())
}

const accept = (condition: Condition): Line => [condition, { kind: 'accept' }]

/** Adds a security group's ingress chain, egress chain and address group. */
export function translateSecurityGroup(
  plan: Plan,
  cloud: Cloud,
  group: Neutron['security_groups'],
): void {
  // The list stays empty, because each member adds its addresses as separate objects.
  plan.add('addressGroup', { id: group.id, addresses: [] })
  // A new rule comes last, so that the others keep their positions.
  const rules = group.security_group_rules.toSorted(byAge)
  for (const direction of ['ingress', 'egress'] as const) {
    const own = rules.filter((rule) => rule.direction === direction)
    const conditions = own.flatMap((rule) => conditionsOf(plan, cloud, rule))
    if (group.stateful) conditions.unshift({ flow: { is: 'return' } })
    const lines = plan.atMost(rulesMax / 2, `${direction} rules`, conditions).map(accept)
    const name = direction === 'ingress' ? nameOf(group) : `${nameOf(group)}-out`
    plan.addChain(`${group.id}:${direction}`, lines, name)
  }
}

/** Adds a port to its security groups. Returns the port's chains. */
export function joinSecurityGroups(
  plan: Plan,
  cloud: Cloud,
  port: Neutron['ports'],
): { readonly inboundChain: string; readonly outboundChain: string } {
  const { egress, ingress } = sharedChainsOf(addMemberships(plan, cloud, port))
  return { inboundChain: plan.addChain(...egress), outboundChain: plan.addChain(...ingress) }
}

/** Adds a port's addresses to the address groups of its security groups. Returns the sorted ids of those. */
export function addMemberships(
  plan: Plan,
  cloud: Cloud,
  port: Neutron['ports'],
): readonly string[] {
  const groups = port.security_groups.filter((id) => cloud.has('security_groups', id)).sort()
  const wide = widePairsOf(port)
  for (const { ip_address: text } of [...port.fixed_ips, ...port.allowed_address_pairs]) {
    const address = text.replace(/\/.*/, '')
    for (const group of wide.includes(text) ? [] : groups)
      plan.add('groupedAddress', { id: `${group}_${address}`, group, address, isMember: true })
  }
  return groups
}

type SharedChains = Readonly<Record<Direction, readonly [id: string, lines: readonly Line[]]>>

/** A cache keyed by group ids. Thousands of ports share a few combinations of groups. */
const sharedChains = new Map<string, SharedChains>()
const sharedChainsMax = 1_000

function sharedChainsOf(groups: readonly string[]): SharedChains {
  const name = groups.join()
  const known = sharedChains.get(name)
  if (known !== undefined) return known
  const digest = createHash('sha256').update(name).digest('hex').slice(0, 32)
  const chainOf = (direction: Direction): SharedChains[Direction] => [
    `groups:${digest}:${direction}`,
    [
      ...discoveryRules,
      ...dhcpRules[direction],
      ...groups.map((id): Line => [undefined, { kind: 'jump', chain: `${id}:${direction}` }]),
      [undefined, { kind: 'drop' }],
    ],
  ]
  const chains = { egress: chainOf('egress'), ingress: chainOf('ingress') }
  if (sharedChains.size === sharedChainsMax) sharedChains.clear()
  sharedChains.set(name, chains)
  return chains
}

/** Accepts ARP, IPv6 neighbour discovery and multicast listener discovery (RFC 2710, RFC 3810). */
const discoveryRules: readonly Line[] = [
  accept({ ethType: { is: etherTypes.arp } }),
  accept({ ...ofDiscovery, srcPorts: range(130, 136) }),
  accept({ ...ofDiscovery, srcPorts: range(143) }),
]

/** Accepts a DHCP or DHCPv6 client, whose server may be on the physical network. Port security stops servers. */
const dhcpRules: Readonly<Record<Direction, readonly Line[]>> = {
  egress: [acceptUdp('ipv4', 68, 67), acceptUdp('ipv6', 546, 547)],
  ingress: [acceptUdp('ipv4', 67, 68), acceptUdp('ipv6', 547, 546)],
}

function acceptUdp(family: 'ipv4' | 'ipv6', from: number, to: number): Line {
  const protocol = { is: protoUdp }
  return accept({
    ethType: { is: etherTypes[family] },
    protocol,
    srcPorts: range(from),
    dstPorts: range(to),
  })
}

function conditionsOf(plan: Plan, cloud: Cloud, rule: GroupRule): Condition[] {
  const { port_range_min: first, port_range_max: last } = rule
  const isIpv6 = rule.ethertype === 'IPv6'
  const named = protocolOf(rule.protocol ?? '0')
  if (named === undefined) {
    plan.leftOut.push(`rule ${rule.id} has an unknown protocol; specify the protocol number`)
    return []
  }
  const protocol = isIpv6 && named === protoIcmp ? protoIcmpv6 : named
  const condition: Condition = { ethType: { is: isIpv6 ? etherTypes.ipv6 : etherTypes.ipv4 } }
  if (protocol !== 0) condition.protocol = { is: protocol }
  if (protocol === protoIcmp || protocol === protoIcmpv6) {
    // For ICMP, the port range holds the type and the code.
    if (first !== undefined) condition.srcPorts = range(first)
    if (last !== undefined) condition.dstPorts = range(last)
  } else if (first !== undefined) {
    if (![protoTcp, protoUdp, protoSctp].includes(protocol)) {
      plan.leftOut.push(
        `rule ${rule.id} allows nothing, because only TCP, UDP and SCTP have ports; remove its ports`,
      )
      return []
    }
    condition.dstPorts = range(first, last)
  }
  return remotesOf(cloud, rule).map((remote) => ({ ...condition, ...remote }))
}

/** Returns the conditions that match a rule's remote end. A missing group has no members. */
function remotesOf(cloud: Cloud, rule: GroupRule): readonly Condition[] {
  const {
    remote_group_id: group,
    remote_address_group_id: addresses,
    remote_ip_prefix: prefix,
  } = rule
  const isIngress = rule.direction === 'ingress'
  const within = (cidrs: readonly string[]): Condition[] =>
    [...new Set(cidrs)]
      .filter((cidr) => isIpv4(cidr) === (rule.ethertype === 'IPv4'))
      .sort()
      .map((is) => (isIngress ? { src: { is } } : { dst: { is } }))
  if (addresses !== undefined)
    return within(cloud.get('address_groups', addresses)?.addresses ?? [])
  if (group === undefined) return prefix === undefined ? [{}] : within([prefix])
  if (!cloud.has('security_groups', group)) return []
  // A member that may use any address would open the group to all sources.
  const wide = cloud
    .find('ports', keys.wide(group))
    .flatMap(widePairsOf)
    .filter((cidr) => !cidr.endsWith('/0'))
  return [isIngress ? { srcGroup: { is: group } } : { dstGroup: { is: group } }, ...within(wide)]
}

function range(first: number, last = first): Condition['dstPorts'] {
  return { is: { first, last } }
}
