/** The containers, networks, security groups and load balancers of the cluster, under the names that users know. */

import { etagOf } from '../../api/etag.ts'
import type {
  BalancerSummary,
  ChainSummary,
  ContainerRef,
  ContainerSummary,
  EndpointSummary,
  GroupSummary,
  NetworkSummary,
  PoolSummary,
} from '../../api/inspect-view.ts'
import { type Selector, serviceFields } from '../../driver/container/select.ts'
import { portBindingsOf } from '../../driver/model/ports/port-binding.ts'
import { networkEgress } from '../../gateway/uplink/egress.ts'
import { displayName, type Names } from '../../names/names.ts'
import { compare } from '../../text/order.ts'
import { addressOf, canonicalAddress, withPort } from '../../topology/cidr.ts'
import { addressesOfEndpoint } from '../../topology/endpoint.ts'
import { isOfService, isOfSwarm } from '../../topology/generated.ts'
import { groupBy } from '../../topology/group-by.ts'
import { hostNamer } from '../../topology/host-name.ts'
import type { DeadHosts } from '../../topology/liveness.ts'
import { shownCondition, stateOf } from '../../topology/member-view.ts'
import type { Binding, Chain, HealthMonitor, Network, PoolMember } from '../../topology/model.ts'
import { deviceMark } from '../../topology/references.ts'
import { marked, referrers } from '../../topology/referrers.ts'
import { isOfServicePort } from '../../topology/service-port.ts'
import type { Reader } from '../../topology/store/store.ts'
import { vtepName } from '../../topology/vtep.ts'
import { freeAddressesOf } from './free-addresses.ts'
import { rulesByChain } from './policy.ts'
import { formatPublished } from './published.ts'
import { describeRule, isCatchAll } from './rule-text.ts'

/** The objects of the cluster. Each list is sorted by name. */
export interface ClusterInventory {
  /** The name of this host, as in `ContainerRef`. */
  readonly host: string
  readonly networks: readonly NetworkSummary[]
  readonly containers: readonly ContainerSummary[]
  readonly groups: readonly GroupSummary[]
  readonly balancers: readonly BalancerSummary[]
}

const byName = (a: { name: string | undefined }, b: { name: string | undefined }) =>
  compare(a.name ?? '', b.name ?? '')

type Services = Pick<Selector, 'serviceOf'>

/** Builds the inventory as the host `hostId` sees it. */
export function listInventory(
  reader: Reader,
  names: Names,
  hostId: string,
  services: Services,
  isDead: DeadHosts['isDead'] = () => false,
): ClusterInventory {
  const networks = listNetworks(reader, names, hostId)
  const networkNames = new Map(networks.map(({ id, name }) => [id, name]))
  const containers = listContainers(reader, names, services, reader.list('binding'), (id) =>
    networkNames.get(id),
  )
  return {
    host: hostNamer(reader)(hostId),
    networks,
    containers,
    groups: listGroups(reader, names, containers),
    balancers: listBalancers(reader, names, { networks, containers }, isDead),
  }
}

/** Lists the containers of all hosts or of one. It reads nothing else of the cluster. */
export function listContainersOf(
  reader: Reader,
  names: Names,
  hostId: string,
  services: Services,
  isAll: boolean,
): readonly ContainerSummary[] {
  const bindings = isAll ? reader.list('binding') : referrers(reader, 'binding', 'host', hostId)
  const known = new Map<string, string>()
  return listContainers(reader, names, services, bindings, (id) => {
    const networks = () => localFirst(marked(reader, 'network', deviceMark('bridge', id)), hostId)
    const name = known.get(id) ?? bridgeName(reader, names, id, networks())
    known.set(id, name)
    return name
  })
}

function localFirst(networks: readonly Network[], hostId: string): readonly Network[] {
  const isLocal = ({ host = hostId }: Network) => Number(host === hostId)
  return networks.toSorted((a, b) => isLocal(b) - isLocal(a))
}

function bridgeName(
  reader: Reader,
  names: Names,
  id: string,
  networks: readonly Network[],
): string {
  const [name] = networks.flatMap((network) => names.get(network.id) ?? [])
  return name ?? reader.get('bridge', id)?.name ?? displayName(id, names)
}

/** Returns a function that lists the containers with an address. Isolated networks may use the same address. */
export function ownerFinder(containers: readonly ContainerSummary[]) {
  const owners = containers.flatMap((container) =>
    container.endpoints.flatMap(({ bridge, addresses }) =>
      addresses.map((address) => ({ container, bridge, address })),
    ),
  )
  return finder(owners, ({ address }) => address)
}

function finder<T>(all: readonly T[], keyOf: (item: T) => string): (key: string) => readonly T[] {
  const groups = groupBy(all, keyOf)
  return (key) => groups.get(key) ?? []
}

function distinct<T>(all: readonly T[]): T[] {
  return [...new Set(all)]
}

function refOf({ name, host }: ContainerRef): ContainerRef {
  return { name, host }
}

