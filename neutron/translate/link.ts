/** The links of routers. A router's port becomes a link between `<port>` on the bridge and `<port>:router`. */

import type { Cloud } from '../../api/neutron-objects/cloud.ts'
import { keys, roleOf } from '../../api/neutron-objects/key.ts'
import { hostCidr, isIpv4, type Neutron } from '../../api/neutron-objects/resource.ts'
import { cidrsOverlap, isWithin } from '../../topology/cidr.ts'
import { routerEndOf } from '../../topology/generated.ts'
import type { RouterPort } from '../../topology/model.ts'
import { livePort } from './live-port.ts'
import type { Plan } from './plan.ts'

/** A router port and its usable addresses. */
export interface Link {
  readonly port: Neutron['ports']
  readonly addresses: readonly { readonly ip: string; readonly subnet: Neutron['subnets'] }[]
}

/** Returns a router's links, newest first. If subnets overlap, the deletion of the older link was missed. */
export function linksOf(plan: Plan, cloud: Cloud, router: Neutron['routers']): readonly Link[] {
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

/** Links a router to a port's network. Returns the id of the router port. */
export function addLink(
  plan: Plan,
  router: string,
  { port, addresses }: Link,
  more: Partial<RouterPort> = {},
): string {
  // Only the first address in each subnet creates a connected route.
  const cidrs = addresses.map(({ ip, subnet }, at) =>
    addresses.findIndex((address) => address.subnet.id === subnet.id) === at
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
  const isLinkLocal = isWithin(address, 'fe80::/10')
  return addresses.some(({ ip, subnet }) =>
    isLinkLocal ? !isIpv4(ip) : isWithin(address, subnet.cidr),
  )
}

/** Returns the id of the router's end of a link. */
export function routerSideOf({ id }: Neutron['ports']): string {
  return routerEndOf(id)
}

/** Returns whether a subnet of a link overlaps a network. */
export function overlaps({ addresses }: Link, cidr: string): boolean {
  return addresses.some(({ subnet }) => cidrsOverlap(subnet.cidr, cidr))
}
