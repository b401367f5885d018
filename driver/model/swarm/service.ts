/**
 * Swarm services in the topology. Docker assigns a service a VIP on each of its networks (`--endpoint-mode
 * vip`) and resolves the service name to it, but balances it only for its overlay driver. On MidoNet
 * networks, the router does:
 *
 *   router ── loadBalancer `swarm:<router>` ── vip, TCP and UDP, all ports
 *                                └── balancerPool `swarm:<service>:<network>` ── a member a task
 *
 * A task receives connections while Docker reports it as running, which implies healthy if it has a health
 * check. A task that is shutting down keeps its connections. Ports in ingress mode are published through the
 * VIP on all hosts, on the network through which the tasks reply.
 */
import { deleteCascading, partsOf } from '../../../topology/cascade.ts'
import { isOfSwarm, swarmPrefix } from '../../../topology/generated.ts'
import type { Kind, Network, ObjectOf } from '../../../topology/model.ts'
import { namedVipOf, vipId } from '../../../topology/named-vip.ts'
import { hostNameSchema } from '../../../topology/schema/field.ts'
import type { Draft, Reader } from '../../../topology/store/store.ts'
import type { DockerService, DockerTask } from '../../engine/docker-swarm.ts'
import { putVipNames } from '../policy/peers.ts'

const protocols = ['tcp', 'udp'] as const

/** Size limits of a service. */
export const limits = {
  /** The maximum number of pool members. */
  tasks: 4096,
  /** The maximum number of published ports for each protocol. */
  ports: 256,
  /** The maximum number of names by which policies can refer to a VIP. */
  names: 32,
} as const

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
  let needed = false
  const write = () => {
    needed = true
  }
  planServices(
    {
      get: (kind, id) => reader.get(kind, id),
      list: (kind) => reader.list(kind),
      put: write,
      delete: write,
      isClaimed: () => false,
      holders: (mark) => reader.holders(mark),
      recordsWith: () => [],
    },
    services,
    kept,
  )
  return needed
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
  for (const { id } of draft.list('balancerPool')) {
    if (!isOfSwarm(id) || pools.has(id) || kept.has(idOf(id))) continue
    putVipNames(draft, namedVipOf(draft, id), undefined)
    deleteCascading(draft, 'balancerPool', id)
  }
  for (const { id } of draft.list('loadBalancer'))
    if (isOfSwarm(id) && partsOf(draft, 'loadBalancer', id).length === 0)
      draft.delete('loadBalancer', id)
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
  const { address } = service
  const pool = poolId(service.id, network.id)
  const before = namedVipOf(draft, pool)
  const names = namesOf(service, network.id)
  const loadBalancer = balancerOf(draft, network.router ?? '')
  const ports = publishes(draft, network, service) ? service.ports : []
  put(draft, 'balancerPool', {
    id: pool,
    loadBalancer,
    adminUp: true,
    ...(names.length > 0 && { peerNames: names }),
  })
  for (const protocol of protocols) {
    const published = ports
      .filter((port) => port.protocol === protocol)
      .slice(0, limits.ports)
      .map(({ hostPort, port }) => ({ hostPort, port }))
    put(draft, 'vip', {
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
  const members = service.tasks
    .slice(0, limits.tasks)
    .flatMap((task) => memberOf(task, pool, network.id))
  for (const member of members) put(draft, 'poolMember', member)
  const known = new Set(members.map(({ id }) => id))
  for (const { id, pool: of } of draft.list('poolMember'))
    if (of === pool && !known.has(id) && !kept.has(idOf(id))) draft.delete('poolMember', id)
  return pool
}

function namesOf({ name, aliases = [] }: DockerService, network: string): string[] {
  const names = [
    name,
    ...aliases.filter((alias) => alias.network === network).map((alias) => alias.name),
  ]
  return [...new Set(names)]
    .filter((name) => hostNameSchema.safeParse(name).success)
    .slice(0, limits.names)
}

/**
 * Returns whether a network publishes a service's ports. That is the first of its networks with egress to the
 * hosts.
 */
function publishes(reader: Reader, network: Network, { virtualIps }: DockerService): boolean {
  return (
    virtualIps.find((vip) => canPublish(reader.get('network', vip.network)))?.network === network.id
  )
}

/** Returns whether MidoNet can serve the published ports of a service through a network. */
export function canPublish(network: Network | undefined): boolean {
  return (
    network?.swarm === true &&
    network.router !== undefined &&
    network.provider === undefined &&
    !network.internal &&
    network.gatewayMode === 'virtual'
  )
}

/** Returns the router's only load balancer, which may be the operator's. Creates it if it does not exist. */
function balancerOf(draft: Draft, router: string): string {
  const found = draft.list('loadBalancer').find((balancer) => balancer.router === router)
  if (found !== undefined) return found.id
  const id = `${swarmPrefix}${router}`
  draft.put('loadBalancer', { id, router, adminUp: true })
  return id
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

function put<K extends Kind>(draft: Draft, kind: K, value: ObjectOf<K>): void {
  const existing = draft.get(kind, value.id)
  if (JSON.stringify(sorted(existing)) !== JSON.stringify(sorted(value))) draft.put(kind, value)
}

function sorted(value: object | undefined): readonly unknown[] {
  return Object.entries(value ?? {}).sort(([a], [b]) => (a < b ? -1 : 1))
}

/** Deletes the load balancer that was created for a router's services. An operator's load balancer is left alone. */
export function removeServices(draft: Draft, router: string): void {
  deleteCascading(draft, 'loadBalancer', `${swarmPrefix}${router}`)
}
