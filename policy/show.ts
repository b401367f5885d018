/** The policies in force, with the current members of each entry. */

import type { WrittenLists } from '../api/plan.ts'
import type { EntryInForce, PolicyInForce } from '../api/policy.ts'
import type { Exposure } from '../driver/container/exposure.ts'
import { type Selector, serviceFields } from '../driver/container/select.ts'
import { networksAround } from '../driver/model/policy/peers.ts'
import type { RunningContainer } from '../driver/reconcile/inventory.ts'
import { findForeignProblems, findListProblems } from '../driver/reconcile/policy-problems.ts'
import { jobOfNetwork } from '../names/job.ts'
import { displayName, type Names } from '../names/names.ts'
import { formatProblem, type Problem } from '../problems/index.ts'
import { compare } from '../text/order.ts'
import { completeGroup } from '../topology/address-group.ts'
import { addressOf } from '../topology/cidr.ts'
import { addressesOfEndpoint } from '../topology/endpoint.ts'
import { hostNamer } from '../topology/host-name.ts'
import type { Endpoint, Network } from '../topology/model.ts'
import { containerPeerOf, type Direction, type Peer, parseEntry } from '../topology/policy/entry.ts'
import { hostGroupId } from '../topology/policy/ids.ts'
import { findBypassed, hasLongList, sharedEntriesOf } from '../topology/policy/in-force.ts'
import { referencesIn } from '../topology/policy/list.ts'
import { checkedPortsOf } from '../topology/policy/name-check.ts'
import { peerGroupsOf, resolvePeer } from '../topology/policy/name-scope.ts'
import { localityOf, mayOpen, patternsMatching } from '../topology/policy/names.ts'
import { storedListOf } from '../topology/policy/stored.ts'
import { referrers } from '../topology/referrers.ts'
import type { Reader } from '../topology/store/store.ts'
import type { Lookups, ResolvedName } from './dns/lookups.ts'

/** The number of matches that are listed for one entry. */
const matchesMax = 64

/** The sources of the listing. */
export interface ShowDependencies {
  readonly reader: Reader
  readonly hostId: string
  readonly names: Names
  readonly selector: Selector
  readonly lookups: Pick<Lookups, 'resolvedBy'>
  /** Returns the addresses of the host's interfaces in CIDR notation. */
  readonly hostAddresses: () => readonly string[]
  /** Returns the running containers of this host, on the networks of all drivers. */
  readonly containers: () => readonly RunningContainer[]
  /** Returns whether Docker lists a network with this driver, even if the store lacks it. */
  readonly isOwnNetwork: (id: string) => boolean
  /** The decisions about those containers by id, and the problems of their interfaces of other drivers. */
  readonly exposures: ReadonlyMap<string, Exposure>
  readonly closuresOf: (container: string) => readonly Problem[]
  /** Returns the entries that an amendment has added to the labels of a local endpoint's container. */
  readonly unlabelledOf?: (endpoint: string) => WrittenLists | undefined
}

/** An entry with the meaning of its name. */
export interface ShownEntry extends EntryInForce {
  /** The project to which the name is limited, because the entry names it or because it is the container's own. */
  readonly project?: string
}

/** A policy with its difference from the container's labels. */
export interface ShownPolicy extends PolicyInForce {
  readonly ingress?: readonly ShownEntry[]
  readonly egress?: readonly ShownEntry[]
  /** For each amended list, the entries that the label lacks. Only the container's host knows them. */
  readonly unlabelled?: WrittenLists
}

type Matches = NonNullable<EntryInForce['matches']>

