/**
 * Translation of routers. A router keeps its id. Each of its ports becomes a link between `<port>` on the
 * bridge and `<port>:router`.
 */
import { blockHas, blocksOverlap, parseAddress, parseBlock } from '../../../topology/cidr.ts'
import type { RouterPort } from '../../../topology/model.ts'
import type { Cloud } from '../objects/cloud.ts'
import { keys, roleOf } from '../objects/key.ts'
import { hostCidr, isIpv4, type Neutron } from '../objects/resource.ts'
import { livePort } from './live-port.ts'
import { addNat, floatingIpsOf } from './nat.ts'
import { nameOf, type Plan } from './plan.ts'

/** A router port and its usable addresses. */
export interface Link {
  readonly port: Neutron['ports']
  readonly addresses: readonly { readonly ip: string; readonly subnet: Neutron['subnets'] }[]
}

/** Adds a router with its interfaces, gateway and static routes. */
export function translateRouter(plan: Plan, cloud: Cloud, router: Neutron['routers']): void {
  const { id } = router
  const links = linksOf(plan, cloud, router)
  const gateway = links.find(({ port }) => roleOf(port) === 'gateway')
  const inside = links.filter(({ port }) => roleOf(port) === 'interface')
  for (const link of inside) addLink(plan, id, link, advertisementOf(link))
  const chains = gateway && addGateway(plan, cloud, router, gateway, inside)
  plan.add('router', { id, name: nameOf(router), adminUp: router.admin_state_up, ...chains })
  for (const { destination, nexthop } of router.routes) {
    const link = [...inside, gateway].find((one) => one !== undefined && isNeighbor(one, nexthop))
    if (link !== undefined && !isFloating(cloud, id, link, nexthop))
      addRoute(plan, id, link, { dst: destination, gateway: nexthop, weight: 100 })
  }
}

/** Returns a router's links, newest first. If subnets overlap, the deletion of the older link was missed. */
function linksOf(plan: Plan, cloud: Cloud, router: Neutron['routers']): readonly Link[] {
  const links: Link[] = []
  for (const given of cloud.find('ports', keys.router(router.id)).reverse()) {
    // Neutron lets a network's owner declare a port as the gateway of any tenant's router.
    if (roleOf(given) === 'gateway' && given.id !== router.gw_port_id) continue
    const port = livePort(cloud, given)
    if (port === undefined) continue
    const addresses = port.fixed_ips.flatMap(({ subnet_id: id, ip_address: ip }) => {
      const subnet = cloud.get('subnets', id)
      if (subnet === undefined || links.some((link) => overlaps(link, subnet.cidr))) return []
      return [{ ip, subnet }]
    })
    links.push({ port, addresses: plan.atMost(24, 'addresses of one port', addresses) })
  }
  return links
}

/** Adds the external gateway with its default routes and NAT. Returns the router's chains. */
function addGateway(
  plan: Plan,
  cloud: Cloud,
  router: Neutron['routers'],
  link: Link,
  inside: readonly Link[],
) {
  const { id } = router
  const network = link.port.network_id
  const usable = floatingIpsOf(cloud, id, network).filter(
    (one) => !inside.some((other) => overlaps(other, hostCidr(one.floating_ip_address))),
  )
  const floating = plan.atMost(500, 'floating IPs', usable)
  // Each address needs its subnet's prefix length, because the router replies to ARP only from on-link
  // senders.
  const subnets = cloud
    .find('subnets', keys.network(network))
    .filter(({ cidr }) => !inside.some((one) => overlaps(one, cidr)))
  const addresses = floating.flatMap(({ floating_ip_address: ip }) => {
    const subnet = subnets.find(({ cidr }) => covers(cidr, ip))
    return subnet === undefined ? [] : [{ ip, subnet }]
  })
  const port = addLink(
    plan,
    id,
    { ...link, addresses: [...link.addresses, ...addresses] },
    { gratuitousArp: true },
  )
  for (const dst of ['0.0.0.0/0', '::/0']) {
    const gateway = link.addresses
      .flatMap(({ subnet }) => subnet.gateway_ip ?? [])
      .find(
        (ip) =>
          isIpv4(ip) === isIpv4(dst) && isNeighbor(link, ip) && !isFloating(cloud, id, link, ip),
      )
    if (gateway !== undefined) addRoute(plan, id, link, { dst, gateway, weight: 200 })
  }
  const address = link.addresses.find(({ ip }) => isIpv4(ip))?.ip
  const isSnat = router.external_gateway_info?.enable_snat ?? true
  return address === undefined
    ? {}
    : addNat(plan, cloud, { router: id, port, address, isSnat, floating })
}

