/**
 * The graph of who connects to whom. To stay readable, it combines containers into services, then into networks,
 * and finally leaves out the allowed connections with the fewest packets.
 */
import type { TopologyView } from '../../api/console-view.ts'
import { dnsNamesText, serviceText, verdictText } from '../../api/inspect-text.ts'
import type { Connection, ContainerRef, ContainerSummary, Peer } from '../../api/inspect-view.ts'
import { groupBy } from '../../topology/group-by.ts'
import { linkTo, type Query } from '../address.ts'
import { containerLink } from '../links.tsx'
import { counted } from '../parts.tsx'
import { styleOf } from '../traffic.tsx'
import type { Edge, GraphData, Node } from './graph.tsx'

const limits = {
  nodes: 120,
  edges: 240,
  ports: 3,
  /** Up to this number of arrows, each container has its own box. */
  detailedEdges: 16,
  /** A container chooses the names that it looks up, so further names share one box. */
  dnsNames: 40,
} as const

/** Takes the place of the verdict on the line from a load balancer to a member. */
const membership = 'member'

/** The units that a box can represent. */
export const units = ['container', 'service', 'network'] as const
type Unit = (typeof units)[number]

/** The graph, the unit of its boxes, and the number of flows that it leaves out. */
export interface TrafficGraph extends GraphData {
  readonly unit: Unit
  readonly omitted: number
}

/** The box that represents a peer. */
interface End {
  readonly id: string
  /** The peer's identity among the peers of that box. */
  readonly member: string
  /** The text that selects the box's flows. */
  readonly filter: string
  /** Describes the box, given the number of peers in it. */
  readonly describe: (count: number) => Omit<Node, 'id'>
}

/** The flows between two boxes that have the same verdict. */
type Bundle = readonly { readonly from: End; readonly to: End; readonly flow: Connection }[]

/** Returns the key of a container. */
export function keyOf({ name, host }: ContainerRef): string {
  return `${name}\n${host}`
}

/** Returns a function that finds the endpoint that a peer used. */
export function endpointFinder(topology: TopologyView) {
  const containerOf = containerFinder(topology)
  return (peer: Peer, address: string) => {
    const endpoints = containerOf(peer)?.endpoints
    return endpoints?.find(({ addresses }) => addresses.includes(address)) ?? endpoints?.[0]
  }
}

/** Returns a function that finds the running container of a peer. */
export function containerFinder({ containers }: TopologyView) {
  const byKey = new Map(containers.map((container) => [keyOf(container), container]))
  return (peer: Peer) => (peer.type === 'container' ? byKey.get(keyOf(peer)) : undefined)
}

/** Builds the graph with the unit that `query.by` selects, or else with the smallest unit that fits. */
export function trafficGraph(
  topology: TopologyView,
  connections: readonly Connection[],
  query: Query,
): TrafficGraph {
  const endpointOf = endpointFinder(topology)
  const containerOf = containerFinder(topology)
  const memberships = membershipsOf(topology, connections).filter(
    ({ to }) => !query.container || to === query.container,
  )
  const bundle = (unit: Unit) => {
    const endOf = (peer: Peer, address: string, role: string) =>
      peer.type === 'container'
        ? containerEnd(containerOf(peer) ?? peer, endpointOf(peer, address), unit, query)
        : otherEnd(peer, address, unit, role)
    const named = new Set<string>()
    const ends = [...connections, ...memberships].map((flow) => ({
      from: endOf(flow.client, flow.src, 'client'),
      to: dnsEnd(flow, named) ?? endOf(flow.server, flow.dst, 'server'),
      flow,
    }))
    const bundles = groupBy(ends, ({ from, to, flow }) => [from.id, to.id, flow.verdict].join('\n'))
    return { unit, all: bundles.size, kept: fitting([...bundles.values()]) }
  }
  const wanted = units.find((unit) => unit === query.by)
  let best = bundle(wanted ?? 'container')
  for (const unit of wanted ? [] : units.slice(1)) {
    if (
      best.kept.length === best.all &&
      (best.unit === 'service' || best.all <= limits.detailedEdges)
    )
      break
    const next = bundle(unit)
    // One or two boxes for whole networks would show less than the busiest services do.
    if (unit === 'service' || nodesOf(next.kept).length > 2) best = next
  }
  return {
    unit: best.unit,
    omitted:
      connections.length -
      best.kept.flat().filter(({ flow }) => flow.verdict !== membership).length,
    nodes: nodesOf(best.kept),
    edges: best.kept.flatMap(edgeOf).sort((a, b) => orderOf(a).localeCompare(orderOf(b))),
  }
}

