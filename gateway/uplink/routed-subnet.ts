/**
 * Addresses that an uplink passes as they are. A subnet that means one thing to the host keeps its
 * addresses there, both ways; one that two routers have, or that the host has a way of its own to, is
 * behind the link's address.
 *
 * What of it holds changes when another router gets the same subnet or loses it, and when an agent
 * from before this one made the uplink. Endpoints that are there then go on as they began, or their
 * connections would break. The rules in the store say how each began. Pure.
 */
import type { Endpoint, Network, Rule, Uplink } from '../../topology/model.ts'
import type { Reader } from '../../topology/store/store.ts'
import { uplinkChains } from '../../topology/uplink.ts'
import { addressOf, hostCidr, isIpv6, isServed, isWithin, meets, subnetOf } from './link.ts'
import { uplinkRouters } from './select.ts'

export const limits = {
  /** More endpoints than a host has; their rules have places of their own. */
  kept: 8_000,
} as const

/** Addresses behind a router with the one that its host has among them: the gateway's. */
export interface OwnSubnet {
  readonly subnet: string
  readonly gateway: string | undefined
}

/** An endpoint that goes on otherwise than new ones of its subnet. */
export interface KeptEndpoint {
  readonly endpoint: string
  readonly address: string
  /** Whether the host sees its own address. */
  readonly isOwn: boolean
}

type Subnet = Network['subnets'][number]

export interface OwnAddresses {
  readonly subnets: readonly string[]
  readonly kept: readonly KeptEndpoint[]
}

/**
 * Subnets of a router, and behind its containers, that no other router has as well, in order. What leaves
 * by its provider's is behind NAT.
 */
export function unsharedSubnets(reader: Reader, router: string): readonly string[] {
  const uplinkOf = uplinkRouters(reader)
  const all = reader
    .list('network')
    .filter((network) => isServed(network) && uplinkOf(network) === network.router)
    .flatMap((network) => leadingOut(network).map((one) => ({ router: network.router, ...one })))
  const own = all.filter((one) => one.router === router)
  const others = all.filter((one) => one.router !== router)
  const routed = routedSubnets(reader, all)
  const othersRouted = routed.filter((one) => one.router !== router)
  const meetsOne = (list: readonly RoutersSubnet[], subnet: string) =>
    list.some((other) => meets(subnet, other.subnet))
  const unshared = [
    ...own.filter(({ subnet }) => !meetsOne(others, subnet)),
    // A network stands before a route to what contains it.
    ...routed.filter(
      ({ router: whose, subnet }) =>
        whose === router && !meetsOne(all, subnet) && !meetsOne(othersRouted, subnet),
    ),
  ]
  return [...new Set(unshared.map(({ subnet }) => subnetOf(subnet)))].sort()
}

interface RoutersSubnet extends Subnet {
  readonly router?: string | undefined
}

/**
 * What is behind containers, such as the clients of a VPN: routes of routers by an address of one of
 * their networks, whose gateway serves them, too.
 */
function routedSubnets(
  reader: Reader,
  networks: readonly RoutersSubnet[],
): readonly RoutersSubnet[] {
  const byRouter = new Map<string | undefined, RoutersSubnet[]>()
  for (const one of networks) {
    const known = byRouter.get(one.router)
    if (known === undefined) byRouter.set(one.router, [one])
    else known.push(one)
  }
  return reader.list('route').flatMap(({ router, action, dst, gateway }) => {
    if (action !== 'port' || gateway === undefined || dst.endsWith('/0')) return []
    const by = byRouter.get(router)?.find(({ subnet }) => isWithin(gateway, subnet))
    return by === undefined ? [] : [{ router, subnet: dst, gateway: by.gateway }]
  })
}

/** Subnets of both families; without a gateway one of IPv6 has no way out. */
function leadingOut({ subnets, subnets6 }: Network): readonly Subnet[] {
  return [...subnets, ...subnets6.filter(({ gateway }) => gateway !== undefined)]
}

