/** The name by which a list admits the container at the other end of a connection, and no other project. */
import { listedServiceOf } from '../driver/container/name-patterns.ts'
import type { Selector } from '../driver/container/select.ts'
import { networksAround } from '../driver/model/policy/peers.ts'
import { namedVipsOn } from '../driver/model/swarm/service-ids.ts'
import type { RecentContainers } from '../policy/recent.ts'
import type { DockerName, Network } from '../topology/model.ts'
import { indexed } from '../values/cache.ts'
import { contains } from '../values/lookup.ts'
import type { Neighbor } from './neighbor-spelling.ts'

/** The sources of the names. */
export interface NeighborDependencies {
  readonly recent: RecentContainers
  readonly selector: Pick<Selector, 'labelledServiceOf' | 'networksOf'>
  /** Returns the projects that have had a service of some name on a network, even if it has stopped since. */
  readonly projectsWith?: (service: string, network: string) => readonly string[]
}

/** The endpoint of a list, and the endpoint and address at the other end. */
interface Ends {
  readonly endpoint: string
  readonly other: string | undefined
  readonly address: string
}

const withName = indexed(({ names }: DockerName) => names.map((name) => name.toLowerCase()))

/** Names the container or the Swarm service at the other end. `own` is the network of the list. */
export function nameNeighbor(
  { recent, selector, projectsWith }: NeighborDependencies,
  own: Network,
  { endpoint, other, address }: Ends,
): Neighbor | undefined {
  if (other === undefined) return nameVip(recent, own, address)
  const networkOf = (id: string) => recent.network(recent.endpoint(id)?.network ?? '')
  const network = networkOf(other)
  if (network === undefined) return undefined
  const [networkName = ''] = recent.names(network.id)
  const service = selector.labelledServiceOf(other)
  const { name, project } = listedServiceOf(recent.names(other), networkName, service)
  const matching = withName(recent.reader.list('dockerName'), name.toLowerCase()).map(
    ({ id }) => id,
  )
  // Nothing shows that a namesake without a project belongs to another one.
  const isForeign = (id: string) =>
    ![undefined, service?.project].includes(selector.labelledServiceOf(id)?.project)
  // A stopped service runs again when the list is enforced.
  const hadNamesake = (id: string) =>
    projectsWith?.(name, recent.names(id)[0] ?? '').some(
      (former) => former !== (service?.project ?? project),
    )
  const foreignBridges = [
    ...matching.filter(isForeign).map(networkOf),
    ...[network.id, ...selector.networksOf(endpoint)]
      .filter(hadNamesake)
      .map((id) => recent.network(id)),
  ].flatMap((foreign) => foreign?.bridge ?? [])
  const neighbor = { name, network: networkName, needsNetwork: network.bridge !== own.bridge }
  if (foreignBridges.includes(network.bridge)) {
    const replicas = matching.filter(
      (id) => !isForeign(id) && networkOf(id)?.bridge === network.bridge,
    )
    const names = [other, ...replicas].flatMap((id) => recent.names(id).slice(0, 1))
    return { ...neighbor, replicas: [...new Set(names)] }
  }
  // A label applies on all networks of its container.
  const isAmbiguous = selector
    .networksOf(endpoint)
    .some((id) => contains(foreignBridges, recent.network(id)?.bridge))
  return isAmbiguous ? { ...neighbor, needsNetwork: true } : neighbor
}

/** A name on a network that a container of another project has got too. All names are in lower case. */
export interface SharedName {
  readonly name: string
  readonly network: string
  /** The containers that had the name before, which the recorded entries mean. */
  readonly containers: readonly string[]
}

/** Returns the names that some endpoints, whose names have just changed, share with one other project. */
export function findSharedNames(
  { recent, selector }: NeighborDependencies,
  changed: ReadonlySet<string>,
): readonly SharedName[] {
  const firstNameOf = (id = '') => recent.names(id)[0]?.toLowerCase()
  const networkOf = (id: string) => firstNameOf(recent.endpoint(id)?.network)
  const projectOf = (id: string) =>
    listedServiceOf(recent.names(id), networkOf(id) ?? '', selector.labelledServiceOf(id)).project
  return [...changed].flatMap((endpoint) => {
    const network = networkOf(endpoint)
    const project = projectOf(endpoint)
    if (network === undefined || project === undefined) return []
    return recent.names(endpoint).flatMap((written) => {
      const name = written.toLowerCase()
      const earlier = withName(recent.reader.list('dockerName'), name)
        .map(({ id }) => id)
        .filter((id) => !changed.has(id) && networkOf(id) === network)
      const projects = new Set(earlier.flatMap((id) => projectOf(id) ?? []))
      if (projects.size !== 1 || projects.has(project)) return []
      return { name, network, containers: earlier.flatMap((id) => firstNameOf(id) ?? []) }
    })
  })
}

function nameVip(recent: RecentContainers, own: Network, address: string): Neighbor | undefined {
  const vip = networksAround(recent.reader, own)
    .flatMap((network) => namedVipsOn(recent.reader, network))
    .find((named) => named.address === address)
  if (vip === undefined) return undefined
  return {
    name: vip.names[0] ?? '',
    network: recent.names(vip.network)[0] ?? '',
    needsNetwork: recent.network(vip.network)?.bridge !== own.bridge,
  }
}