/** Returns a router's id and name. */
export function routerRef(reader: Reader, names: Names, id: string) {
  return { id, name: reader.get('router', id)?.name ?? displayName(id, names) }
}

/** Returns one network for each bridge, because the engines of several hosts may share a bridge. */
function listNetworks(reader: Reader, names: Names, hostId: string): readonly NetworkSummary[] {
  const networksOn = finder(localFirst(reader.list('network'), hostId), ({ bridge }) => bridge)
  const switchesOn = finder(reader.list('vtepPort'), ({ bridge }) => bridge)
  const gatewaysOn = finder(
    reader.list('port').filter((port) => port.kind === 'router'),
    ({ peer = '' }) => {
      const link = reader.get('port', peer)
      return link?.kind === 'bridge' ? link.bridge : ''
    },
  )
  const modesOn = new Map(reader.list('host').map(({ id }) => [id, networkEgress(reader, id)]))
  const egressOf = (network: Network) => {
    if (network.internal) return []
    if (network.gatewayMode === 'docker') return ['docker']
    return (modesOn.get(network.host ?? hostId)?.(network) ?? []).map(({ mode }) => mode)
  }
  const bridges = reader.list('bridge').filter(({ id }) => !isOfServicePort(id))
  const summaries = bridges.map(({ id, mtu }) => {
    const networks = networksOn(id)
    const subnets = networks.flatMap((network) => [...network.subnets, ...network.subnets6])
    return {
      id,
      name: bridgeName(reader, names, id, networks),
      subnets: distinct(subnets.map(({ subnet }) => subnet)),
      gateways: distinct(subnets.flatMap(({ gateway }) => (gateway ? addressOf(gateway) : []))),
      freeAddresses: networks[0] ? freeAddressesOf(reader, networks[0]) : [],
      routers: distinct(gatewaysOn(id).map(({ router }) => router)).map((router) =>
        routerRef(reader, names, router),
      ),
      provider: networks[0]?.provider,
      egress: distinct(networks.flatMap(egressOf)),
      mtu: networks[0]?.mtu ?? mtu,
      switches: switchesOn(id)
        .flatMap(({ vtep }) => reader.get('vtep', vtep) ?? [])
        .map(vtepName),
    }
  })
  return summaries.sort(byName)
}

function listContainers(
  reader: Reader,
  names: Names,
  services: Services,
  bindings: readonly Binding[],
  networkNameOf: (bridge: string) => string | undefined,
): readonly ContainerSummary[] {
  const hostName = hostNamer(reader)
  const attached = bindings.flatMap(({ id, host, interface: link }) => {
    const port = reader.get('port', id)
    const endpoint = reader.get('endpoint', id)
    if (port?.kind !== 'bridge' || isOfServicePort(id)) return []
    const addresses = endpoint
      ? addressesOfEndpoint(endpoint)
      : (port.stations ?? []).flatMap((station) => [
          ...station.addresses,
          ...(station.addresses6 ?? []),
        ])
    const portMappings = endpoint?.publications ?? []
    const summary: EndpointSummary = {
      id,
      network: networkNameOf(port.bridge) ?? port.bridge,
      bridge: port.bridge,
      addresses: addresses.map((address) =>
        address.includes(':') ? canonicalAddress(address) : address,
      ),
      published: formatPublished(endpoint ? portBindingsOf(reader, endpoint) : []),
      portMappings,
      groups: endpoint?.securityGroups ?? [],
      ...(endpoint?.policy !== undefined && { lists: endpoint.policy }),
      ...(endpoint?.writtenPolicy !== undefined && { writtenLists: endpoint.writtenPolicy }),
    }
    const container = endpoint
      ? {
          name: displayName(id, names),
          host: hostName(host),
          ...serviceFields(services.serviceOf(endpoint)),
        }
      : { name: link, host: hostName(host), isInterface: true as const }
    return { container, summary }
  })
  return [...groupBy(attached, ({ container }) => `${container.host}\n${container.name}`).values()]
    .flatMap((all) => {
      const endpoints = all.map(({ summary }) => summary)
      endpoints.sort((a, b) => compare(a.network, b.network))
      return all.slice(0, 1).map(({ container }) => ({ ...container, endpoints }))
    })
    .sort((a, b) => byName(a, b) || compare(a.host, b.host))
}

/**
 * Any named chain can serve as a group. Without members, a chain is left out if it has another purpose: it is
 * a filter, the target of a jump, or the outbound chain of a group.
 */
