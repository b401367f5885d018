/**
 * The services that the planner knows, with their lists. A program often exits after a denial, so a service is also
 * known by its stopped or removed containers. A container without a project counts as a service of the project ''.
 */
import type { DeclaredService, WrittenLists } from '../../api/plan.ts'
import type { Amendments } from '../../driver/container/amendments.ts'
import {
  type Container,
  labelsOf,
  type Options,
  provenServiceOf,
} from '../../driver/container/record.ts'
import type { ContainerRecords } from '../../driver/container/records.ts'
import type { Selector } from '../../driver/container/select.ts'
import { DriverError } from '../../driver/error.ts'
import { vipNamesOf } from '../../driver/model/balance/label-pool.ts'
import { policyAsWritten } from '../../driver/model/policy/effective.ts'
import { readPolicy } from '../../driver/model/policy/options.ts'
import { displayName, type Names } from '../../names/names.ts'
import { policyOptionNames, vipLabels } from '../../names/option-names.ts'
import { groupBy } from '../../topology/group-by.ts'
import type { Endpoint, Network } from '../../topology/model.ts'
import { type Direction, directions, EntryError } from '../../topology/policy/entry.ts'
import { policyInForce } from '../../topology/policy/in-force.ts'
import { formatList, type Policy, type WrittenPolicy } from '../../topology/policy/list.ts'
import { expandList } from '../../topology/policy/stored.ts'
import type { Reader } from '../../topology/store/store.ts'
import { cachedByIdentity } from '../../values/cache.ts'

/** The parts of the core from which the services are read. */
export interface ServiceSources {
  readonly store: Reader
  readonly hostId: string
  readonly names: Names
  readonly settings: { readonly defaultEgress?: readonly string[] | undefined }
  readonly selector: Pick<Selector, 'serviceOf' | 'isNetworkOf'>
  readonly containers: {
    readonly amendments: Pick<Amendments, 'latestOf'>
    readonly records: Pick<
      ContainerRecords,
      'existing' | 'deleted' | 'ofEndpoint' | 'rememberedOf' | 'amendedOf' | 'originOf'
    > & { readonly projects: Pick<ContainerRecords['projects'], 'servicesOf'> }
  }
}

/** Some lists as they are written, and with their stored lists expanded. */
export interface Lists {
  readonly written: WrittenLists
  readonly policy: Policy
  /** The written lists without the defaults of the host and the network. */
  readonly own: WrittenLists
}

/** A service on one of its networks. */
export interface Attachment {
  readonly network: Network
  readonly networkName: string
  /** The name and the aliases of one container, in lower case. */
  readonly names: readonly string[]
  /** The names of the VIP whose member it is by its label. They match it too. */
  readonly vipNames?: readonly string[]
  readonly lists: Lists | undefined
}

/** A service, as its most relevant container shows it. */
export interface Service {
  readonly project: string
  readonly name: string
  readonly host: string
  /** `absent` means that none of its containers exists. */
  readonly state: 'running' | 'stopped' | 'absent'
  readonly attachments: readonly Attachment[]
  /** Undefined if only the name of the service is known. */
  readonly lists: Lists | undefined
  /** The record of that container, if it is or was on this host. */
  readonly container?: Container | undefined
}

/** A container of a service. */
interface Member {
  readonly name: string
  readonly host: string
  readonly key: string
  readonly state: Service['state']
  readonly record: Container | undefined
  readonly endpoints: readonly Endpoint[]
}

const states: readonly Service['state'][] = ['running', 'stopped', 'absent']

/** Identifies a service. No name has a slash. */
export function keyOf({ project, name }: { project?: string | undefined; name: string }): string {
  return `${project ?? ''}/${name}`
}

/** The services at one moment. Each is read when it is first needed. */
export class Services {
  readonly sources: ServiceSources
  readonly #byKey: ReadonlyMap<string, readonly Member[]>
  readonly #byContainer: ReadonlyMap<string, readonly Member[]>
  readonly #declared = new Map<string, DeclaredService>()
  readonly #read = new Map<string, Service>()

  /** The lists of `declared` services replace the labels of those that have no running container. */
  constructor(sources: ServiceSources, project = '', declared: readonly DeclaredService[] = []) {
    const members = membersOf(sources)
    this.sources = sources
    this.#byKey = groupBy(members, ({ key }) => key)
    this.#byContainer = groupBy(members, ({ name }) => name)
    for (const service of declared) this.#declared.set(keyOf({ ...service, project }), service)
  }

