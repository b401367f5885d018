/**
 * The registry through which hosts share container names. Without a Swarm, each engine has a separate network
 * on the shared virtual bridge and resolves only its local containers. Network policies find their peers here too.
 */

import { isDeepStrictEqual } from 'node:util'
import { addressOf } from '../../topology/cidr.ts'
import { mayWriteFormat } from '../../topology/host-format.ts'
import type { DeadHosts } from '../../topology/liveness.ts'
import type { DockerName, Endpoint, Network } from '../../topology/model.ts'
import { labelVipsOn, namedVipsOn } from '../../topology/named-vip.ts'
import { tasksPrefix } from '../../topology/policy/name-scope.ts'
import { deviceMark } from '../../topology/references.ts'
import { marked, referrers } from '../../topology/referrers.ts'
import type { Change, Draft, Reader, Store } from '../../topology/store/store.ts'
import { type Container, provenServiceOf, readListed, type Service } from '../container/record.ts'
import type { ContainerRecords } from '../container/records.ts'
import type { DockerContainer } from '../engine/docker.ts'
import { vipNamesOf } from '../model/balance/label-pool.ts'
import { balancedNetworks } from '../model/network/balancer.ts'
import {
  correctMembers,
  findWrongMembers,
  isNearPolicy,
  networksAround,
  putNames,
} from '../model/policy/peers.ts'
import { putRenamed } from '../model/policy/renamed.ts'
import type { HostEntry } from './hosts-file.ts'
import { NameOwners } from './owners.ts'
import { affectsVipNames } from './vip-names.ts'

const limits = {
  /** The maximum number of objects in a transaction. */
  written: 500,
  names: 32,
} as const

/** The names that both the store and hosts files accept. */
const namePattern = /^[0-9A-Za-z_][0-9A-Za-z_.-]{0,252}$/

/** The store and the id of this host. */
interface HostContext {
  readonly store: Reader
  readonly host: string
}

/**
 * Returns whether a network belongs to a single engine. Docker resolves Swarm networks itself, and
 * attachments.ts resolves CNI networks.
 */
function isEngineNetwork(network: Network | undefined): network is Network {
  return network !== undefined && network.swarm !== true && network.cni === undefined
}

/** Returns this host's networks whose bridge is also used by another host. */
export function sharedNetworks({ store, host }: HostContext): readonly Network[] {
  const isElsewhere = (network: Network) =>
    isEngineNetwork(network) && (network.host ?? host) !== host
  return store
    .list('network')
    .filter((network) => network.host === host && isEngineNetwork(network))
    .filter(({ bridge }) =>
      marked(store, 'network', deviceMark('bridge', bridge)).some(isElsewhere),
    )
}

/** Returns the networks of this host's engine that have a VIP of the label. */
export function vipNetworks({ store, host }: HostContext): readonly Network[] {
  return store
    .list('network')
    .filter((network) => network.cni === undefined && (network.host ?? host) === host)
    .filter(({ bridge }) => labelVipsOn(store, bridge).length > 0)
}

/** Returns this host's networks to which another host could attach by name (driver/model/network/attach.ts). */
export function attachableNetworks({ store, host }: HostContext): readonly Network[] {
  // The first host of a cluster is in a tunnel zone. A joining host needs its names to describe a conflict.
  if (store.list('host').length < 2 && store.list('zoneMember').length === 0) return []
  return store
    .list('network')
    .filter((network) => isEngineNetwork(network) && network.host === host)
}

/** A container on another host. `names` are those that lead to it first. */
export interface RemoteEntry extends HostEntry {
  readonly endpoint: string
  /** The names that another container has taken over. The C library reorders a hosts file, so only DNS has them. */
  readonly laterNames: readonly string[]
  /** The names that it has taken over from this host, and for which it precedes the local container. */
  readonly takenNames: readonly string[]
}

/** Returns the remote containers on each bridge that this host shares, by bridge id. */
export function remoteContainers(
  context: HostContext,
  { isDead }: DeadHosts,
): ReadonlyMap<string, readonly RemoteEntry[]> {
  const { store, host } = context
  const entriesOn = (bridge: string): readonly RemoteEntry[] => {
    const owners = new NameOwners(store, bridge, isDead)
    return marked(store, 'network', deviceMark('bridge', bridge))
      .filter(isEngineNetwork)
      .flatMap(({ id }) => referrers(store, 'endpoint', 'network', id))
      .filter((endpoint) => endpoint.host !== host)
      .sort((a, b) => (a.id < b.id ? -1 : 1))
      .flatMap(({ id, host: owner, address, address6 }) => {
        const stored = store.get('dockerName', id)?.names ?? []
        const answered = stored.filter((name) => !owners.isWithdrawn(name, owner))
        const laterNames = answered.filter((name) => owners.replacementOf(name, owner))
        const names = answered.filter((name) => !laterNames.includes(name))
        const takenNames = names.filter((name) => owners.replacementOf(name, host)?.host === owner)
        // An entry without names would keep its lines.
        if (names.length === 0 && stored.length > 0) return []
        return [address, address6].flatMap((cidr) =>
          cidr ? { address: addressOf(cidr), endpoint: id, names, laterNames, takenNames } : [],
        )
      })
  }
  return new Map(sharedNetworks(context).map(({ bridge }) => [bridge, entriesOn(bridge)]))
}