function listGroups(
  reader: Reader,
  names: Names,
  containers: readonly ContainerSummary[],
): readonly GroupSummary[] {
  const devices = [...reader.list('port'), ...reader.list('router'), ...reader.list('bridge')]
  const referenced = new Set([
    ...devices.flatMap((device) => [device.inboundChain, device.outboundChain]),
    ...reader.list('rule').flatMap(({ action }) => (action.kind === 'jump' ? action.chain : [])),
  ])
  const memberships = containers.flatMap((container) =>
    distinct(container.endpoints.flatMap(({ groups }) => groups)).map((group) => ({
      group,
      container,
    })),
  )
  const membersOf = finder(memberships, ({ group }) => group)
  const chainsNamed = finder(reader.list('chain'), ({ name = '' }) => name)
  const addressGroups = new Set(reader.list('addressGroup').map(({ name }) => name))
  const rules = rulesByChain(reader)
  const summarize = ({ id, name = id, observes = false }: Chain): ChainSummary => ({
    id,
    name,
    observes,
    rules: (rules.get(id) ?? []).map((rule) => ({
      id: rule.id,
      position: rule.position,
      text: describeRule(reader, names, rule),
      isCatchAll: isCatchAll(rule),
    })),
  })
  const groups = reader.list('chain').flatMap((chain) => {
    const { id, name } = chain
    if (name === undefined) return []
    const members = membersOf(name).map(({ container }) => refOf(container))
    const isOutbound = /.-out$/.test(name) && chainsNamed(name.slice(0, -4)).length > 0
    if (members.length === 0 && (isOutbound || referenced.has(id))) return []
    const [outbound] = chainsNamed(`${name}-out`)
    return {
      name,
      isUsed: members.length > 0 || outbound !== undefined || addressGroups.has(name),
      members,
      inbound: summarize(chain),
      outbound: outbound && summarize(outbound),
    }
  })
  return groups.sort(byName)
}

function listBalancers(
  reader: Reader,
  names: Names,
  { networks, containers }: Pick<ClusterInventory, 'networks' | 'containers'>,
  isDead: DeadHosts['isDead'],
): readonly BalancerSummary[] {
  const poolsOf = finder(reader.list('balancerPool'), ({ loadBalancer }) => loadBalancer)
  const membersOf = finder(reader.list('poolMember'), ({ pool }) => pool)
  const vipsOf = finder(reader.list('vip'), ({ pool }) => pool)
  const ownersOf = ownerFinder(containers)
  const balancers = reader.list('loadBalancer').map(({ id, name, router, adminUp }) => {
    const attached = networks.filter(({ routers }) =>
      routers.some((candidate) => candidate.id === router),
    )
    const containerOf = ({ address, endpoint, container }: PoolMember) =>
      ownersOf(address).find((owner) =>
        // The last address of a container that has stopped may be another's by now.
        (endpoint ?? container) === undefined
          ? attached.some(({ id }) => id === owner.bridge)
          : owner.container.endpoints.some(({ id }) => id === endpoint),
      )?.container
    const pools = poolsOf(id).map((pool): PoolSummary => {
      const members = membersOf(pool.id).map((member) =>
        summarizeMember(member, shownCondition(reader, member, isDead), containerOf(member)),
      )
      const { peerNames = [] } = pool
      const monitor = reader.get('healthMonitor', pool.healthMonitor)
      return {
        id: pool.id,
        name:
          pool.name ?? peerNames[0] ?? vipsOf(pool.id).map(place)[0] ?? displayName(pool.id, names),
        isUp: pool.adminUp,
        isOfSwarm: isOfSwarm(pool.id),
        isGenerated: isOfService(pool.id),
        names: peerNames,
        monitor: monitor && describeMonitor(monitor),
        vips: vipsOf(pool.id).map((vip) => ({
          id: vip.id,
          etag: etagOf(vip),
          name: vip.name,
          address: vip.address,
          protocol: vip.protocol,
          port: vip.port,
          text: `${vip.protocol} ${place(vip)}`,
          isUp: vip.adminUp,
          published: vip.published ?? [],
        })),
        members: members.sort((a, b) => compare(a.text, b.text)),
      }
    })
    const owner = router === undefined ? undefined : routerRef(reader, names, router)
    return { id, name, router: owner, isUp: adminUp, pools: pools.sort(byName) }
  })
  return balancers.sort(byName)
}

function place({ address, port }: Pick<PoolMember, 'address' | 'port'>): string {
  return port === 0 ? address : withPort(address, port)
}

type MemberSummary = PoolSummary['members'][number]

function summarizeMember(
  member: PoolMember,
  condition: MemberSummary['condition'],
  container: ContainerRef | undefined,
): MemberSummary {
  const { id, address, port, weight, container: follows, copyOf } = member
  return {
    id,
    address,
    port,
    text: place(member),
    container: container && refOf(container),
    weight,
    state: stateOf(member, condition),
    condition,
    ...(follows && { follows }),
    ...(copyOf && { copyOf }),
  }
}

function describeMonitor(monitor: HealthMonitor): string {
  const { name, delaySeconds, timeoutSeconds, maxRetries, adminUp } = monitor
  const failures = `${maxRetries} failure${maxRetries === 1 ? '' : 's'}`
  const check = `TCP check every ${delaySeconds} s, timeout ${timeoutSeconds} s, inactive after ${failures}`
  return `${name === undefined ? '' : `${name}: `}${check}${adminUp ? '' : ' (disabled)'}`
}
