/**
 * Swarm services in the topology. Docker assigns a service a VIP on each of its networks (`--endpoint-mode
 * vip`) and resolves the service name to it, but balances it only for its overlay driver. On MidoNet
 * networks, the router does (topology/named-vip.ts).
 *
 * A task receives connections while Docker reports it as running, which implies healthy if it has a health
 * check. A task that is shutting down keeps its connections. Ports in ingress mode are published through the
 * VIP on all hosts, on the network through which the tasks reply.
 */
import { isOfSwarm, swarmPrefix } from '../../../topology/generated.ts'
import type { Network, ObjectOf } from '../../../topology/model.ts'
import { referrers } from '../../../topology/referrers.ts'
import type { Draft, Reader } from '../../../topology/store/store.ts'
import type { DockerService, DockerTask } from '../../engine/docker-swarm.ts'
import {
  canPublish,
  deleteServicePool,
  putChanged,
  putServicePool,
  wouldWrite,
} from '../balance/service-pool.ts'

/** The maximum number of a service's pool members. */
export const limits = { tasks: 4096 } as const

/** Returns the id of a service's pool on a network. */
export function poolId(service: string, network: string): string {
  return `${swarmPrefix}${service}:${network}`
}

/** Returns the Swarm networks that have a router. Freed networks are included until their services are removed. */
export function networksServed(reader: Reader): readonly Network[] {
  return reader
    .list('network')
    .filter(({ swarm, router }) => swarm === true && router !== undefined)
}

/** The ids of services and tasks that are missing from Docker's listing. */
export interface Absent {
  readonly services: readonly string[]
  readonly tasks: readonly string[]
}

/** Returns the stored services and tasks that Docker does not list, even as ended. The listing may be incomplete. */
export function findAbsent(reader: Reader, services: readonly DockerService[]): Absent {
  const listed = new Set(services.map(({ id }) => id))
  const tasks = new Set(
    services.flatMap((service) => [...service.tasks.map(({ id }) => id), ...(service.ended ?? [])]),
  )
  const served = reader.list('balancerPool').filter(({ id }) => isOfSwarm(id))
  const pools = new Set(served.filter(({ id }) => listed.has(idOf(id))).map(({ id }) => id))
  const members = reader.list('poolMember').filter(({ pool }) => pools.has(pool))
  const absent = (ids: readonly string[], known: ReadonlySet<string>) => [
    ...new Set(ids.filter((id) => !known.has(id))),
  ]
  return {
    services: absent(
      served.map(({ id }) => idOf(id)),
      listed,
    ),
    tasks: absent(
      members.map(({ id }) => idOf(id)),
      tasks,
    ),
  }
}

/** Extracts the service or task id from the id of a pool or member. */
function idOf(id: string): string {
  return id.split(':')[1] ?? ''
}

/** Returns whether `planServices` would change anything. */
export function needsServices(
  reader: Reader,
  services: readonly DockerService[],
  kept: Kept = nothing,
): boolean {
  return wouldWrite(reader, (draft) => planServices(draft, services, kept))
}

/** The ids of services and tasks that are missing from the listing but may still exist. */
export type Kept = ReadonlySet<string>

const nothing: Kept = new Set()

/**
 * Updates load balancers, VIPs and members to match the services, and deletes those of removed services.
 * Objects whose ids are in `kept` are unchanged.
 */
export function planServices(
  draft: Draft,
  services: readonly DockerService[],
  kept: Kept = nothing,
): void {
  const pools = new Set<string>()
  for (const network of networksServed(draft))
    for (const service of services) {
      const vip = service.virtualIps.find((vip) => vip.network === network.id)
      if (vip === undefined) continue
      restoreNetwork(draft, network.id)
      if (vip.address.includes(':')) continue
      pools.add(putService(draft, network, { ...service, address: vip.address }, kept))
    }
  for (const { id } of draft.list('balancerPool'))
    if (isOfSwarm(id) && !pools.has(id) && !kept.has(idOf(id))) deleteServicePool(draft, id)
}

/** Clears the freed mark. Docker never frees a network that has a service, so the mark was wrong. */
function restoreNetwork(draft: Draft, id: string): void {
  const network = draft.get('network', id)
  if (network?.freed !== true) return
  const { freed: _, ...restored } = network
  draft.put('network', restored)
}

function putService(
  draft: Draft,
  network: Network,
  service: DockerService & { readonly address: string },
  kept: Kept,
): string {
  const { name, address, aliases = [] } = service
  const pool = poolId(service.id, network.id)
  putServicePool(draft, {
    id: pool,
    router: network.router ?? '',
    address,
    names: [name, ...aliases.flatMap((alias) => (alias.network === network.id ? alias.name : []))],
    ports: publishes(draft, network, service) ? service.ports : [],
  })
  const members = service.tasks
    .slice(0, limits.tasks)
    .flatMap((task) => memberOf(task, pool, network.id))
  for (const member of members) putChanged(draft, 'poolMember', member)
  const known = new Set(members.map(({ id }) => id))
  for (const { id } of referrers(draft, 'poolMember', 'balancerPool', pool))
    if (!known.has(id) && !kept.has(idOf(id))) draft.delete('poolMember', id)
  return pool
}

/**
 * Returns whether a network publishes a service's ports. That is the first of its networks with egress to the
 * hosts.
 */
function publishes(reader: Reader, network: Network, { virtualIps }: DockerService): boolean {
  const first = virtualIps
    .map((vip) => reader.get('network', vip.network))
    .find((one) => one?.swarm === true && canPublish(one))
  return first?.id === network.id
}

/** Returns the member for a task, or none if the task has no IPv4 address on the network. */
export function memberOf(
  task: DockerTask,
  pool: string,
  network: string,
): ObjectOf<'poolMember'>[] {
  const address = task.addresses.find((address) => address.network === network)?.address
  if (address === undefined || address.includes(':')) return []
  return [
    {
      id: `${swarmPrefix}${task.id}:${network}`,
      pool,
      address,
      port: 0,
      weight: 1,
      adminUp: !task.ending,
      status: task.running ? 'active' : 'inactive',
    },
  ]
}
