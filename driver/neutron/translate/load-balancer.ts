/**
 * Translation of Octavia load balancers. Members reply through their gateway, so a load balancer runs on a router
 * that connects the VIP's subnet with theirs. Without one, it gets a dedicated router whose only port is the VIP's.
 * A listener becomes one VIP, plus one for a floating IP.
 *
 * A member that the router cannot reach is left out, which the provider agent reports to Octavia as ERROR.
 */
import { isWithin } from '../../../topology/cidr.ts'
import type { Cloud } from '../objects/cloud.ts'
import { keys, roleOf } from '../objects/key.ts'
import { isIpv4, type Neutron } from '../objects/resource.ts'
import { addLink, addRoute, isNeighbor, linksOf } from './link.ts'
import { livePort } from './live-port.ts'
import { Plan } from './plan.ts'

type Balancer = Neutron['loadbalancers']
type Pool = Balancer['pools'][number]
type Member = Pool['members'][number]

/** A router that can run a load balancer. */
interface Place {
  /** Undefined for a dedicated router. */
  readonly router: string | undefined
  readonly reaches: (member: Member) => boolean
}

/** Adds a load balancer with its pools, members and VIPs. */
export function translateLoadBalancer(plan: Plan, cloud: Cloud, balancer: Balancer): void {
  const { vip, pools } = balancer
  const port = livePort(cloud, cloud.get('ports', vip.port_id))
  const subnet = cloud.get('subnets', vip.subnet_id)
  if (port === undefined || subnet === undefined || roleOf(port) !== 'vm') return
  if (!port.fixed_ips.some((one) => one.ip_address === vip.ip_address)) return
  if (cloud.find('loadbalancers', keys.port(port.id)).at(-1)?.id !== balancer.id) return
  if (!isIpv4(vip.ip_address) && !cloud.isUpgraded) {
    plan.awaitUpgrade('an IPv6 VIP')
    return
  }
  const place = placeOf(
    cloud,
    subnet,
    pools.flatMap(({ members }) => members),
  )
  const router = place.router ?? addDedicatedRouter(plan, balancer, port, subnet)
  const isUsable = (member: Member) => {
    const { ip_address: address } = member
    const isSameFamily = isIpv4(address) === isIpv4(vip.ip_address)
    if (isSameFamily && place.reaches(member)) return true
    const remedy = isSameFamily
      ? "give its subnet, and attach that to a router on the VIP's subnet"
      : "use the VIP's address family"
    plan.leftOut.push(`member ${address} is unreachable from ${vip.ip_address}; ${remedy}`)
    return false
  }
  const loadBalancer = plan.add('loadBalancer', { id: router, router, adminUp: true })
  for (const pool of pools)
    addPool(plan, cloud, loadBalancer, { ...pool, members: pool.members.filter(isUsable) })
  const floating = cloud
    .find('floatingips', keys.port(port.id))
    .filter((one) => cloud.holderOf(one.floating_network_id, one.floating_ip_address) === one.id)
    .map((one) => one.floating_ip_address)
  for (const listener of balancer.listeners) {
    const pool = pools.find(({ id }) => id === listener.default_pool_id)
    if (pool === undefined) continue
    for (const address of [vip.ip_address, ...(isIpv4(vip.ip_address) ? floating : [])])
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

/** Returns the place that reaches the most members. The gateway of the VIP's subnet wins a tie. */
function placeOf(cloud: Cloud, subnet: Neutron['subnets'], members: readonly Member[]): Place {
  const subnetOf = ({ subnet_id: id }: Member) =>
    id === undefined ? subnet : cloud.get('subnets', id)
  const own = routerOf(cloud, subnet)
  const others = new Set(members.map(subnetOf))
  const routers = new Set([
    own,
    ...[...others].flatMap((one) => (one && routerOf(cloud, one)) ?? []),
  ])
  const places = [...routers].flatMap((id): Place[] => {
    const router = id === undefined ? undefined : cloud.get('routers', id)
    // A dedicated router applies SNAT, so a member may be anywhere behind the gateway of the VIP's subnet.
    if (router === undefined)
      return [{ router: undefined, reaches: (one) => subnetOf(one)?.id === subnet.id }]
    const linked = linksOf(new Plan(), cloud, router).flatMap(({ addresses }) =>
      addresses.map((one) => one.subnet),
    )
    if (!linked.some((one) => one.id === subnet.id)) return []
    const reaches = (member: Member) => {
      const [home, address] = [subnetOf(member), member.ip_address]
      if (home === undefined || !linked.some((one) => one.id === home.id)) return false
      if (isWithin(address, home.cidr)) return true
      // Through another tenant's router, only the subnets that Octavia has checked may be reached.
      const routed = [
        ...linked.map(({ cidr }) => cidr),
        ...router.routes.map(({ destination }) => destination),
      ]
      return id === own && routed.some((cidr) => isWithin(address, cidr))
    }
    return [{ router: id, reaches }]
  })
  const count = ({ reaches }: Place) => members.filter(reaches).length
  const [first = { router: own, reaches: () => false }, ...rest] = places
  return rest.reduce((best, one) => (count(one) > count(best) ? one : best), first)
}

/** Returns the router that is the subnet's gateway, because members reply through it. */
function routerOf(cloud: Cloud, subnet: Neutron['subnets']): string | undefined {
  return cloud
    .find('ports', keys.routed(subnet.id))
    .filter((port) => port.fixed_ips.some((one) => one.ip_address === subnet.gateway_ip))
    .findLast((port) => cloud.has('routers', port.device_id))?.device_id
}

function addDedicatedRouter(
  plan: Plan,
  { id, vip }: Balancer,
  port: Neutron['ports'],
  subnet: Neutron['subnets'],
): string {
  // Octavia creates the port administratively down.
  const link = {
    port: { ...port, admin_state_up: true },
    addresses: [{ ip: vip.ip_address, subnet }],
  }
  addLink(plan, id, link, { gratuitousArp: true })
  const { gateway_ip: gateway } = subnet
  if (gateway !== undefined && isNeighbor(link, gateway))
    addRoute(plan, id, link, { dst: isIpv4(gateway) ? '0.0.0.0/0' : '::/0', gateway, weight: 200 })
  return plan.add('router', { id, adminUp: true })
}

function addPool(plan: Plan, cloud: Cloud, loadBalancer: string, pool: Pool): void {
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
      ...(minSuccesses > 1 && cloud.isUpgraded && { minSuccesses }),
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