/** Lists the policies of the cluster, or of a container, service or network. @throws ApiError code `NOT_FOUND` */
export function listPolicies(
  dependencies: ShowDependencies,
  name?: string,
): readonly ShownPolicy[] {
  const { reader, names, selector } = dependencies
  const hostName = hostNamer(reader)
  const owners = new Map<string, ReadonlyMap<string, string>>()
  const containers = dependencies.containers()
  const foreign = listForeign(dependencies, containers, name)
  const unfiltered = new Set(
    containers.flatMap(({ id, endpoints: own }) =>
      own.flatMap((endpoint) =>
        stateOf(dependencies, id, endpoint.networkName) ? endpoint.id : [],
      ),
    ),
  )
  const endpoints =
    name === undefined
      ? reader
          .list('endpoint')
          .filter((one) => unfiltered.has(one.id) || (one.policy ?? findBypassed(reader, one)))
      : select(dependencies, name, foreign.length > 0)
  const configs = new Map(
    containers.flatMap(({ endpoints: own, config }) => own.map(({ id }) => [id, config])),
  )
  const policies = endpoints.flatMap((endpoint): ShownPolicy[] => {
    const { id, policy } = endpoint
    const network = reader.get('network', endpoint.network)
    if (network === undefined) return []
    const around = owners.get(network.id) ?? ownersAround(dependencies, network)
    owners.set(network.id, around)
    const resolved = byPattern(dependencies.lookups.resolvedBy(endpoint.id))
    const describe = (direction: Direction) =>
      describeList(dependencies, { endpoint, network, owners: around, resolved }, direction)
    const container = displayName(id, names)
    const facts = {
      networkName: (id: string) => names.get(id),
      extraHosts: configs.get(id)?.extraHosts,
      exposed: configs.get(id)?.exposed,
      serviceOf: (other: Endpoint) => selector.serviceOf(other),
    }
    return [
      {
        container,
        ...serviceFields(selector.serviceOf(endpoint)),
        network: displayName(network.id, names),
        host: hostName(endpoint.host),
        mode: policy === undefined ? 'none' : policy.observes === true ? 'observe' : 'enforce',
        ...(unfiltered.has(id) && { interface: 'unfiltered' }),
        ...(policy?.ingress !== undefined && { ingress: describe('ingress') }),
        ...(policy?.egress !== undefined && { egress: describe('egress') }),
        ...sourcesOf(endpoint, dependencies.unlabelledOf?.(id)),
        ...warningsOf(findListProblems(reader, endpoint, container, facts)),
      },
    ]
  })
  return [...policies, ...foreign].sort(
    (a, b) => compare(a.network, b.network) || compare(a.container, b.container),
  )
}

function sourcesOf(
  { writtenPolicy: written }: Endpoint,
  unlabelled: WrittenLists | undefined,
): Pick<ShownPolicy, 'storedLists' | 'isHostDefault' | 'unlabelled'> {
  const ingress = referencesIn(written?.ingress)
  const egress = referencesIn(written?.egress).filter((name) => jobOfNetwork(name) === undefined)
  return {
    ...(ingress.length + egress.length > 0 && { storedLists: { ingress, egress } }),
    ...(written?.isHostDefault && { isHostDefault: true }),
    ...(unlabelled && { unlabelled }),
  }
}

function warningsOf(problems: readonly Problem[]): Pick<PolicyInForce, 'warnings'> {
  const warnings = problems.map((problem) => ({
    code: problem.code,
    message: formatProblem(problem),
  }))
  return warnings.length === 0 ? {} : { warnings }
}

function stateOf(
  { exposures }: ShowDependencies,
  container: string,
  name: string,
): PolicyInForce['interface'] {
  const { closed = [], unfiltered = [] } = exposures.get(container) ?? {}
  if (closed.some(({ network }) => network === name)) return 'closed'
  return unfiltered.some(({ network }) => network === name) ? 'unfiltered' : undefined
}

/** Lists the networks of other drivers on which the options or lists of a local container cannot apply. */
function listForeign(
  dependencies: ShowDependencies,
  containers: readonly RunningContainer[],
  name: string | undefined,
): readonly PolicyInForce[] {
  const { reader, hostId, selector, isOwnNetwork, closuresOf } = dependencies
  const host = hostNamer(reader)(hostId)
  const selected = name === undefined ? undefined : selector.findPast(name, containers)
  return containers.flatMap((container) =>
    container.endpoints.flatMap((endpoint): PolicyInForce[] => {
      const { networkName: network } = endpoint
      const isSelected =
        selected?.containers.includes(container.name) === true &&
        (selected.kind !== 'network' || network === name)
      if (reader.get('network', endpoint.network) !== undefined || isOwnNetwork(endpoint.network))
        return []
      const problems = [
        ...closuresOf(container.id).filter(
          (problem) => !('network' in problem) || problem.network === network,
        ),
        ...findForeignProblems(container, endpoint),
      ]
      const isSettled = problems.every(
        ({ code }) => code !== 'policy-after-upgrade' && code !== 'check-failed',
      )
      const state = isSettled ? stateOf(dependencies, container.id, network) : undefined
      if ((problems.length === 0 && !state) || (name !== undefined && !isSelected)) return []
      const place = { container: container.name, network, host }
      return [
        { ...place, mode: 'none', ...(state && { interface: state }), ...warningsOf(problems) },
      ]
    }),
  )
}

