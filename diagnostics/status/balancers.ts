/** The load balancers in the status, and their problems. */
import { findObject } from '../../api/neutron-objects/cloud.ts'
import { displayName, type Names } from '../../names/names.ts'
import type { FlowStateCause } from '../../problems/balancer.ts'
import type { Problem } from '../../problems/index.ts'
import { addressOf, isIpv6 } from '../../topology/cidr.ts'
import { isOfService, isOfSwarm } from '../../topology/generated.ts'
import type { DeadHosts } from '../../topology/liveness.ts'
import { findIdleMembers, idleMembersText, membersOfVip } from '../../topology/member-view.ts'
import type { Vip } from '../../topology/model.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Reader } from '../../topology/store/store.ts'
import type { VipStatus } from './status.ts'

interface Sources {
  readonly store: Reader
  readonly hostId: string
  readonly names: Names
  readonly liveness: Pick<DeadHosts, 'isDead'>
}

/** Returns an entry for each VIP. */
export function describeVips(
  { store, names, liveness }: Sources,
  causes: Readonly<Record<string, FlowStateCause>> = {},
): readonly VipStatus[] {
  return store.list('vip').map((vip) => {
    const all = membersOfVip(store, vip)
    const idle = findIdleMembers(store, all, names, liveness.isDead)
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
      healthyMembers: all.length - idle.length,
      ...(idle.length > 0 && { idleMembers: idle }),
      ...(flowState && { flowState }),
    }
  })
}

/** Returns the pools that cannot serve their VIP, and the containers on this host that have a VIP's address. */
export function findBalancerProblems(sources: Sources): readonly Problem[] {
  const { store, hostId: host, names } = sources
  const vips = store.list('vip').filter((vip) => isUp(store, vip) && !isOrchestrated(store, vip))
  if (vips.length === 0) return []
  const containers = new Map(
    referrers(store, 'endpoint', 'host', host).flatMap(({ id, network, address, address6 }) =>
      [address, address6].flatMap((cidr) =>
        cidr === undefined
          ? []
          : [[`${store.get('network', network)?.router} ${addressOf(cidr)}`, id] as const],
      ),
    ),
  )
  // The VIPs of a pool that have one address family share their members.
  const sides = new Map(vips.map((vip) => [`${vip.pool} ${isIpv6(vip.address)}`, vip]))
  const problems = [...sides.values()].flatMap((vip) => findPoolProblem(sources, vip) ?? [])
  for (const vip of vips) {
    const { address } = vip
    const id = containers.get(`${store.get('loadBalancer', vip.loadBalancer)?.router} ${address}`)
    if (id === undefined) continue
    const other = `a VIP of load balancer ${namesOf(store, vip, names).loadBalancer}`
    problems.push({ code: 'address-duplicate', container: displayName(id, names), address, other })
  }
  return problems
}

function findPoolProblem({ store, names, liveness }: Sources, vip: Vip): Problem | undefined {
  const all = membersOfVip(store, vip)
  const idle = findIdleMembers(store, all, names, liveness.isDead)
  const count = (...conditions: readonly string[]) =>
    idle.filter(({ condition }) => conditions.includes(condition)).length
  if (idle.length < all.length || count('starting') > 0) return undefined
  // The pool of a label is empty, or stopping, whenever its service is down on purpose.
  if (isOfService(vip.pool) && count('unhealthy', 'host-down') === 0) return undefined
  const { loadBalancer: balancer, pool } = namesOf(store, vip, names)
  const counts = { members: all.length, failing: count('failing') }
  const named = count('failing', 'drained') < idle.length && { idle: idleMembersText(idle) }
  return { code: 'pool-no-healthy-member', balancer, pool, ...counts, ...named }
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
  if (isOfSwarm(pool)) return true
  return (findObject(store, 'routers', id) ?? findObject(store, 'loadbalancers', id)) !== undefined
}
