/**
 * Translation of a router's NAT: gateway address, floating IPs and port forwarding. Hairpin traffic to a
 * public address of the same router is translated as if it left and came back, so replies need no extra
 * rules:
 *
 *   out by the gateway   leave
 *   in by the gateway              enter
 *   from inside          leave ──▶ enter
 */
import type { Condition, RuleAction } from '../../../topology/model.ts'
import { etherTypes, type Line } from '../../model/security-group.ts'
import type { Cloud } from '../objects/cloud.ts'
import { keys } from '../objects/key.ts'
import { hostCidr, isIpv4, type Neutron } from '../objects/resource.ts'
import type { Plan } from './plan.ts'
import { protocolOf } from './security-group.ts'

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

/** Adds a router's NAT rules. Returns the router's chains. */
export function addNat(
  plan: Plan,
  cloud: Cloud,
  gateway: Gateway,
): { readonly inboundChain: string; readonly outboundChain: string } {
  const { router, port, address, isSnat, floating } = gateway
  // A load balancer listens on its floating IP itself.
  const pairs = floating.flatMap(
    ({ floating_ip_address: outer, fixed_ip_address: inner, port_id: id = '' }) =>
      inner === undefined || cloud.find('loadbalancers', keys.port(id)).length > 0
        ? []
        : [{ outer, inner }],
  )
  const forwarded = plan.atMost(forwardedMax, 'forwarded ports', floating.flatMap(forwardingsOf))
  const addresses = [address, ...floating.map((one) => one.floating_ip_address)]
  const isPublic = { is: plan.add('addressGroup', { id: `${router}:public`, addresses }) }
  const byGateway = { is: [port] }
  const targets = [{ first: address, last: address, ports: { first: 1, last: 65_535 } }]
  // Traffic to the gateway address is either a reply or addressed to the router itself.
  const toOthers: Condition = { dst: { ...only(address), not: true } }
  const leave = plan.addChain(`${router}:leave`, [
    ...forwardedReplies(floating),
    ...pairs.flatMap(({ outer, inner }): Line[] => [
      [{ src: only(inner) }, { kind: 'staticSnat', address: outer, verdict }],
      [{ icmpDataDst: only(inner) }, { kind: 'staticSnat', address: outer, verdict }],
    ]),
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
  const unsolicited: Line = [
    { inPorts: byGateway, ethType, dstGroup: { ...isPublic, not: true } },
    { kind: 'drop' },
  ]
  // SNAT translates only TCP, UDP and ICMP. Other protocols must not leave with a tenant's source address.
  const untranslated: Line = [
    { outPorts: byGateway, ethType, srcGroup: { ...isPublic, not: true } },
    { kind: 'drop' },
  ]
  return {
    inboundChain: plan.addChain(`${router}:in`, [
      ...(isSnat ? [unsolicited] : []),
      [{ inPorts: { ...byGateway, not: true }, dstGroup: isPublic }, jump(leave)],
      [{ dstGroup: isPublic }, jump(enter)],
    ]),
    outboundChain: plan.addChain(`${router}:out`, [
      [{ outPorts: byGateway, ethType }, jump(leave)],
      ...(isSnat ? [untranslated] : []),
    ]),
  }
}

/** Returns reverse DNAT rules for the targets of port forwarding, so that other VMs avoid the flow state lookup. */
function forwardedReplies(floating: readonly FloatingIp[]): readonly Line[] {
  const servers = floating
    .flatMap((one) => one.port_forwardings)
    .map((one) => one.internal_ip_address)
  return [...new Set(servers)]
    .slice(0, forwardedMax / 4)
    .map((ip) => [{ src: only(ip) }, { kind: 'reverseDnat', verdict }])
}

function forwardingsOf({ floating_ip_address: outer, port_forwardings: all }: FloatingIp): Line[] {
  return all.flatMap((one) => {
    const from = rangeOf(one.external_port ?? one.external_port_range)
    const to = rangeOf(one.internal_port ?? one.internal_port_range)
    const target = { first: one.internal_ip_address, last: one.internal_ip_address }
    const forward = (is: PortRange, ports?: PortRange): Line => [
      { dst: only(outer), protocol: { is: protocolOf(one.protocol) ?? 0 }, dstPorts: { is } },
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
