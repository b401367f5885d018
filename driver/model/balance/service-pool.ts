/** The objects of a service's VIP (topology/named-vip.ts). Swarm's services and the VIP label both store them here. */
import { isDeepStrictEqual } from 'node:util'
import { deleteCascading, partsOf } from '../../../topology/cascade.ts'
import { isOfService, isOfSwarm, labelPrefix, swarmPrefix } from '../../../topology/generated.ts'
import type {
  BalancerPool,
  Kind,
  LoadBalancer,
  Network,
  ObjectOf,
  PoolMember,
} from '../../../topology/model.ts'
import { namedVipOf, vipId } from '../../../topology/named-vip.ts'
import { referrers } from '../../../topology/referrers.ts'
import { hostNameSchema } from '../../../topology/schema/field.ts'
import type { Draft, Reader } from '../../../topology/store/store.ts'
import { putVipNames } from '../policy/peers.ts'

/** Size limits of a service. */
export const limits = {
  /** The maximum number of published ports for each protocol. */
  ports: 256,
  /** The maximum number of names by which policies can refer to a VIP. */
  names: 32,
} as const

const protocols = ['tcp', 'udp'] as const

/** A port of all hosts that leads to a port of the members. */
export type Publication = NonNullable<PoolMember['published']>[number]

/** A service on one network, without its members. */
export interface ServicePool extends Pick<BalancerPool, 'id' | 'label'> {
  readonly router: string
  readonly address: string
  readonly names: readonly string[]
  /** Those of other protocols than TCP and UDP are ignored. */
  readonly ports: readonly (Omit<Publication, 'protocol'> & { readonly protocol: string })[]
}

/** Stores the pool and the VIPs of a service, and adds the address to the groups of its names. */
export function putServicePool(draft: Draft, service: ServicePool): void {
  const { id: pool, label, address } = service
  const before = namedVipOf(draft, pool)
  const names = [...new Set(service.names)]
    .filter((name) => hostNameSchema.safeParse(name).success)
    .slice(0, limits.names)
  const loadBalancer = balancerOf(draft, service)
  putChanged(draft, 'balancerPool', {
    id: pool,
    loadBalancer,
    adminUp: true,
    ...(names.length > 0 && { peerNames: names }),
    ...(label && { label }),
  })
  for (const protocol of protocols) {
    const published = service.ports
      .filter((port) => port.protocol === protocol)
      .slice(0, limits.ports)
      .map(({ hostPort, port }) => ({ hostPort, port }))
    putChanged(draft, 'vip', {
      id: vipId(pool, protocol),
      loadBalancer,
      pool,
      address,
      protocol,
      port: 0,
      persistence: 'none',
      ...(published.length > 0 && { published }),
      adminUp: true,
    })
  }
  putVipNames(draft, before, namedVipOf(draft, pool))
}

/** Deletes a service's pool with its VIPs and members. A generated load balancer goes with its last pool. */
export function deleteServicePool(draft: Draft, id: string): void {
  const balancer = draft.get('balancerPool', id)?.loadBalancer ?? ''
  putVipNames(draft, namedVipOf(draft, id), undefined)
  deleteCascading(draft, 'balancerPool', id)
  if (isOfService(balancer) && partsOf(draft, 'loadBalancer', balancer).length === 0)
    draft.delete('loadBalancer', balancer)
}

/** Returns the router's only load balancer, which may be the operator's. Creates it if it does not exist. */
function balancerOf(draft: Draft, { id: pool, router }: ServicePool): string {
  const [found] = referrers(draft, 'loadBalancer', 'router', router)
  if (found !== undefined) return found.id
  const id = `${isOfSwarm(pool) ? swarmPrefix : labelPrefix}${router}`
  draft.put('loadBalancer', { id, router, adminUp: true })
  return id
}

/** Deletes the pools of a router's generated load balancer. It goes too, unless a user has added a pool to it. */
export function removeServices(draft: Draft, router: string): void {
  for (const { id } of generatedBalancers(draft, router))
    for (const pool of referrers(draft, 'balancerPool', 'loadBalancer', id))
      if (isOfService(pool.id)) deleteServicePool(draft, pool.id)
}

/** Replaces a router's generated load balancer with a user's, which takes its pools. */
export function replaceBalancer(draft: Draft, heir: LoadBalancer): void {
  for (const { id } of generatedBalancers(draft, heir.router)) {
    moveParts(draft, id, heir.id)
    draft.delete('loadBalancer', id)
  }
  draft.put('loadBalancer', heir)
}

function generatedBalancers(reader: Reader, router: string | undefined): readonly LoadBalancer[] {
  return referrers(reader, 'loadBalancer', 'router', router).filter(({ id }) => isOfService(id))
}

function moveParts(draft: Draft, from: string, loadBalancer: string): void {
  for (const kind of ['balancerPool', 'vip'] as const)
    for (const part of referrers(draft, kind, 'loadBalancer', from))
      draft.put(kind, { ...part, loadBalancer })
}

/** Returns whether the ports of a VIP can be published through a network. */
export function canPublish(network: Network | undefined): boolean {
  return (
    network?.router !== undefined &&
    network.provider === undefined &&
    !network.internal &&
    network.gatewayMode === 'virtual'
  )
}

/** Stores an object unless the store has it already, so that `wouldWrite` finds only real changes. */
export function putChanged<K extends Kind>(draft: Draft, kind: K, value: ObjectOf<K>): void {
  if (!isDeepStrictEqual(draft.get(kind, value.id), value)) draft.put(kind, value)
}

const written = new Error('the plan has written')

/** Returns whether a plan would change anything. In a cluster, a transaction takes the turn of the other hosts. */
export function wouldWrite(reader: Reader, plan: (draft: Draft) => void): boolean {
  const write = () => {
    throw written
  }
  try {
    plan({
      get: (kind, id) => reader.get(kind, id),
      list: (kind) => reader.list(kind),
      put: write,
      delete: write,
      isClaimed: () => false,
      holders: (mark) => reader.holders(mark),
      recordsWith: () => [],
    })
    return false
  } catch (error) {
    if (error === written) return true
    throw error
  }
}