/** Returns a line from each load balancer with traffic to its active members. Flows end at the VIP. */
export function membershipsOf({ balancers }: TopologyView, connections: readonly Connection[]) {
  const byPool = groupBy(
    connections.filter(({ verdict }) => verdict !== 'refused'),
    ({ server }) => (server.type === 'balancer' ? server.pool : ''),
  )
  return balancers
    .flatMap(({ pools }) => pools)
    .flatMap(({ id, members }) => {
      const [flow] = byPool.get(id) ?? []
      return members.flatMap(({ container, address, state }): Connection[] => {
        if (flow === undefined || container === undefined || state !== 'active') return []
        const ends = { client: flow.server, server: { type: 'container', ...container } } as const
        return [
          { ...flow, ...ends, to: container.name, dst: address, verdict: membership, packets: 0 },
        ]
      })
    })
}

function orderOf({ from, to, label }: Edge): string {
  return [from, to, label?.tone].join()
}

/** Selects the bundles that fit the limits: first the denied ones, then those with the most packets. */
function fitting(bundles: readonly Bundle[]): readonly Bundle[] {
  const ranked = bundles.map((bundle) => ({
    bundle,
    denied: Number(!['passed', membership].includes(bundle[0]?.flow.verdict ?? '')),
    packets: packetsOf(bundle),
  }))
  ranked.sort((a, b) => b.denied - a.denied || b.packets - a.packets)
  const kept = [] as Bundle[]
  const ids = new Set<string>()
  for (const { bundle } of ranked) {
    const added = bundle.slice(0, 1).flatMap(({ from, to }) => [from.id, to.id])
    if (kept.length === limits.edges) break
    if (new Set([...ids, ...added]).size > limits.nodes) continue
    for (const id of added) ids.add(id)
    kept.push(bundle)
  }
  return kept
}

function packetsOf(bundle: Bundle): number {
  return bundle.reduce((sum, { flow }) => sum + flow.packets, 0)
}

function nodesOf(bundles: readonly Bundle[]): readonly Node[] {
  const ends = bundles.flat().flatMap(({ from, to }) => [from, to])
  return [...groupBy(ends, ({ id }) => id)]
    .flatMap(([id, all]) => {
      const count = new Set(all.map(({ member }) => member)).size
      return all.slice(0, 1).map(({ describe }) => ({ id, ...describe(count) }))
    })
    .sort((a, b) => a.id.localeCompare(b.id, 'en', { numeric: true }))
}

function containerEnd(
  container: ContainerRef & Pick<ContainerSummary, 'service' | 'project'>,
  endpoint: ReturnType<ReturnType<typeof endpointFinder>>,
  unit: Unit,
  query: Query,
): End {
  const { name, host } = container
  const member = keyOf(container)
  const isChosen = name === query.container
  const single = {
    name,
    note: `on ${host}`,
    kind: isChosen ? 'chosen' : '',
    link: containerLink(container),
  }
  if (unit === 'container' || isChosen)
    return { id: `container ${member}`, member, filter: name, describe: () => single }
  if (unit === 'network' && endpoint !== undefined && endpoint.bridge !== query.network) {
    const link = linkTo('map', { network: endpoint.bridge })
    const describe = (count: number) => ({
      name: endpoint.network,
      kind: 'several',
      link,
      note: `network, ${counted(count, 'container')}`,
    })
    return { id: `network ${endpoint.bridge}`, member, filter: '', describe }
  }
  // Containers that a user has numbered, such as `web1`, share a box like replicas.
  const stem = name.replace(/[-_.]?\d+$/, '') || name
  const service = [container.project, container.service].filter(Boolean).join('-') || stem
  // The filter matches the names of containers.
  const filter = name.startsWith(service) ? service : (container.service ?? stem)
  const link = linkTo('map', { filter, by: 'container' })
  const describe = (count: number) =>
    count === 1
      ? single
      : { name: service, note: counted(count, 'container'), kind: 'several', link }
  return { id: `service ${service}`, member, filter, describe }
}

