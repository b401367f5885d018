/**
 * Translation of Octavia load balancers. Members reply through their gateway, so a load balancer runs on a router
 * that connects the VIP's subnet with theirs. Without one, it gets a dedicated router whose only port is the VIP's.
 * A listener becomes one VIP for each address of the load balancer, and for each floating IP.
 *
 * A member that the router cannot reach is left out, which the provider agent reports to Octavia as ERROR.
 */

import type { Cloud } from '../../api/neutron-objects/cloud.ts'
import { keys, roleOf } from '../../api/neutron-objects/key.ts'
import { isIpv4, type Neutron } from '../../api/neutron-objects/resource.ts'
import { isWithin } from '../../topology/cidr.ts'
import { addLink, addRoute, isNeighbor, type Link, linksOf } from './link.ts'
import { livePort } from './live-port.ts'
import { Plan } from './plan.ts'

type Balancer = Neutron['loadbalancers']
type Pool = Balancer['pools'][number]
type Member = Pool['members'][number]

const addressesMax = 16

/** A router that can run a load balancer. */
interface Place {
  /** Undefined for a dedicated router. */
  readonly router: string | undefined
  readonly reaches: (member: Member) => boolean
  /** Returns whether the router can serve a VIP on a subnet of the VIP's network. */
  readonly serves: (subnet: Neutron['subnets']) => boolean
}

/** Adds a load balancer with its pools, members and VIPs. */
export function translateLoadBalancer(plan: Plan, cloud: Cloud, balancer: Balancer): void {
  const { vip, pools } = balancer
  const port = livePort(cloud, cloud.get('ports', vip.port_id))
  if (port === undefined || roleOf(port) !== 'vm') return
  if (cloud.find('loadbalancers', keys.port(port.id)).at(-1)?.id !== balancer.id) return
  const [first, ...additional] = addressesOf(plan, cloud, balancer, port)
  if (first?.ip !== vip.ip_address) return
  const allMembers = pools.flatMap(({ members }) => members)
  const place = placeOf(cloud, first.subnet, allMembers, additional)
  const addresses = [first]
  for (const vip of additional)
    if (place.serves(vip.subnet)) addresses.push(vip)
    else plan.leftOut.push(`VIP ${vip.ip} is unused; attach its subnet to router ${place.router}`)
  const router = place.router ?? addDedicatedRouter(plan, balancer.id, { port, addresses })
  const isUsable = (member: Member) => {
    const { ip_address: address } = member
    const isSameFamily = addresses.some(({ ip }) => isIpv4(ip) === isIpv4(address))
    if (isSameFamily && place.reaches(member)) return true
    const remedy = isSameFamily
      ? "give its subnet, and attach that to a router on the VIP's subnet"
      : "use the VIP's address family"
    plan.leftOut.push(`member ${address} is unreachable from ${vip.ip_address}; ${remedy}`)
    return false
  }
  const loadBalancer = plan.add('loadBalancer', { id: router, router, adminUp: true })
  for (const pool of pools)
    addPool(plan, loadBalancer, { ...pool, members: pool.members.filter(isUsable) })
  const floating = cloud
    .find('floatingips', keys.port(port.id))
    .filter(
      (floatingIp) =>
        cloud.holderOf(floatingIp.floating_network_id, floatingIp.floating_ip_address) ===
        floatingIp.id,
    )
    .map((floatingIp) => floatingIp.floating_ip_address)
  for (const listener of balancer.listeners) {
    const pool = pools.find(({ id }) => id === listener.default_pool_id)
    if (pool === undefined) continue
    for (const address of [...addresses.map(({ ip }) => ip), ...floating])
      plan.add('vip', {
        id: `${listener.id}:${address}`,
        loadBalancer,
        pool: pool.id,
        address,
        protocol: listener.protocol === 'TCP' ? 'tcp' : 'udp',
        port: listener.protocol_port,
        persistence: pool.session_persistence?.type === 'SOURCE_IP' ? 'sourceIp' : 'none',
        adminUp: balancer.enabled && listener.enabled,
      })
  }
}

/** Returns the addresses of a load balancer that its port holds, with their subnets. */
function addressesOf(
  plan: Plan,
  cloud: Cloud,
  { vip, additional_vips: additional }: Balancer,
  port: Neutron['ports'],
): Link['addresses'] {
  const all = plan.atMost(addressesMax, 'VIP addresses', [vip, ...additional])
  return all.flatMap(({ ip_address: ip, subnet_id: id }) => {
    const subnet = cloud.get('subnets', id)
    if (subnet === undefined || !port.fixed_ips.some((fixedIp) => fixedIp.ip_address === ip))
      return []
    return { ip, subnet }
  })
}

