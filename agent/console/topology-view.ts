/** The console's view of the topology. It uses names, and shows a multi-host network only once. */

import type {
  ContainerView,
  GroupView,
  NetworkView,
  PoolView,
  TopologyView,
} from '../../api/console-view.ts'
import { etagOf } from '../../api/etag.ts'
import { isOfService } from '../../driver/model/service.ts'
import { displayName, type Names } from '../../text/names.ts'
import { groupBy } from '../../topology/group-by.ts'
import type { Rule } from '../../topology/model.ts'
import type { Reader } from '../../topology/store/store.ts'
import { vtepName } from '../../topology/vtep.ts'
import { describeCondition } from '../flows/deny-reason.ts'

const collator = new Intl.Collator('en', { numeric: true })
const byName = (a: { name: string }, b: { name: string }) => collator.compare(a.name, b.name)

/** Builds the view. */
export function viewTopology(reader: Reader, names: Names): TopologyView {
  const networks = viewNetworks(reader, names)
  const balancers = new Map(reader.list('loadBalancer').map(({ router, id }) => [router, id]))
  return {
    networks,
    containers: viewContainers(reader, names, networks),
    groups: viewGroups(reader),
    pools: viewPools(reader),
    routers: reader.list('router').map(({ id, name = displayName(id, names) }) => ({
      id,
      name,
      balancer: balancers.get(id),
    })),
    addressGroups: reader.list('addressGroup').map(({ id, name = id }) => ({ id, name })),
  }
}

function finder<T>(all: readonly T[], keyOf: (one: T) => string): (key: string) => readonly T[] {
  const groups = groupBy(all, keyOf)
  return (key) => groups.get(key) ?? []
}

/** Returns one network for each bridge, sorted by name. */
export function viewNetworks(reader: Reader, names: Names): readonly NetworkView[] {
  const networksOn = finder(reader.list('network'), ({ bridge }) => bridge)
  const switchesOn = finder(reader.list('vtepPort'), ({ bridge }) => bridge)
  const gatewaysOn = finder(
    reader.list('port').filter((port) => port.kind === 'router'),
    ({ peer = '' }) => {
      const link = reader.get('port', peer)
      return link?.kind === 'bridge' ? link.bridge : ''
    },
  )
  const views = reader.list('bridge').map(({ id, name }) => {
    const networks = networksOn(id)
    const subnets = networks.flatMap((one) => [...one.subnets, ...one.subnets6])
    return {
      id,
      name: networks.flatMap((one) => names.get(one.id) ?? [])[0] ?? name ?? id.slice(0, 12),
      subnets: [...new Set(subnets.map(({ subnet }) => subnet))],
      routers: [...new Set(gatewaysOn(id).map(({ router }) => router))],
      hasWayOut: networks.some(({ internal }) => !internal),
      switches: switchesOn(id)
        .flatMap(({ vtep }) => reader.get('vtep', vtep) ?? [])
        .map(vtepName),
    }
  })
  return views.sort(byName)
}

function viewContainers(
  reader: Reader,
  names: Names,
  networks: readonly NetworkView[],
): readonly ContainerView[] {
  const places = new Map(networks.map(({ id }, at) => [id, at]))
  const views = reader.list('binding').flatMap(({ id, host, interface: link }) => {
    const [port, endpoint] = [reader.get('port', id), reader.get('endpoint', id)]
    if (port?.kind !== 'bridge') return []
    return {
      name: names.get(id) ?? link,
      network: places.get(port.bridge) ?? 0,
      host: reader.get('host', host)?.name ?? host,
      addresses: (port.stations ?? []).flatMap((one) => [
        ...one.addresses,
        ...(one.addresses6 ?? []),
      ]),
      published: (endpoint?.publications ?? []).map(
        (one) => `${one.hostPort} → ${one.port}/${one.protocol}`,
      ),
      groups: endpoint?.securityGroups ?? [],
    }
  })
  return views.sort((a, b) => a.network - b.network || byName(a, b))
}

/** Lists the security groups: every named chain that is not the filter of a device. */
function viewGroups(reader: Reader): readonly GroupView[] {
  const devices = [...reader.list('port'), ...reader.list('router'), ...reader.list('bridge')]
  const filters = new Set(devices.flatMap((one) => [one.inboundChain, one.outboundChain]))
  const rulesOf = finder(reader.list('rule'), ({ chain }) => chain)
  const memberships = reader.list('endpoint').flatMap(({ securityGroups = [] }) => securityGroups)
  const membersOf = finder(
    memberships.flatMap((name) => [name, `${name}-out`]),
    (name) => name,
  )
  const views = reader.list('chain').flatMap(({ id, name, observes = false }) => {
    if (name === undefined || filters.has(id)) return []
    const rules = rulesOf(id)
      .map((rule) => ({ id: rule.id, position: rule.position, text: describeRule(reader, rule) }))
      .sort((a, b) => a.position - b.position)
    return { id, name, observes, members: membersOf(name).length, rules }
  })
  return views.sort(byName)
}

function describeRule(reader: Reader, { action, condition = {} }: Rule): string {
  const worded = ['protocol', 'dstPorts', 'src', 'dst', 'srcGroup', 'dstGroup', 'invert']
  const others = Object.keys(condition).filter((field) => !worded.includes(field))
  const parts = [
    describeCondition(reader, condition),
    others.length > 0 ? `matching ${others.join(', ')}` : '',
  ]
  return `${action.kind} ${parts.join(' ').trim() || 'everything'}`
}

function viewPools(reader: Reader): readonly PoolView[] {
  const membersOf = finder(reader.list('poolMember'), ({ pool }) => pool)
  const vipsOf = finder(reader.list('vip'), ({ pool }) => pool)
  const place = ({ address, port }: { address: string; port: number }) =>
    port === 0 ? address : `${address}:${port}`
  const views = reader.list('balancerPool').map(({ id, name }) => ({
    id,
    name: name ?? vipsOf(id).map(place)[0] ?? id.slice(0, 12),
    isOfSwarm: isOfService(id),
    members: membersOf(id).map((one) => ({
      id: one.id,
      text: place(one),
      state: one.adminUp ? (one.status ?? 'active') : 'down',
    })),
    vips: vipsOf(id).map((vip) => ({
      id: vip.id,
      etag: etagOf(vip),
      text: `${vip.protocol} ${place(vip)}`,
      port: vip.port,
      published: vip.published ?? [],
    })),
  }))
  return views.sort(byName)
}
