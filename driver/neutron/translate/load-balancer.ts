/**
 * Translation of Octavia load balancers. A load balancer runs on the router of its subnet, or else on a
 * dedicated router whose only port is the VIP's. A listener becomes one VIP, plus one for a floating IP.
 */
import type { Cloud } from '../objects/cloud.ts'
import { keys, roleOf } from '../objects/key.ts'
import type { Neutron } from '../objects/resource.ts'
import { livePort } from './live-port.ts'
import type { Plan } from './plan.ts'
import { addLink, addRoute, isNeighbor } from './router.ts'

type Balancer = Neutron['loadbalancers']

/** Adds a load balancer with its pools, members and VIPs. */
export function translateLoadBalancer(plan: Plan, cloud: Cloud, balancer: Balancer): void {
  const { vip, pools } = balancer
  const port = livePort(cloud, cloud.get('ports', vip.port_id))
  const subnet = cloud.get('subnets', vip.subnet_id)
  if (port === undefined || subnet === undefined || roleOf(port) !== 'vm') return
  if (!port.fixed_ips.some((one) => one.ip_address === vip.ip_address)) return
  if (cloud.find('loadbalancers', keys.port(port.id)).at(-1)?.id !== balancer.id) return
  const router = routerOf(cloud, subnet) ?? addDedicatedRouter(plan, balancer, port, subnet)
  const loadBalancer = plan.add('loadBalancer', { id: router, router, adminUp: true })
  for (const pool of pools) addPool(plan, loadBalancer, pool)
  const floating = cloud
    .find('floatingips', keys.port(port.id))
    .filter((one) => cloud.holderOf(one.floating_network_id, one.floating_ip_address) === one.id)
    .map((one) => one.floating_ip_address)
  for (const listener of balancer.listeners) {
    const pool = pools.find(({ id }) => id === listener.default_pool_id)
    if (pool === undefined) continue
    for (const address of [vip.ip_address, ...floating])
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
    addRoute(plan, id, link, { dst: '0.0.0.0/0', gateway, weight: 200 })
  return plan.add('router', { id, adminUp: true })
}

function addPool(plan: Plan, loadBalancer: string, pool: Balancer['pools'][number]): void {
  const monitor = pool.health_monitor?.enabled ? pool.health_monitor : undefined
  const within = (value: number, max: number) => Math.max(1, Math.min(value, max))
  const healthMonitor =
    monitor &&
    plan.add('healthMonitor', {
      id: monitor.id,
      kind: 'tcp',
      adminUp: true,
      delaySeconds: within(monitor.delay, 3600),
      timeoutSeconds: within(monitor.timeout, 600),
      maxRetries: within(monitor.fall_threshold, 100),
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