/** Returns whether a change can affect the names that this host resolves or publishes. */
export function affectsNames({ store, host }: HostContext, change: Change): boolean {
  const { kind, id, value, before } = change
  const isNear = ({ network, host: owner }: Endpoint) => {
    const found = store.get('network', network)
    if (owner === host || found === undefined) return true
    const neighbors = marked(store, 'network', deviceMark('bridge', found.bridge))
    return [...neighbors, ...networksAround(store, found)].some(
      (network) => (network.host ?? host) === host,
    )
  }
  if (affectsVipNames(change)) return true
  // The first other host needs the names and services of all containers.
  if (kind === 'addressGroup' || kind === 'host') return before === undefined
  // The last outdated agent may have gone, so that names can have the current format.
  if (kind === 'hostFormat' || kind === 'hostAlive') return true
  if (kind === 'endpoint')
    return value === undefined
      ? before !== undefined && isNear(before)
      : !!value.policy && isNear(value)
  if (kind !== 'dockerName') return ['network', 'loadBalancer', 'balancerPool'].includes(kind)
  // The deletion of an endpoint or a network is a change of its own.
  const endpoint = store.get('endpoint', id)
  if (endpoint !== undefined) return isNear(endpoint)
  return value !== undefined || before?.host === host || store.get('network', id) !== undefined
}

/** Returns the networks of this host's engine whose containers a policy may name. */
export function policyNetworks({ store, host }: HostContext): readonly Network[] {
  return store
    .list('network')
    .filter(
      (network) =>
        network.cni === undefined &&
        (network.host ?? host) === host &&
        isNearPolicy(store, network),
    )
}

/** Returns whether the aliases of an endpoint are stored. They then follow a rename for as long as it exists. */
export function hasAliases(reader: Reader, endpoint: string): boolean {
  return (reader.get('dockerName', endpoint)?.names.length ?? 0) > 1
}

function namesToStore(names: readonly string[]): string[] {
  return names.filter((name) => namePattern.test(name)).slice(0, limits.names)
}

/** Adds the aliases of a Swarm task's service, which Docker lists only with the service. */
function withServiceAliases(
  reader: Reader,
  id: string,
  names: readonly string[],
): readonly string[] {
  const network = reader.get('network', id)
  const vip = (network ? namedVipsOn(reader, network) : []).find(
    ({ names: [service = ''] }) => names[0]?.startsWith(`${service}.`) && names.includes(service),
  )
  return [...new Set([...names, ...(vip?.names ?? [])])]
}

/** Returns the field that shows a container's service to the other hosts, if there are any. */
function serviceField(reader: Reader, service: Service | undefined): Pick<DockerName, 'service'> {
  const isShared = reader.list('host').length > 1
  return service !== undefined && isShared ? { service } : {}
}

/** The parts of a container that decide about its stored names. */
type Named = Pick<Container, 'networks' | 'service' | 'unproven' | 'swarmService'>

/** Returns the fields by which lists match a container beyond the names that DNS resolves. */
function listedFields(
  container: Named,
  names: readonly string[],
  stored: DockerName | undefined,
  vipNames: readonly string[],
): Pick<DockerName, 'project' | 'otherNames'> {
  // The proof may be missing only because the agent has lost its records.
  if (container.unproven !== undefined) {
    const { project, otherNames = vipNames.length > 0 ? [...vipNames] : undefined } = stored ?? {}
    return { ...(project && { project }), ...(otherNames && { otherNames }) }
  }
  const { name, project } = container.service ?? {}
  const shared = names.slice(1).filter((alias) => !/^[0-9a-f]{12}$/.test(alias))
  const tasks = container.swarmService === undefined ? [] : shared
  const otherNames = namesToStore([
    ...(name === undefined || names.includes(name) ? [] : [name]),
    ...vipNames.filter((vip) => vip !== name && !names.includes(vip)),
    ...tasks.map((alias) => tasksPrefix + alias),
  ])
  return { ...(project && { project }), ...(otherNames.length > 0 && { otherNames }) }
}

/**
 * Stores the recorded names that the policies around a network lack, so that they allow the first connection of a
 * joining container. Any name that is missed here arrives with the next pass of sync.ts.
 */