/** Returns the place that reaches the most members. The gateway of the VIP's subnet wins a tie. */
function placeOf(
  cloud: Cloud,
  subnet: Neutron['subnets'],
  members: readonly Member[],
  additional: Link['addresses'],
): Place {
  const homes = [subnet, ...additional.map((vip) => vip.subnet)]
  const subnetOf = ({ subnet_id: id, ip_address: address }: Member) =>
    id === undefined
      ? homes.find(({ cidr }) => isIpv4(cidr) === isIpv4(address))
      : cloud.get('subnets', id)
  const own = routerOf(cloud, subnet)
  const others = new Set(members.map(subnetOf))
  const routers = new Set([
    own,
    ...[...others].flatMap((other) => (other && routerOf(cloud, other)) ?? []),
  ])
  const places = [...routers].flatMap((id): Place[] => {
    const router = id === undefined ? undefined : cloud.get('routers', id)
    // A dedicated router applies SNAT, so a member may be anywhere behind the gateway of the VIP's subnet.
    if (router === undefined) {
      const reaches = (member: Member) => homes.some((subnet) => subnet.id === subnetOf(member)?.id)
      return [{ router: undefined, reaches, serves: () => true }]
    }
    const linked = linksOf(new Plan(), cloud, router).flatMap(({ addresses }) =>
      addresses.map((address) => address.subnet),
    )
    const serves = (wanted: Neutron['subnets']) => linked.some((subnet) => subnet.id === wanted.id)
    if (!serves(subnet)) return []
    const reaches = (member: Member) => {
      const home = subnetOf(member)
      const address = member.ip_address
      if (home === undefined || !serves(home)) return false
      if (isWithin(address, home.cidr)) return true
      // Through another tenant's router, only the subnets that Octavia has checked may be reached.
      const routed = [
        ...linked.map(({ cidr }) => cidr),
        ...router.routes.map(({ destination }) => destination),
      ]
      return id === own && routed.some((cidr) => isWithin(address, cidr))
    }
    return [{ router: id, reaches, serves }]
  })
  const count = ({ reaches }: Place) => members.filter(reaches).length
  const [first = { router: own, reaches: () => false, serves: () => false }, ...rest] = places
  return rest.reduce((best, subnet) => (count(subnet) > count(best) ? subnet : best), first)
}

/** Returns the router that is the subnet's gateway, because members reply through it. */
function routerOf(cloud: Cloud, subnet: Neutron['subnets']): string | undefined {
  return cloud
    .find('ports', keys.routed(subnet.id))
    .filter((port) => port.fixed_ips.some((fixedIp) => fixedIp.ip_address === subnet.gateway_ip))
    .findLast((port) => cloud.has('routers', port.device_id))?.device_id
}

function addDedicatedRouter(plan: Plan, id: string, { port, addresses }: Link): string {
  // Octavia creates the port administratively down.
  const link = { port: { ...port, admin_state_up: true }, addresses }
  addLink(plan, id, link, { gratuitousArp: true })
  for (const dst of ['0.0.0.0/0', '::/0']) {
    const gateway = addresses
      .flatMap(({ subnet }) => subnet.gateway_ip ?? [])
      .find((ip) => isIpv4(ip) === isIpv4(dst) && isNeighbor(link, ip))
    if (gateway !== undefined) addRoute(plan, id, link, { dst, gateway, weight: 200 })
  }
  return plan.add('router', { id, adminUp: true })
}

function addPool(plan: Plan, loadBalancer: string, pool: Pool): void {
  const monitor = pool.health_monitor?.enabled ? pool.health_monitor : undefined
  const within = (value: number, max: number) => Math.max(1, Math.min(value, max))
  const minSuccesses = within(monitor?.rise_threshold ?? 1, 100)
  const healthMonitor =
    monitor &&
    plan.add('healthMonitor', {
      id: monitor.id,
      kind: 'tcp',
      adminUp: true,
      delaySeconds: within(monitor.delay, 3600),
      timeoutSeconds: within(monitor.timeout, 600),
      maxRetries: within(monitor.fall_threshold, 100),
      ...(minSuccesses > 1 && { minSuccesses }),
    })
  plan.add('balancerPool', {
    id: pool.id,
    loadBalancer,
    adminUp: pool.enabled,
    ...(healthMonitor && { healthMonitor }),
  })
  for (const { id, ip_address: address, protocol_port: port, weight, enabled } of pool.members)
    plan.add('poolMember', { id, pool: pool.id, address, port, weight, adminUp: enabled })
}
