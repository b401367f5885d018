/** The meaning of a name in all commands: a container, a network, a service or a project, in this order. */
import { ApiError } from '../../api/error.ts'
import type { Selected } from '../../api/inspect-view.ts'
import { displayName, type Names } from '../../names/names.ts'
import { closest } from '../../text/typing.ts'
import type { Endpoint } from '../../topology/model.ts'
import type { Reader } from '../../topology/store/store.ts'
import { contains } from '../../values/lookup.ts'
import { confirmedReadings, readingsOf, stemOf } from './name-patterns.ts'
import { type Container, provenServiceOf, type Service } from './record.ts'
import type { ContainerRecords } from './records.ts'

type Kind = Selected['kind']

const kinds: readonly Kind[] = ['container', 'network', 'service', 'project']

/** The number of choices that a message lists. */
const listedMax = 10

/** What a name stands for. */
export interface Selection extends Selected {
  readonly endpoints: readonly Endpoint[]
}

/** A container that a history mentions, with its service if the history has recorded it. */
export interface Mentioned {
  readonly name: string
  readonly service?: Service | undefined
}

/** The sources of the selector. */
export interface SelectorDependencies {
  readonly reader: Reader
  readonly names: Names
  readonly records: Pick<ContainerRecords, 'ofEndpoint' | 'existing' | 'deleted'>
  /** Returns the project that has created a network, according to its labels. */
  readonly projectOfNetwork?: (id: string) => string | undefined
}

/** A container on some of its networks. */
interface Member {
  readonly container: string
  /** The service from its labels, or else the readings of its name, the most likely one first. */
  readonly services: readonly Service[]
  readonly networks: readonly { readonly name: string; readonly aliases: readonly string[] }[]
}

/** The one resolver of the names that users type. */
export class Selector {
  readonly #dependencies: SelectorDependencies

  constructor(dependencies: SelectorDependencies) {
    this.#dependencies = dependencies
  }

  /** Returns the service that Compose or Swarm has given an endpoint's container, on this host or another. */
  labelledServiceOf(endpoint: string): Service | undefined {
    const { reader, records } = this.#dependencies
    const record = records.ofEndpoint(endpoint)
    return record ? provenServiceOf(record) : reader.get('dockerName', endpoint)?.service
  }

  /** Returns whether a project has created a network. Any other network is external to it. */
  isNetworkOf(project: string, id: string): boolean {
    const { names, projectOfNetwork } = this.#dependencies
    const owner = projectOfNetwork?.(id)
    return owner === undefined
      ? displayName(id, names).startsWith(`${project}_`)
      : owner === project
  }

  /** Returns the ids of all networks of an endpoint's container, if that is or recently was on this host. */
  networksOf(endpoint: string): readonly string[] {
    return this.#dependencies.records.ofEndpoint(endpoint)?.networks.map(({ id }) => id) ?? []
  }

  /** Returns the service of an endpoint's container, from its labels or else from its name. */
  serviceOf(endpoint: Endpoint): Service | undefined {
    return this.labelledServiceOf(endpoint.id) ?? this.#memberOf(endpoint).services[0]
  }