function describeList(
  dependencies: ShowDependencies,
  place: Place,
  direction: Direction,
): readonly ShownEntry[] {
  const { reader, names } = dependencies
  const own = place.endpoint.policy?.[direction] ?? []
  const shared = sharedEntriesOf(reader, place.endpoint, direction)
  const hasAliases = !hasLongList(reader, place.endpoint)
  const sourceOf = storedListOf(reader, place.endpoint, direction)
  return [...own.map((text) => ({ text, network: undefined })), ...shared].map(
    ({ text, network }) => {
      const entry = parseEntry(text, direction)
      const { peer, isTls } = entry
      const alias =
        hasAliases && peer.kind === 'dns' && network === undefined && !isTls
          ? containerPeerOf(peer)
          : undefined
      const aliased = (alias && matchesOf(dependencies, place, alias)) ?? []
      const all = aliased.length > 0 ? aliased : matchesOf(dependencies, place, peer)
      const checkedPorts = aliased.length > 0 ? undefined : checkedPortsOf(entry, place.endpoint)
      const storedList = sourceOf(text)
      const [named] = peer.kind === 'container' ? resolvePeer(place.endpoint, peer) : []
      return {
        entry: text,
        kind: peer.kind,
        ...(named?.project !== undefined && { project: named.project }),
        ...(all && { matches: all.slice(0, matchesMax), matchCount: all.length }),
        ...(checkedPorts && { checkedPorts }),
        ...(network !== undefined && { from: displayName(network, names) }),
        ...(storedList !== undefined && { storedList }),
      }
    },
  )
}

/** As in `midonet inspect`, a container takes precedence over a network. */
function select(
  { selector }: ShowDependencies,
  name: string,
  isKnown: boolean,
): readonly Endpoint[] {
  if (isKnown) return selector.find(name)?.endpoints ?? []
  return selector.require(name).endpoints
}

/** Returns the names of the containers that the lists on a network can name, by address. */
function ownersAround(
  { reader, names }: ShowDependencies,
  network: Network,
): ReadonlyMap<string, string> {
  return new Map(
    networksAround(reader, network)
      .flatMap(({ id }) => referrers(reader, 'endpoint', 'network', id))
      .flatMap((peer) => addressesOfEndpoint(peer).map((at) => [at, displayName(peer.id, names)])),
  )
}

interface Place {
  readonly endpoint: Endpoint
  readonly network: Network
  readonly owners: ReadonlyMap<string, string>
  /** The container's lookups, by the names of the entries that would match them. */
  readonly resolved: ReadonlyMap<string, readonly ResolvedName[]>
}

function byPattern(all: readonly ResolvedName[]): Place['resolved'] {
  const found = new Map<string, ResolvedName[]>()
  for (const resolved of all)
    for (const pattern of patternsMatching(resolved.name)) {
      const matches = found.get(pattern) ?? []
      found.set(pattern, matches)
      matches.push(resolved)
    }
  return found
}

/** Reads the groups that the rules use, so that the result is what the datapath enforces. */
function matchesOf(dependencies: ShowDependencies, place: Place, peer: Peer): Matches | undefined {
  const { reader } = dependencies
  const { endpoint, network, owners } = place
  const membersOf = (id: string) => {
    const group = reader.get('addressGroup', id)
    return group === undefined ? [] : completeGroup(reader, group).addresses.toSorted(compare)
  }
  if (peer.kind === 'container')
    return [...new Set(peerGroupsOf(endpoint, network, peer).flatMap(membersOf))].map((address) => {
      const name = owners.get(address)
      return { address, ...(name !== undefined && { name }) }
    })
  if (peer.kind === 'host') {
    const gateways = [...network.subnets, ...network.subnets6].flatMap(
      (subnet) => subnet.gateway ?? [],
    )
    const addresses = [...gateways.map(addressOf), ...membersOf(hostGroupId(endpoint.host))]
    return [...new Set(addresses)].map((address) => ({ address }))
  }
  if (peer.kind !== 'dns' || endpoint.host !== dependencies.hostId) return undefined
  const own = dependencies.hostAddresses()
  return (place.resolved.get(peer.name) ?? [])
    .filter(({ address }) => mayOpen(peer.name, address, localityOf(reader, own, address)))
    .map(({ address, name }) => ({ address, name }))
    .reverse()
}
