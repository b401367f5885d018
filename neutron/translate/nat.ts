/**
 * Translation of a router's NAT: gateway address, floating IPs and port forwarding. Hairpin traffic to a
 * public address of the same router is translated as if it left and came back, so replies need no extra
 * rules:
 *
 *   out by the gateway   leave
 *   in by the gateway              enter
 *   from inside          leave ──▶ enter
 */

import type { Cloud } from '../../api/neutron-objects/cloud.ts'
import { keys } from '../../api/neutron-objects/key.ts'
import { hostCidr, isIpv4, type Neutron } from '../../api/neutron-objects/resource.ts'
import { etherTypes, type Line } from '../../driver/model/policy/security-group.ts'
import { protoTcp, protoUdp } from '../../packet/extract.ts'
import type { Condition, RuleAction } from '../../topology/model.ts'
import { portLists, type Scopes } from './address-scope.ts'
import type { Link } from './link.ts'
import type { Plan } from './plan.ts'
import { protocolOf } from './security-group.ts'

const accept = { kind: 'accept' } as const
const drop = { kind: 'drop' } as const

type FloatingIp = Neutron['floatingips']

/** A router's external gateway. */
export interface Gateway {
  readonly router: string
  /** The router port of the gateway link. `address` is its IPv4 address. */
  readonly port: string
  readonly address: string
  readonly isSnat: boolean
  readonly floating: readonly FloatingIp[]
}

const forwardedMax = 1_000
const subnetsMax = 2_000
const verdict = 'return'
const only = (ip: string) => ({ is: hostCidr(ip) })
const jump = (chain: string): RuleAction => ({ kind: 'jump', chain })

/** Returns a router's floating IPs on an external network, oldest first. */
export function floatingIpsOf(
  cloud: Cloud,
  router: string,
  network: string,
): readonly FloatingIp[] {
  return cloud
    .find('floatingips', keys.router(router))
    .filter(({ id, floating_ip_address: ip }) => isIpv4(ip) && cloud.holderOf(network, ip) === id)
}

/** The NAT rules of a router's own chains, and the condition for its public addresses. */
export interface Nat {
  readonly inbound: readonly Line[]
  readonly outbound: readonly Line[]
  readonly isPublic: { readonly is: string }
}

/** Adds the chains that translate. Returns the rules that jump to them. */
export function addNat(plan: Plan, cloud: Cloud, gateway: Gateway, scopes: Scopes): Nat {
  const { router, port, address, isSnat, floating } = gateway
  // A load balancer listens on its floating IP itself.
  const pairs = floating.flatMap(
    ({ floating_ip_address: outer, fixed_ip_address: inner, port_id: id = '' }) =>
      inner === undefined || cloud.find('loadbalancers', keys.port(id)).length > 0
        ? []
        : [{ outer, inner }],
  )
  const forwarded = plan.atMost(
    forwardedMax,
    'forwarded ports',
    floating.flatMap((floatingIp) => forwardingsOf(plan, floatingIp)),
  )
  const addresses = [address, ...floating.map((floatingIp) => floatingIp.floating_ip_address)]
  const isPublic = { is: plan.add('addressGroup', { id: `${router}:public`, addresses }) }
  const isPrivate = { ...isPublic, not: true }
  const routed = portLists(scopes.routed)
  const byGateway = { is: [port] }
  const targets = [{ first: address, last: address, ports: { first: 1, last: 65_535 } }]
  // Traffic to the gateway address is either a reply or addressed to the router itself.
  const toOthers: Condition = { dst: { ...only(address), not: true } }
  const leave = plan.addChain(`${router}:leave`, [
    ...forwardedReplies(plan, router, floating),
    ...pairs.flatMap(({ outer, inner }): Line[] => [
      [{ src: only(inner) }, { kind: 'staticSnat', address: outer, verdict }],
      [{ icmpDataDst: only(inner) }, { kind: 'staticSnat', address: outer, verdict }],
    ]),
    ...(isSnat
      ? routed.map((inPorts): Line => [{ inPorts, dstGroup: isPrivate }, { kind: verdict }])
      : []),
    [isSnat ? toOthers : { ...toOthers, dstGroup: isPublic }, { kind: 'snat', targets, verdict }],
  ])
  const enter = plan.addChain(`${router}:enter`, [
    [{ dst: only(address) }, { kind: 'reverseSnat', verdict }],
    ...forwarded,
    ...pairs.map(
      ({ outer, inner }): Line => [
        { dst: only(outer) },
        { kind: 'staticDnat', address: inner, verdict },
      ],
    ),
  ])
  const ethType = { is: etherTypes.ipv4 }
  const fromOutside = (links: readonly Link[], action: RuleAction) =>
    plan
      .atMost(subnetsMax, 'subnets', ipv4SubnetsOf(links))
      .map((is): Line => [{ inPorts: byGateway, dst: { is } }, action])
  const unsolicited: readonly Line[] = isSnat
    ? [
        ...fromOutside(scopes.routed, accept),
        [{ inPorts: byGateway, ethType, dstGroup: isPrivate }, drop],
      ]
    : fromOutside(scopes.foreign, drop)
  // SNAT translates only TCP, UDP and ICMP. Other protocols must not leave with a tenant's source address.
  const untranslated: readonly Line[] = [
    ...routed.map((inPorts): Line => [{ inPorts, outPorts: byGateway, ethType }, accept]),
    [{ outPorts: byGateway, ethType, srcGroup: isPrivate }, drop],
  ]
  return {
    isPublic,
    inbound: [
      ...unsolicited,
      [{ inPorts: { ...byGateway, not: true }, dstGroup: isPublic }, jump(leave)],
      [{ dstGroup: isPublic }, jump(enter)],
    ],
    outbound: [[{ outPorts: byGateway, ethType }, jump(leave)], ...(isSnat ? untranslated : [])],
  }
}