/** An outside server with a DNS name has its own box. `named` collects the names that have one. */
function dnsEnd(flow: Connection, named: Set<string>): End | undefined {
  const isLookup = flow.protocol === 'dns'
  const name = isLookup ? flow.to : dnsNamesText({ dnsNames: flow.dnsNames?.toSorted() })
  if (flow.server.type !== 'outside' || name === '') return undefined
  if (named.size < limits.dnsNames) named.add(name)
  if (named.has(name)) {
    const box = { name, note: 'DNS name', kind: 'outside' }
    return {
      id: `dns ${name}`,
      member: name,
      filter: flow.dnsNames?.[0] ?? 'dns',
      describe: () => box,
    }
  }
  const describe = (count: number) => ({
    name: 'Other names',
    note: counted(count, 'DNS name'),
    kind: 'outside',
  })
  return { id: 'dns', member: name, filter: 'outside', describe }
}

/** Returns whether a peer is a container that no longer runs. */
export function isRemoved(peer: Peer, address: string): boolean {
  return peer.type === 'other' && address !== '' && peer.name !== address
}

function otherEnd(peer: Peer, address: string, unit: Unit, role: string): End {
  const { name } = peer
  if (peer.type === 'balancer') {
    const box = { name, note: 'load balancer', kind: 'device', link: linkTo('balancers') }
    return { id: `balancer ${peer.id} ${name}`, member: name, filter: name, describe: () => box }
  }
  if (peer.type === 'host') {
    const box = { name, note: 'host', kind: 'outside', link: linkTo('hosts') }
    return { id: `host ${role} ${name}`, member: name, filter: 'host', describe: () => box }
  }
  const addresses = (count: number) => (count === 1 ? address : `${count} addresses`)
  // Separate boxes for outside clients and servers keep the arrows in one direction.
  if (peer.type === 'outside') {
    const describe = (count: number) => ({
      name: role === 'client' ? 'Outside clients' : 'Outside',
      note: addresses(count),
      kind: 'outside',
    })
    return { id: `outside ${role}`, member: address, filter: 'outside', describe }
  }
  if (peer.type === 'gateway') {
    const describe = (count: number) => ({
      name: 'Gateway',
      note: addresses(count),
      kind: 'device',
    })
    return { id: `gateway ${role}`, member: address, filter: 'gateway', describe }
  }
  const note = address === '' ? 'many addresses' : name === address ? 'no container' : 'not running'
  const describe = (count: number) =>
    count === 1
      ? { name, note, kind: 'outside' }
      : { name: 'Not running', note: addresses(count), kind: 'outside' }
  if (unit === 'container') return { id: `other ${name}`, member: name, filter: name, describe }
  return { id: `other ${role}`, member: name, filter: '', describe }
}

function edgeOf(bundle: Bundle): readonly Edge[] {
  const flows = bundle.map(({ flow }) => flow)
  const services = [...groupBy(flows, serviceText).values()]
    .flatMap((same) => same.slice(0, 1))
    .sort((a, b) => a.protocol.localeCompare(b.protocol) || a.port - b.port)
  const ports = services
    .slice(0, limits.ports)
    .map((one, at) => (one.protocol === services[at - 1]?.protocol ? one.port : serviceText(one)))
  const more = services.length > limits.ports ? ` +${services.length - limits.ports}` : ''
  const causes = [
    ...new Set(flows.flatMap(({ cause, allowedBy }) => cause || allowedBy || [])),
  ].slice(0, limits.ports)
  return bundle.slice(0, 1).map(({ from, to, flow }) => {
    if (flow.verdict === membership) return { from: from.id, to: to.id }
    const { tone, sign } = styleOf(flow.verdict)
    const summary = `${verdictText(flow)}, ${counted(packetsOf(bundle), 'packet')}`
    const filter = [...new Set([from.filter, to.filter])].join(' ').trim()
    const label = {
      text: `${from.id === to.id ? '↻ ' : ''}${sign}${ports.join(', ')}${more}`,
      tone,
      title: [summary, ...causes].join('\n'),
      link: linkTo('flows', { filter, verdict: flow.verdict === 'passed' ? 'allowed' : 'denied' }),
    }
    return { from: from.id, to: to.id, label }
  })
}