export function putKnownNames(
  draft: Draft,
  {
    host,
    records,
  }: { readonly host: string; readonly records: Pick<ContainerRecords, 'ofEndpoint'> },
  network: Network,
): void {
  if (!isNearPolicy(draft, network)) return
  const unnamed = networksAround(draft, network)
    .flatMap(({ id }) => referrers(draft, 'endpoint', 'network', id))
    .filter((endpoint) => endpoint.host === host && !hasAliases(draft, endpoint.id))
  for (const { id, network: networkId } of unnamed) {
    const container = records.ofEndpoint(id)
    const attachment = container?.networks.find(({ endpoint }) => endpoint === id)
    const names = namesToStore(withServiceAliases(draft, networkId, attachment?.names ?? []))
    const networkNames = namesToStore([attachment?.name ?? ''])
    if (networkNames.length > 0 && draft.get('dockerName', networkId) === undefined)
      putNames(draft, { id: networkId, host, names: networkNames })
    if (container === undefined || names.length === 0) continue
    const listed =
      mayWriteFormat(draft, host) &&
      listedFields(container, names, undefined, vipNamesOf(draft, id))
    const service = serviceField(draft, provenServiceOf(container))
    putNames(draft, { id, host, names, ...service, ...listed })
  }
}

/** Publishes the Docker names of this host's networks and containers for other hosts, policies and load balancers. */
export async function writeNames(
  { store, host }: HostContext & { readonly store: Store },
  networkNames: ReadonlyMap<string, string>,
  containers: Iterable<Named>,
  listed: readonly DockerContainer[],
): Promise<void> {
  const detailed = new Set(
    [sharedNetworks, policyNetworks, vipNetworks]
      .flatMap((list) => list({ store, host }))
      .map(({ id }) => id),
  )
  const needsAliases = (network: string, id: string) =>
    detailed.has(network) || hasAliases(store, id)
  const wanted: DockerName[] = []
  const isCurrent = mayWriteFormat(store, host)
  const want = (id: string, given: readonly string[], service?: Service, container?: Named) => {
    const names = namesToStore(given)
    const stored = store.get('dockerName', id)
    // All hosts of a Swarm network would write its name.
    const owner = store.get('network', id)?.swarm === true ? (stored?.host ?? host) : host
    const { takeovers, isRenamed, project, otherNames } = stored ?? {}
    const kept = { ...(takeovers && { takeovers }), ...(isRenamed && { isRenamed }) }
    const mayList = isCurrent || (project ?? otherNames) !== undefined
    const fields =
      container && mayList && listedFields(container, names, stored, vipNamesOf(store, id))
    const value = { id, host: owner, names, ...serviceField(store, service), ...fields, ...kept }
    if (names.length > 0 && !isDeepStrictEqual(stored, value)) wanted.push(value)
  }
  const others = [
    ...balancedNetworks(store, host),
    ...attachableNetworks({ store, host }),
    // A Swarm's worker lists only the networks of its own tasks.
    ...store.list('network').filter(({ swarm }) => swarm && store.list('host').length > 1),
  ]
  for (const id of new Set([...detailed, ...others.map((network) => network.id)]))
    want(id, [networkNames.get(id) ?? ''])
  for (const container of containers)
    for (const { id, endpoint, names } of container.networks)
      if (needsAliases(id, endpoint) && store.get('endpoint', endpoint) !== undefined)
        want(endpoint, withServiceAliases(store, id, names), provenServiceOf(container), container)
  // Swarm containers and networks joined only by a router are included, because traces and flows show names.
  for (const container of store.list('host').length > 1 ? listed : [])
    for (const { id, network } of container.endpoints)
      if (!needsAliases(network, id) && store.get('endpoint', id)?.host === host)
        want(id, [container.name], readListed(container).service)
  // Names do not reference their object, so they can outlast it, as after a restore.
  const orphaned = store
    .list('dockerName')
    .filter((name) => name.host === host && !isNamed(store, name.id))
    .map(({ id }) => id)
  while (wanted.length + orphaned.length > 0) {
    const values = wanted.splice(0, limits.written)
    const ids = orphaned.splice(0, limits.written)
    await store.transact((draft) => {
      for (const value of values) if (isNamed(draft, value.id)) replaceNames(draft, value)
      for (const id of ids) if (!isNamed(draft, id)) draft.delete('dockerName', id)
    })
  }
  if (store.list('host').length > 1 && findWrongMembers(store, host).length > 0)
    await store.transact((draft) => correctMembers(draft, host))
}

function replaceNames(draft: Draft, value: DockerName): void {
  const endpoint = draft.get('endpoint', value.id)
  const [before = value.names[0]] = draft.get('dockerName', value.id)?.names ?? []
  if (endpoint !== undefined && before !== value.names[0] && mayWriteFormat(draft, value.host))
    putRenamed(draft, endpoint, value)
  else putNames(draft, value)
}

function isNamed(reader: Reader, id: string): boolean {
  return reader.get('endpoint', id) !== undefined || reader.get('network', id) !== undefined
}
