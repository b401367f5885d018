/** The meaning of a name in all commands: a container, a network, a service or a project, in this order. */
import { ApiError } from '../api/error.ts'
import type { Selected } from '../api/inspect-view.ts'
import { composeNamesOf, splitReplica } from '../text/compose-name.ts'
import { displayName, type Names } from '../text/names.ts'
import { closest } from '../text/typing.ts'
import type { Endpoint } from '../topology/model.ts'
import type { Reader } from '../topology/store/store.ts'

const kinds = ['container', 'network', 'service', 'project'] as const

/** What a name stands for. */
export interface Selection extends Selected {
  readonly endpoints: readonly Endpoint[]
}

/** Returns the names under which an endpoint is selected. The store has only the aliases that a policy can refer to. */
function namesOf(
  reader: Reader,
  names: Names,
  endpoint: Endpoint,
): Readonly<Record<Selected['kind'], readonly string[]>> {
  const container = displayName(endpoint.id, names)
  const network = displayName(endpoint.network, names)
  const aliases = (reader.get('dockerName', endpoint.id)?.names ?? []).filter(
    (one) => one !== container,
  )
  const readings = composeNamesOf(container, network)
  const [stem] = splitReplica(container)
  const services = [...aliases, ...readings.map(({ service }) => service)]
  // On an external network, only the alias shows where the project's name ends.
  const byAlias = aliases.flatMap((one) =>
    [`-${one}`, `_${one}`].some((end) => stem.endsWith(end)) ? stem.slice(0, -one.length - 1) : [],
  )
  return {
    container: [container],
    network: [network],
    service: [...services, ...services.map((one) => `${one}.${network}`), ...(stem ? [stem] : [])],
    project: [...readings.map(({ project }) => project), ...byAlias],
  }
}

/** Resolves a name among the endpoints of all hosts. `accepted` limits the kinds. */
export function findSelection(
  reader: Reader,
  names: Names,
  name: string,
  accepted: readonly Selected['kind'][] = kinds,
): Selection | undefined {
  const all = reader.list('endpoint').map((one) => ({ one, known: namesOf(reader, names, one) }))
  // The Docker networks of several hosts share a bridge, and may have different names.
  const bridges = reader
    .list('network')
    .flatMap(({ id, bridge }) => (names.get(id) === name ? bridge : []))
  const isOnBridge = ({ network }: Endpoint) =>
    bridges.includes(reader.get('network', network)?.bridge ?? '')
  for (const kind of accepted) {
    const endpoints = all.flatMap(({ one, known }) =>
      (kind === 'network' ? isOnBridge(one) : known[kind].includes(name)) ? one : [],
    )
    if (endpoints.length === 0 && (kind !== 'network' || bridges.length === 0)) continue
    const containers = [...new Set(endpoints.map(({ id }) => displayName(id, names)))].sort()
    return { kind, containers, endpoints }
  }
  return undefined
}

/** Like `findSelection`. @throws ApiError code `NOT_FOUND`, which suggests a similar name */
export function requireSelection(reader: Reader, names: Names, name: string): Selection {
  const found = findSelection(reader, names, name)
  if (found !== undefined) return found
  const similar = closest(name, selectableNames(reader, names))
  const hint = similar
    ? `did you mean ${similar}?`
    : 'midonet ps --all lists the running containers'
  throw new ApiError('NOT_FOUND', `no container, service or network is named ${name}; ${hint}`)
}

/** Lists the names that are worth suggesting, without short IDs and qualified forms. */
export function selectableNames(reader: Reader, names: Names): readonly string[] {
  const ofEndpoints = reader.list('endpoint').flatMap((one) => {
    const { container, network, service, project } = namesOf(reader, names, one)
    const [stem] = splitReplica(container.join())
    const plain = service.filter(
      (name) =>
        !name.endsWith(`.${network.join()}`) && !/^[0-9a-f]{12}$/.test(name) && name !== stem,
    )
    return [...container, ...plain, ...project]
  })
  return [
    ...new Set([
      ...ofEndpoints,
      ...reader.list('network').flatMap(({ id }) => names.get(id) ?? []),
    ]),
  ]
}
