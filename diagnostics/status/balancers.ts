/** The load balancers in the status, and their problems. */
import { findObject } from '../../api/neutron-objects/cloud.ts'
import { displayName, type Names } from '../../names/names.ts'
import type { FlowStateCause } from '../../problems/balancer.ts'
import type { Problem } from '../../problems/index.ts'
import { addressOf, isIpv6 } from '../../topology/cidr.ts'
import { isOfService } from '../../topology/generated.ts'
import { groupBy } from '../../topology/group-by.ts'
import type { PoolMember, Vip } from '../../topology/model.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Reader } from '../../topology/store/store.ts'
import type { VipStatus } from './status.ts'

/** Returns an entry for each VIP. */
export function describeVips(
  store: Reader,
  names: Names,
  causes: Readonly<Record<string, FlowStateCause>> = {},
): readonly VipStatus[] {
  const members = groupBy(store.list('poolMember'), sideOf)
  return store.list('vip').map((vip) => {
    const all = members.get(sideOf(vip)) ?? []
    const flowState = causes[store.get('loadBalancer', vip.loadBalancer)?.router ?? '']
    return {
      id: vip.id,
      ...namesOf(store, vip, names),
      address: vip.address,
      protocol: vip.protocol,
      port: vip.port,
      published: (vip.published ?? []).map(
        ({ hostPort, port }) => `${hostPort}->${port}/${vip.protocol}`,
      ),
      up: isUp(store, vip),
      members: all.length,
      healthyMembers: all.filter(isHealthy).length,
      ...(flowState && { flowState }),
    }
  })
}

/** Returns the pools that cannot serve their VIP, and the containers on this host that have a VIP's address. */
export function findBalancerProblems(
  store: Reader,
  host: string,
  names: Names,
): readonly Problem[] {
  const vips = store.list('vip').filter((vip) => isUp(store, vip) && !isOrchestrated(store, vip))
  if (vips.length === 0) return []
  const members = groupBy(store.list('poolMember'), sideOf)
  const containers = new Map(
    referrers(store, 'endpoint', 'host', host).flatMap(({ id, network, address, address6 }) =>
      [address, address6].flatMap((cidr) =>
        cidr === undefined
          ? []
          : [[`${store.get('network', network)?.router} ${addressOf(cidr)}`, id] as const],
      ),
    ),
  )
  const problems: Problem[] = []
  for (const vip of new Map(vips.map((vip) => [sideOf(vip), vip])).values()) {
    const all = members.get(sideOf(vip)) ?? []
    if (all.some(isHealthy)) continue
    const { loadBalancer: balancer, pool } = namesOf(store, vip, names)
    const failing = all.filter(({ status }) => status === 'inactive').length
    problems.push({ code: 'pool-no-healthy-member', balancer, pool, members: all.length, failing })
  }
  for (const vip of vips) {
    const { address } = vip
    const id = containers.get(`${store.get('loadBalancer', vip.loadBalancer)?.router} ${address}`)
    if (id === undefined) continue
    const other = `a VIP of load balancer ${namesOf(store, vip, names).loadBalancer}`
    problems.push({ code: 'address-duplicate', container: displayName(id, names), address, other })
  }
  return problems
}

function namesOf(store: Reader, vip: Vip, names: Names) {
  const { name, router = vip.loadBalancer } = store.get('loadBalancer', vip.loadBalancer) ?? {}
  return {
    loadBalancer: name ?? store.get('router', router)?.name ?? displayName(router, names),
    pool: store.get('balancerPool', vip.pool)?.name ?? displayName(vip.pool, names),
  }
}

function isUp(store: Reader, vip: Vip): boolean {
  const balancer = store.get('loadBalancer', vip.loadBalancer)
  const isActive = balancer?.adminUp === true && balancer.router !== undefined
  return isActive && vip.adminUp && store.get('balancerPool', vip.pool)?.adminUp === true
}

/** Swarm and Octavia empty their pools on purpose, and show the state of the members to their own users. */
function isOrchestrated(store: Reader, { loadBalancer: id, pool }: Vip): boolean {
  if (isOfService(pool)) return true
  return (findObject(store, 'routers', id) ?? findObject(store, 'loadbalancers', id)) !== undefined
}

function isHealthy({ adminUp, weight, status }: PoolMember): boolean {
  return adminUp && weight > 0 && status !== 'inactive'
}

/** Returns a key for a pool and an address family. A VIP uses only the members of its family. */
function sideOf({ pool, address }: Vip | PoolMember): string {
  return `${pool} ${isIpv6(address)}`
}