  /** Lists the services that have or had a container, or that are declared. */
  list(project?: string): readonly Service[] {
    return this.#keys()
      .filter((key) => project === undefined || key.startsWith(`${project}/`))
      .map((key) => this.#get(key))
  }

  has(project: string, name: string): boolean {
    const key = keyOf({ project, name })
    return this.#byKey.has(key) || this.#declared.has(key)
  }

  /** Returns whether a project has or had a service or a VIP, which then hides its namesakes. The name is in lower case. */
  hides(project: string, name: string): boolean {
    if (project === '') return false
    return (
      this.has(project, name) ||
      this.sources.store
        .list('balancerPool')
        .some(({ label }) => label?.project === project && label.name === name) ||
      this.sources.containers.records.projects.servicesOf(project).includes(name)
    )
  }

  /** Returns a service, which need not be known. */
  get(project: string, name: string): Service {
    return this.#get(keyOf({ project, name }))
  }

  /** Returns the service of a container's name. */
  ofContainer(name: string): Service | undefined {
    const members = this.#byContainer.get(name) ?? []
    const member = members.find(({ host }) => host === this.sources.hostId) ?? members[0]
    return member && this.#get(member.key)
  }

  /** Returns the service of an endpoint, also shortly after its end. */
  ofEndpoint(id: string): Service | undefined {
    const { names, containers } = this.sources
    return this.ofContainer(containers.records.ofEndpoint(id)?.name ?? displayName(id, names))
  }

  /** Returns the endpoints of a service's running containers. */
  endpointsOf(service: Service): readonly Endpoint[] {
    return this.#byKey.get(keyOf(service))?.flatMap(({ endpoints }) => endpoints) ?? []
  }

  #keys(): readonly string[] {
    return [...new Set([...this.#byKey.keys(), ...this.#declared.keys()])]
  }

  #get(key: string): Service {
    const service = this.#read.get(key) ?? this.#describe(key)
    this.#read.set(key, service)
    return service
  }

  #describe(key: string): Service {
    const { sources } = this
    const at = key.indexOf('/')
    const [member] = this.#byKey.get(key) ?? []
    const { host = sources.hostId, state = 'absent', record: container } = member ?? {}
    const service = { project: key.slice(0, at), name: key.slice(at + 1), host, state, container }
    if (member !== undefined && state === 'running') {
      const attachments = member.endpoints.flatMap((one) => attachmentOf(sources, one))
      return { ...service, attachments, lists: combine(attachments) }
    }
    const labels = withLists(formerLabels(sources, service), this.#declared.get(key))
    if (labels === undefined) return { ...service, attachments: [], lists: undefined }
    const attachments = container ? formerAttachments(sources, container, labels) : []
    return { ...service, attachments, lists: combine(attachments) ?? readLists(sources, labels) }
  }
}

/** An amendment shows that the files have newer lists than the last container, even if that has been removed. */
function formerLabels(
  { containers: { records, amendments } }: ServiceSources,
  { project, name, container }: Pick<Service, 'project' | 'name' | 'container'>,
): Options | undefined {
  const labels = container && { ...labelsOf(container), ...records.amendedOf(container.id) }
  const latest = amendments.latestOf(project, name)
  if (latest === undefined || latest.atMs < (container?.createdMs ?? 0)) return labels
  return { ...labels, ...withLists({}, latest.lists) }
}

function withLists(labels: Options | undefined, lists: WrittenLists | undefined) {
  if (lists === undefined) return labels
  const result = { ...labels }
  for (const direction of directions) {
    const list = lists[direction]
    if (list === undefined) delete result[policyOptionNames[direction]]
    else result[policyOptionNames[direction]] = formatList(list)
  }
  return result
}

/** Lists the containers, the most relevant first: running ones, then the newest. */
function membersOf({ store, hostId, names, selector, containers }: ServiceSources): Member[] {
  const { records } = containers
  const byContainer = groupBy(
    store.list('endpoint'),
    ({ id, host }) => `${host}/${displayName(id, names)}`,
  )
  const running = [...byContainer.values()].flatMap((endpoints): Member[] =>
    endpoints.slice(0, 1).map((endpoint) => {
      const name = displayName(endpoint.id, names)
      const key = keyOf(selector.serviceOf(endpoint) ?? { name })
      const record = records.ofEndpoint(endpoint.id)
      return { name, host: endpoint.host, key, state: 'running', record, endpoints }
    }),
  )
  const runningIds = new Set(running.map(({ record }) => record?.id))
  const former = (state: Member['state'], all: readonly Container[]) =>
    [...new Map(all.map((record) => [record.id, record])).values()]
      .filter(({ id }) => !runningIds.has(id))
      .map((record): Member => {
        const { name } = record
        const key = keyOf(provenServiceOf(record) ?? { name })
        return { name, host: hostId, key, state, record, endpoints: [] }
      })
  // A hook or a container of `docker compose run` may have other lists and aliases than its service.
  const rankOf = ({ state, record }: Member) =>
    2 * states.indexOf(state) + Number(record?.hook !== undefined || !!record?.compose?.isOneOff)
  return [
    ...running,
    ...former('stopped', records.existing),
    ...former('absent', records.deleted),
  ].sort((a, b) => rankOf(a) - rankOf(b) || (b.record?.createdMs || 0) - (a.record?.createdMs || 0))
}

function attachmentOf({ store, names }: ServiceSources, endpoint: Endpoint): Attachment | [] {
  const network = store.get('network', endpoint.network)
  if (network === undefined) return []
  const aliases = store.get('dockerName', endpoint.id)?.names ?? [displayName(endpoint.id, names)]
  const given = { ...endpoint.policy, ...endpoint.writtenPolicy }
  return {
    network,
    networkName: displayName(network.id, names),
    names: aliases.map((name) => name.toLowerCase()),
    vipNames: vipNamesOf(store, endpoint.id),
    lists: { ...writtenOf(given, network), policy: policyInForce(store, endpoint) ?? {} },
  }
}

/** Returns the attachments that a container would have at its next start. */
function formerAttachments(
  sources: ServiceSources,
  container: Container,
  labels: Options,
): readonly Attachment[] {
  const { store, hostId, names, containers } = sources
  return container.networks.flatMap(({ id, name, names: aliases, options }) => {
    const network =
      store.get('network', id) ??
      store
        .list('network')
        .find((one) => (one.host ?? hostId) === hostId && names.get(one.id) === name)
    if (network === undefined) return []
    const given = {
      ...labels,
      ...containers.records.rememberedOf(container, name),
      ...options,
    }
    const lists = readLists(sources, given, network)
    const isOwn = containers.records.originOf(container.id, vipLabels.name) === 'user'
    const vip = isOwn ? container.labels[vipLabels.name]?.trim().toLowerCase() : undefined
    const own = { names: aliases.map((one) => one.toLowerCase()), vipNames: vip ? [vip] : [] }
    return { network, networkName: name, ...own, lists }
  })
}

/** Returns undefined for invalid options, with which the container cannot start. */
function readLists(
  { store, settings: { defaultEgress } }: ServiceSources,
  options: Options,
  network?: Network,
): Lists | undefined {
  try {
    const policy = readPolicy(options)
    const sources = { policy, securityGroups: [], defaultEgress }
    const given = network === undefined ? policy : policyAsWritten(sources, network)
    const expanded = (direction: Direction) =>
      given[direction] && { [direction]: expandList(store, given[direction], direction) }
    const observes = given.observes === true && { observes: true }
    return {
      ...writtenOf(given, network),
      policy: { ...expanded('ingress'), ...expanded('egress'), ...observes },
    }
  } catch (error) {
    if (error instanceof DriverError || error instanceof EntryError) return undefined
    throw error
  }
}

function writtenOf(given: WrittenPolicy, network: Network | undefined): Omit<Lists, 'policy'> {
  const defaults = network && defaultsOf(network)
  const isOwn = (direction: Direction) =>
    !(direction === 'egress' && given.isHostDefault) &&
    given[direction]?.join() !== defaults?.[direction]?.join()
  const listsOf = (sides: readonly Direction[]): WrittenLists =>
    Object.fromEntries(sides.flatMap((side) => (given[side] ? [[side, given[side]]] : [])))
  return { written: listsOf(directions), own: listsOf(directions.filter(isOwn)) }
}

const defaultsOf = cachedByIdentity(({ options }: Network) => readPolicy(options))

/** A label gives all networks the same lists. With options, the first network that has a list decides. */
function combine(attachments: readonly Attachment[]): Lists | undefined {
  const all = attachments.flatMap(({ lists }) => lists ?? []).reverse()
  if (all.length === 0) return undefined
  const merged = <Part extends keyof Lists>(part: Part): Lists[Part] =>
    Object.assign({}, ...all.map((lists) => lists[part]))
  return { written: merged('written'), policy: merged('policy'), own: merged('own') }
}