  /** Resolves a name among the endpoints of all hosts. `accepted` limits the kinds. */
  find(name: string, accepted: readonly Kind[] = kinds): Selection | undefined {
    const { reader, names } = this.#dependencies
    const members = reader
      .list('endpoint')
      .map((endpoint) => ({ ...this.#memberOf(endpoint), endpoint }))
    // The Docker networks of several hosts share a bridge, and may have different names.
    const bridges = reader
      .list('network')
      .flatMap(({ id, bridge }) => (names.get(id) === name ? bridge : []))
    const isOnBridge = ({ network }: Endpoint) =>
      contains(bridges, reader.get('network', network)?.bridge)
    for (const kind of accepted) {
      const found = members.filter((member) =>
        kind === 'network' ? isOnBridge(member.endpoint) : hasName(member, kind, name),
      )
      if (found.length > 0 || (kind === 'network' && bridges.length > 0))
        return {
          ...selectedOf(kind, name, found),
          endpoints: found.map(({ endpoint }) => endpoint),
        }
    }
    return undefined
  }

  /** Like `find`. @throws ApiError code `NOT_FOUND`, which suggests a similar name */
  require(name: string): Selection {
    const found = this.find(name)
    if (found !== undefined) return found
    const similar = closest(name, this.suggestions())
    const hint = similar
      ? `did you mean ${similar}?`
      : 'midonet ps --all lists the running containers'
    throw new ApiError('NOT_FOUND', `no container, service or network is named ${name}; ${hint}`)
  }

  /**
   * Resolves a name among the running containers, and among those that a history mentions. A running container decides
   * what the name means, so the service of a removed project does not pass for a running one.
   */
  findPast(name: string, mentioned: Iterable<Mentioned>): Selected | undefined {
    const { records } = this.#dependencies
    const running = this.find(name)
    const recorded = new Map(
      [...records.deleted.toReversed(), ...records.existing].map((record) => [record.name, record]),
    )
    const members = Array.from(mentioned, ({ name: container, service }): Member => {
      const record = recorded.get(container)
      if (record?.service !== undefined || (record && !service)) return memberOfRecord(record)
      // A name alone is too weak to add a container to a running service or project.
      const guessed = running === undefined ? readingsOf(container) : []
      return { container, services: service ? [service] : guessed, networks: [] }
    })
    if (running === undefined) return findAmong(members, name)
    const projects = new Set(running.endpoints.map((endpoint) => this.serviceOf(endpoint)?.project))
    const earlier = members
      .filter((member) => hasName(member, running.kind, name))
      .filter(({ services }) => running.kind !== 'service' || projects.has(services[0]?.project))
      .map(({ container }) => container)
    const { endpoints: _, ...selected } = running
    return { ...selected, containers: [...new Set([...running.containers, ...earlier])].sort() }
  }

  /** Lists the names that are worth suggesting, without short IDs and qualified forms. */
  suggestions(): readonly string[] {
    const { reader, names } = this.#dependencies
    const ofEndpoints = reader.list('endpoint').flatMap((endpoint) => {
      const { container, services, networks } = this.#memberOf(endpoint)
      const aliases = networks.flatMap((network) => network.aliases)
      return [
        container,
        ...aliases.filter((alias) => !/^[0-9a-f]{12}$/.test(alias)),
        ...services.flatMap(({ name, project }) => [name, project ?? name]),
      ]
    })
    const networks = reader.list('network').flatMap(({ id }) => names.get(id) ?? [])
    return [...new Set([...ofEndpoints, ...networks])]
  }

  /** The store has only the aliases of other hosts that a policy can refer to. */
  #memberOf({ id, network: networkId }: Endpoint): Member {
    const { reader, names, records } = this.#dependencies
    const container = displayName(id, names)
    const network = displayName(networkId, names)
    const attachment = records.ofEndpoint(id)?.networks.find(({ endpoint }) => endpoint === id)
    const known = [...(reader.get('dockerName', id)?.names ?? []), ...(attachment?.names ?? [])]
    const aliases = [...new Set(known)].filter((alias) => alias !== container)
    const labelled = this.labelledServiceOf(id)
    const services = labelled ? [labelled] : confirmedReadings(container, aliases, network)
    return { container, services, networks: [{ name: network, aliases }] }
  }
}

/** Returns the error for a name that matches several containers where a command needs one. */
export function severalContainers(name: string, { kind, containers, note }: Selected): ApiError {
  const choices = containers.slice(0, listedMax).join(', ')
  return new ApiError(
    'CONFLICT',
    note ?? `${kind} ${name} has several containers; choose one of ${choices}`,
  )
}

function memberOfRecord({ name: container, service, networks }: Container): Member {
  return {
    container,
    services: service ? [service] : readingsOf(container),
    networks: networks.map(({ name, names }) => ({ name, aliases: names.slice(1) })),
  }
}

function findAmong(members: readonly Member[], name: string): Selected | undefined {
  for (const kind of kinds) {
    const found = members.filter((member) => hasName(member, kind, name))
    if (found.length > 0) return selectedOf(kind, name, found)
  }
  return undefined
}

/** A service also has the names `PROJECT-SERVICE` and `SERVICE.NETWORK`, and the aliases of its containers. */
function hasName({ container, services, networks }: Member, kind: Kind, name: string): boolean {
  switch (kind) {
    case 'container':
      return container === name
    case 'network':
      return networks.some((network) => network.name === name)
    case 'project':
      return services.some(({ project }) => project === name)
    case 'service': {
      const own = services.map((service) => service.name)
      const qualified = services.map((service) => qualifiedName(service))
      const isOn = ({ name: network, aliases }: Member['networks'][number]) =>
        [...own, ...aliases].some((alias) => name === alias || name === `${alias}.${network}`)
      return [...own, ...qualified, stemOf(container)].includes(name) || networks.some(isOn)
    }
  }
}

function qualifiedName({ project, name }: Service): string {
  return project === undefined ? name : `${project}-${name}`
}

function selectedOf(kind: Kind, name: string, members: readonly Member[]): Selected {
  const containers = [...new Set(members.map(({ container }) => container))].sort()
  const services = members.flatMap(
    (member) =>
      member.services.find((service) => service.name === name) ?? member.services[0] ?? [],
  )
  const projects = [...new Set(services.flatMap(({ project }) => project ?? []))].sort()
  if (kind !== 'service' || projects.length < 2) return { kind, containers }
  const listed = (words: readonly string[]) =>
    [...new Set(words)].sort().slice(0, listedMax).join(', ')
  const note =
    `service ${name} exists in the projects ${listed(projects)}; ` +
    `to select one, write one of ${listed(services.map(qualifiedName))}`
  return { kind, containers, note }
}

/** Returns the fields with which the API shows a service. */
export function serviceFields(service: Service | undefined): {
  service?: string
  project?: string
} {
  const { name, project } = service ?? {}
  return { ...(name !== undefined && { service: name }), ...(project !== undefined && { project }) }
}