/** What an uplink should pass as it is. `foreign` are subnets that the host has its own way to. */
export function planOwn(
  reader: Reader,
  uplink: Uplink,
  foreign: ReadonlySet<string>,
): OwnAddresses {
  const subnets = unsharedSubnets(reader, uplink.router).filter((subnet) => !foreign.has(subnet))
  const before = standingOwn(reader, uplink.id)
  // A new uplink has nobody behind it yet.
  if (before === undefined) return { subnets, kept: [] }
  const has = (list: readonly string[], address: string) =>
    list.some((subnet) => isWithin(address, subnet))
  const all = endpointsOf(reader, uplink).flatMap((endpoint) =>
    addressesOf(endpoint).map((address) => ({ endpoint: endpoint.id, address })),
  )
  const kept = all.flatMap(({ endpoint, address }): KeptEndpoint[] => {
    const known = before.kept.find(
      (one) => one.endpoint === endpoint && isIpv6(one.address) === isIpv6(address),
    )
    const isOwn = known?.isOwn ?? has(before.subnets, address)
    return isOwn === has(subnets, address) ? [] : [{ endpoint, address, isOwn }]
  })
  return { subnets, kept: kept.slice(0, limits.kept) }
}

/** What an uplink passes as it is now; undefined when it has no rules yet. */
export function standingOwn(reader: Reader, id: string): OwnAddresses | undefined {
  const { outbound } = uplinkChains(id)
  if (reader.get('port', id)?.outboundChain !== outbound) return undefined
  const rules = reader.list('rule').filter(({ chain }) => chain === outbound)
  const read = (kind: keyof typeof ownRuleNames): readonly (readonly [string, Rule])[] => {
    const start = `${outbound}-${ownRuleNames[kind]}-`
    return rules.flatMap((rule) =>
      rule.id.startsWith(start) ? [[rule.id.slice(start.length), rule] as const] : [],
    )
  }
  const keep = (kind: 'own' | 'own6' | 'translated' | 'translated6') =>
    read(kind).map(([endpoint, { condition }]) => ({
      ...{ endpoint, isOwn: kind.startsWith('own') },
      address: addressOf(condition?.src?.is ?? '0.0.0.0/0'),
    }))
  return {
    subnets: read('subnet').map(([, { condition }]) => condition?.src?.is ?? '0.0.0.0/0'),
    kept: (['own', 'own6', 'translated', 'translated6'] as const).flatMap(keep),
  }
}

/** How the rules are called that say it, before what they are about. */
export const ownRuleNames = {
  subnet: 'subnet',
  own: 'own-of',
  own6: 'own6-of',
  translated: 'link-of',
  translated6: 'link6-of',
} as const

/** Whether the host sees an endpoint's address as it is. A VIP's it does not. */
export function isSeenAsItIs(
  reader: Reader,
  own: OwnAddresses,
  endpoint: string,
  address: string,
): boolean {
  if (reader.get('endpoint', endpoint) === undefined) return false
  const kept = own.kept.find(
    (one) => one.endpoint === endpoint && isIpv6(one.address) === isIpv6(address),
  )
  return kept?.isOwn ?? own.subnets.some((subnet) => isWithin(address, subnet))
}

/** Addresses that pass as they are, in order: subnets, and single ones that go on so. */
export function ownSubnets(
  reader: Reader,
  router: string,
  own: OwnAddresses,
): readonly OwnSubnet[] {
  const networks = reader
    .list('network')
    .filter((network) => isServed(network) && network.router === router)
    .flatMap((network) => leadingOut(network).map((one) => ({ router, ...one })))
  const all = [...networks, ...routedSubnets(reader, networks)]
  const gatewayOf = (subnet: string) => all.find((one) => meets(one.subnet, subnet))?.gateway
  const alone = own.kept.filter(({ isOwn }) => isOwn).map(({ address }) => hostCidr(address))
  return [...new Set([...own.subnets, ...alone])].sort().map((subnet) => {
    const gateway = gatewayOf(subnet)
    return { subnet, gateway: gateway === undefined ? undefined : addressOf(gateway) }
  })
}

/** Endpoints of the uplink's host on networks that leave by it. */
export function endpointsOf(reader: Reader, { router, host }: Uplink): readonly Endpoint[] {
  const networks = new Set(
    reader
      .list('network')
      .filter((network) => isServed(network) && network.router === router)
      .map(({ id }) => id),
  )
  return reader
    .list('endpoint')
    .filter(({ network, host: own }) => own === host && networks.has(network))
}

/** An endpoint's addresses, of one or both families. */
export function addressesOf({ address, address6 }: Endpoint): readonly string[] {
  return [address, address6].flatMap((text) => (text === undefined ? [] : [addressOf(text)]))
}