/** Links a router to a port's network. Returns the id of the router port. */
export function addLink(
  plan: Plan,
  router: string,
  { port, addresses }: Link,
  more: Partial<RouterPort> = {},
): string {
  // Only the first address in each subnet creates a connected route.
  const cidrs = addresses.map(({ ip, subnet }, at) =>
    addresses.findIndex((one) => one.subnet.id === subnet.id) === at
      ? subnet.cidr.replace(/.*\//, `${ip}/`)
      : hostCidr(ip),
  )
  const addresses6 = cidrs.filter((cidr) => !isIpv4(cidr))
  const id = routerSideOf(port)
  plan.addLink(
    { id: port.id, kind: 'bridge', bridge: port.network_id, adminUp: port.admin_state_up },
    {
      id,
      kind: 'router',
      router,
      adminUp: true,
      mac: port.mac_address,
      addresses: cidrs.filter(isIpv4),
      ...(addresses6.length > 0 && { addresses6 }),
      ...more,
    },
  )
  return id
}

/** Adds a route through a link. `gateway` must be a neighbour on that link. */
export function addRoute(
  plan: Plan,
  router: string,
  { port }: Link,
  route: { readonly dst: string; readonly gateway: string; readonly weight: number },
): void {
  const id = `${router}:${route.weight}_${route.dst.replace('/', '_')}_${route.gateway}`
  const src = isIpv4(route.dst) ? '0.0.0.0/0' : '::/0'
  if (isIpv4(route.dst) === isIpv4(route.gateway))
    plan.add('route', { id, router, src, action: 'port', port: routerSideOf(port), ...route })
}

/** Returns whether an address can belong to a neighbour on a link. */
export function isNeighbor({ addresses }: Link, address: string): boolean {
  if (addresses.some(({ ip }) => ip === address)) return false
  const isLinkLocal = covers('fe80::/10', address)
  return addresses.some(({ ip, subnet }) =>
    isLinkLocal ? !isIpv4(ip) : covers(subnet.cidr, address),
  )
}

/** Returns whether an address is a floating IP of the router itself, and so cannot be a next hop. */
function isFloating(cloud: Cloud, router: string, { port }: Link, address: string): boolean {
  return floatingIpsOf(cloud, router, port.network_id).some(
    (one) => one.floating_ip_address === address,
  )
}

function advertisementOf({ addresses }: Link): Partial<RouterPort> {
  const modes = addresses.flatMap(({ ip, subnet }) => (isIpv4(ip) ? [] : subnet.ipv6_ra_mode || []))
  if (modes.length === 0) return {}
  const managed = modes.includes('dhcpv6-stateful')
  const autonomous = modes.some((mode) => mode !== 'dhcpv6-stateful')
  const otherConfiguration = modes.includes('dhcpv6-stateless')
  return { advertisement: { enabled: true, managed, autonomous, otherConfiguration } }
}

function routerSideOf({ id }: Neutron['ports']): string {
  return `${id}:router`
}

function overlaps({ addresses }: Link, cidr: string): boolean {
  const block = parseBlock(cidr)
  return addresses.some(({ subnet }) => {
    const own = parseBlock(subnet.cidr)
    return own !== undefined && block !== undefined && blocksOverlap(own, block)
  })
}

function covers(cidr: string, ip: string): boolean {
  const [block, address] = [parseBlock(cidr), parseAddress(ip)]
  return block !== undefined && address !== undefined && blockHas(block, address)
}