function ipv4SubnetsOf(links: readonly Link[]): readonly string[] {
  return [...new Set(links.flatMap(({ addresses }) => addresses.map(({ subnet }) => subnet.cidr)))]
    .filter(isIpv4)
    .sort()
}

/** Returns the reverse DNAT rule for the targets of port forwarding. Other VMs avoid its flow state lookup. */
function forwardedReplies(
  plan: Plan,
  router: string,
  floating: readonly FloatingIp[],
): readonly Line[] {
  const servers = floating
    .flatMap((floatingIp) => floatingIp.port_forwardings)
    .filter(isTranslatable)
    .slice(0, forwardedMax)
  if (servers.length === 0) return []
  const addresses = [...new Set(servers.map((server) => server.internal_ip_address))].sort()
  const is = plan.add('addressGroup', { id: `${router}:forwarded`, addresses })
  return [[{ srcGroup: { is } }, { kind: 'reverseDnat', verdict }]]
}

function isTranslatable({ protocol }: FloatingIp['port_forwardings'][number]): boolean {
  const number = protocolOf(protocol)
  return number === protoTcp || number === protoUdp
}

function forwardingsOf(
  plan: Plan,
  { floating_ip_address: outer, port_forwardings: all }: FloatingIp,
): Line[] {
  return all.flatMap((forwarding) => {
    if (!isTranslatable(forwarding)) {
      plan.leftOut.push(
        `${outer} cannot forward ${forwarding.protocol}; use TCP, UDP or a whole floating IP`,
      )
      return []
    }
    const from = rangeOf(forwarding.external_port ?? forwarding.external_port_range)
    const to = rangeOf(forwarding.internal_port ?? forwarding.internal_port_range)
    const target = { first: forwarding.internal_ip_address, last: forwarding.internal_ip_address }
    const forward = (is: PortRange, ports?: PortRange): Line => [
      {
        dst: only(outer),
        protocol: { is: protocolOf(forwarding.protocol) ?? 0 },
        dstPorts: { is },
      },
      { kind: 'dnat', targets: [{ ...target, ...(ports && { ports }) }], verdict },
    ]
    if (to.first === to.last) return [forward(from, to)]
    if (to.first === from.first) return [forward(from)]
    // A rule cannot shift a port range, so each port needs a separate rule.
    const length = Math.min(from.last - from.first, forwardedMax) + 1
    return Array.from({ length }, (_, at) =>
      forward(rangeOf(from.first + at), rangeOf(to.first + at)),
    )
  })
}

interface PortRange {
  readonly first: number
  readonly last: number
}

/** Parses a single port or a `first:last` range. */
function rangeOf(ports: number | string): PortRange {
  const [first = 0, last = first] = String(ports).split(':').map(Number)
  return { first, last }
}
