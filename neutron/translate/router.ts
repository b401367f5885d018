/** Translation of routers. A router keeps its id. */

import type { Cloud } from '../../api/neutron-objects/cloud.ts'
import { keys, roleOf } from '../../api/neutron-objects/key.ts'
import { hostCidr, isIpv4, type Neutron } from '../../api/neutron-objects/resource.ts'
import type { Line } from '../../driver/model/policy/security-group.ts'
import { isRoutableUnicast, isWithin } from '../../topology/cidr.ts'
import type { RouterPort } from '../../topology/model.ts'
import { Scopes } from './address-scope.ts'
import { nameServersOf } from './dhcp.ts'
import { addLink, addRoute, isNeighbor, type Link, linksOf, overlaps } from './link.ts'
import { addNat, floatingIpsOf, type Gateway } from './nat.ts'
import { nameOf, type Plan, rulesMax } from './plan.ts'

/** Adds a router with its interfaces, gateway and static routes. */
export function translateRouter(plan: Plan, cloud: Cloud, router: Neutron['routers']): void {
  const { id } = router
  const links = linksOf(plan, cloud, router)
  const gateway = links.find(({ port }) => roleOf(port) === 'gateway')
  const inside = links.filter(({ port }) => roleOf(port) === 'interface')
  for (const link of inside) addLink(plan, id, link, advertisementOf(plan, link))
  const nat = gateway && addGateway(plan, cloud, router, gateway, inside)
  const chains = addChains(plan, cloud, id, nat, new Scopes(cloud, inside, gateway))
  plan.add('router', { id, name: nameOf(router), adminUp: router.admin_state_up, ...chains })
  for (const { destination, nexthop } of router.routes) {
    const link = [...inside, gateway].find(
      (link) => link !== undefined && isNeighbor(link, nexthop),
    )
    if (link !== undefined && !isFloating(cloud, id, link, nexthop))
      addRoute(plan, id, link, { dst: destination, gateway: nexthop, weight: 100 })
    else
      plan.leftOut.push(
        `the route to ${destination} is unused; its next hop ${nexthop} must be a neighbor`,
      )
  }
}

function addChains(
  plan: Plan,
  cloud: Cloud,
  router: string,
  gateway: Gateway | undefined,
  scopes: Scopes,
) {
  const nat = gateway && addNat(plan, cloud, gateway, scopes)
  const between = scopes.rules(nat?.isPublic)
  const isTooLong = between.length > rulesMax / 2
  if (isTooLong)
    plan.leftOut.push('it has too many address scopes, and forwards nothing; use several routers')
  const lines: readonly Line[] = isTooLong
    ? [[undefined, { kind: 'drop' }]]
    : [...(nat?.outbound ?? []), ...between]
  return {
    ...(nat && { inboundChain: plan.addChain(`${router}:in`, nat.inbound) }),
    ...(lines.length > 0 && { outboundChain: plan.addChain(`${router}:out`, lines) }),
  }
}

/** Adds the external gateway with its default routes. Returns what NAT needs, unless it has no IPv4 address. */
function addGateway(
  plan: Plan,
  cloud: Cloud,
  router: Neutron['routers'],
  link: Link,
  inside: readonly Link[],
): Gateway | undefined {
  const { id } = router
  const network = link.port.network_id
  const usable = floatingIpsOf(cloud, id, network).filter(
    (floatingIp) =>
      !inside.some((other) => overlaps(other, hostCidr(floatingIp.floating_ip_address))),
  )
  const floating = plan.atMost(500, 'floating IPs', usable)
  // Each address needs its subnet's prefix length, because the router replies to ARP only from on-link
  // senders.
  const subnets = cloud
    .find('subnets', keys.network(network))
    .filter(({ cidr }) => !inside.some((link) => overlaps(link, cidr)))
  const addresses = floating.flatMap(({ floating_ip_address: ip }) => {
    const subnet = subnets.find(({ cidr }) => isWithin(ip, cidr))
    return subnet === undefined ? [] : [{ ip, subnet }]
  })
  const gateways = ['0.0.0.0/0', '::/0'].flatMap((dst) => {
    const gateway = link.addresses
      .flatMap(({ subnet }) => subnet.gateway_ip ?? [])
      .find((ip) => isIpv4(ip) === isIpv4(dst) && mayBeGateway(cloud, id, link, ip))
    return gateway === undefined ? [] : { dst, gateway, weight: 200 }
  })
  // Hosting providers often have one gateway for many subnets, which is then outside of them.
  const outside = gateways.map(({ gateway }) => gateway).filter((ip) => !isNeighbor(link, ip))
  const port = addLink(
    plan,
    id,
    { ...link, addresses: [...link.addresses, ...addresses] },
    { gratuitousArp: true, ...(outside.length > 0 && { onLink: outside }) },
  )
  for (const route of gateways) addRoute(plan, id, link, route)
  const address = link.addresses.find(({ ip }) => isIpv4(ip))?.ip
  const isSnat = router.external_gateway_info?.enable_snat ?? true
  return address === undefined ? undefined : { router: id, port, address, isSnat, floating }
}

function mayBeGateway(cloud: Cloud, router: string, link: Link, address: string): boolean {
  if (link.addresses.some(({ ip }) => ip === address) || isFloating(cloud, router, link, address))
    return false
  return isNeighbor(link, address) || isRoutableUnicast(address)
}

/** Returns whether an address is a floating IP of the router itself, and so cannot be a next hop. */
function isFloating(cloud: Cloud, router: string, { port }: Link, address: string): boolean {
  return floatingIpsOf(cloud, router, port.network_id).some(
    (floatingIp) => floatingIp.floating_ip_address === address,
  )
}

/** Returns the advertisement for the subnets that have an `ipv6_ra_mode`, as Neutron configures radvd. */
function advertisementOf(plan: Plan, { addresses }: Link): Partial<RouterPort> {
  const all = new Map(
    addresses.flatMap(({ ip, subnet }) => (isIpv4(ip) ? [] : [[subnet.id, subnet] as const])),
  )
  const subnets = [...all.values()].filter(({ ipv6_ra_mode: mode }) => mode !== '')
  if (subnets.length === 0) return {}
  const modes = subnets.map(({ ipv6_ra_mode: mode }) => mode)
  const flags = {
    enabled: true,
    managed: modes.includes('dhcpv6-stateful'),
    autonomous: modes.some((mode) => mode !== 'dhcpv6-stateful'),
    otherConfiguration: modes.includes('dhcpv6-stateless'),
  }
  const prefixes = subnets.map(({ cidr, ipv6_ra_mode: mode }) => ({
    prefix: cidr,
    autonomous: mode !== 'dhcpv6-stateful' && cidr.endsWith('/64'),
  }))
  const servers = new Set(
    subnets.filter(({ ipv6_ra_mode: mode }) => mode === 'slaac').flatMap(nameServersOf),
  )
  const isUniform =
    subnets.length === all.size &&
    prefixes.every(({ autonomous }) => autonomous === flags.autonomous)
  if (isUniform && servers.size === 0) return { advertisement: flags }
  return {
    advertisement: {
      ...flags,
      prefixes,
      dnsServers: plan.atMost(16, 'name servers', [...servers]),
    },
  }
}
