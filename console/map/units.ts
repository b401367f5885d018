/** The units of the traffic map: services within their applications, domains, and the other kinds of peers. */
import { getDomain } from 'tldts-icann'
import type { TopologyView } from '../../api/console-view.ts'
import { namesOf } from '../../api/inspect-text.ts'
import type { Connection, ContainerSummary, FlowContainer, Peer } from '../../api/inspect-view.ts'
import { groupBy } from '../../topology/group-by.ts'
import type { Query } from '../address.ts'
import { matcher } from '../parts.tsx'
import { keyOf } from '../peers.ts'
import type { Node } from './model.ts'

/** More containers than this without a project are combined by their numbers, and then by their networks. */
const looseMax = 16

/** What one box stands for, unless it is collapsed into a larger one. */
export interface Unit extends Pick<Node, 'id' | 'name' | 'kind'> {
  /** The Compose project, stack or network whose frame contains it. */
  readonly application?: string | undefined
  readonly containers?: readonly ContainerSummary[]
  readonly isDomain?: true
}

/** A connection between two units. Without a flow, it leads from a load balancer to a member. */
export interface Link {
  readonly from: Unit
  readonly to: Unit
  readonly flow?: Connection
}

/** Returns the unit of each running container, by its key. */
export function serviceUnits(
  { containers }: TopologyView,
  query: Query,
): ReadonlyMap<string, Unit> {
  const loose = containers.filter(({ project }) => project === undefined)
  const serviceOf = ({ name, service }: ContainerSummary) => {
    if (query.by === 'container' || name === query.container) return name
    return service ?? ((loose.length > looseMax && name.replace(/[-_.]?\d+$/, '')) || name)
  }
  const isCrowded = new Set(loose.map(serviceOf)).size > looseMax
  const applicationOf = ({ project, endpoints }: ContainerSummary) =>
    query.by === 'network' || (project === undefined && isCrowded) ? endpoints[0]?.network : project
  const idOf = (container: ContainerSummary) =>
    [
      applicationOf(container),
      serviceOf(container),
      ...(query.by === 'container' ? [container.host] : []),
    ].join('/')
  const entries = [...groupBy(containers, idOf)].flatMap(([id, replicas]) =>
    replicas.map((container): [string, Unit] => [
      keyOf(container),
      {
        id,
        name: serviceOf(container),
        kind: '',
        application: applicationOf(container),
        containers: replicas,
      },
    ]),
  )
  return new Map(entries)
}

/** Returns the links of some connections. Flows end at a VIP, so those to its active members are added. */
export function linksOf(
  { balancers }: TopologyView,
  services: ReadonlyMap<string, Unit>,
  connections: readonly Connection[],
  query: Query,
): readonly Link[] {
  const running = new Map([...services.values()].map((unit) => [unit.id, unit]))
  const pools = new Map(
    balancers.flatMap((balancer) => balancer.pools).map((pool) => [pool.id, pool]),
  )
  const membersOf = (pool: string) =>
    (pools.get(pool)?.members ?? []).flatMap(({ container, state }) =>
      container && state === 'active' ? (services.get(keyOf(container)) ?? []) : [],
    )
  const unitOf = (peer: Peer, role: 'client' | 'server', recorded: FlowContainer | undefined) => {
    const former = peer.type === 'other' ? formerUnit(peer, recorded, query) : undefined
    if (former !== undefined) return running.get(former.id) ?? former
    if (peer.type === 'container') return services.get(keyOf(peer)) ?? otherUnit(peer, role)
    // The VIP of a service is the service.
    const tasks =
      peer.type === 'balancer' && pools.get(peer.pool)?.isGenerated ? membersOf(peer.pool) : []
    return (new Set(tasks.map(({ id }) => id)).size === 1 && tasks[0]) || otherUnit(peer, role)
  }
  return connections.flatMap((flow): Link[] => {
    const { client, server, verdict, isUnattributed } = flow
    // The names of the address have their own links.
    if (isUnattributed) return []
    const from = unitOf(client, 'client', flow.fromContainer)
    const domains = domainUnits(flow, query)
    if (domains.length > 0) return domains.map((to) => ({ from, to, flow }))
    const to = unitOf(server, 'server', flow.toContainer)
    const members =
      server.type === 'balancer' && verdict !== 'refused' ? membersOf(server.pool) : []
    return [{ from, to, flow }, ...members.map((member) => ({ from: to, to: member }))]
  })
}

/** Returns the unit of a service whose container has exited. */
function formerUnit(
  peer: Peer,
  recorded: FlowContainer | undefined,
  { by }: Query,
): Unit | undefined {
  if (recorded?.service === undefined) return undefined
  const name = by === 'container' ? peer.name : recorded.service
  const application = by === 'network' ? recorded.network : recorded.project
  return { id: [application, name].join('/'), name, kind: '', application }
}

/** A connection may have been for any name of its address. A filter that matches some of them selects those. */
function domainUnits(flow: Connection, { filter }: Query): readonly Unit[] {
  const { server, protocol, to } = flow
  if (server.type !== 'outside') return []
  const names = protocol === 'dns' ? [to] : namesOf(flow)
  const matching = names.filter((name) => matcher(filter)(name))
  const domains = (matching.length > 0 ? matching : names).map(
    (name) => getDomain(name, { validateHostname: false }) ?? name,
  )
  return [...new Set(domains)]
    .sort()
    .map((name) => ({ id: `domain:${name}`, name, kind: 'outside', isDomain: true }))
}

/** Separate boxes for external clients and servers keep the arrows in one direction. */
function otherUnit(peer: Peer, role: 'client' | 'server'): Unit {
  switch (peer.type) {
    case 'balancer':
      return { id: `balancer:${peer.id}:${peer.name}`, name: peer.name, kind: 'device' }
    case 'host':
      return { id: `host:${role}:${peer.name}`, name: `Host ${peer.name}`, kind: 'outside' }
    case 'outside':
      return { id: `outside:${role}`, name: `Outside ${role}s`, kind: 'outside' }
    case 'gateway':
      return { id: `gateway:${role}`, name: 'Gateway', kind: 'device' }
    default:
      return { id: `other:${role}`, name: 'No container', kind: 'outside' }
  }
}
