/** The name by which a list admits the container at the other end of a connection, and no other project. */
import { listedServiceOf } from '../driver/container/name-patterns.ts'
import type { Service } from '../driver/container/record.ts'
import type { Selector } from '../driver/container/select.ts'
import { networksAround } from '../driver/model/policy/peers.ts'
import type { RecentContainers } from '../policy/recent.ts'
import { isOfSwarm } from '../topology/generated.ts'
import { outdatedHosts } from '../topology/host-format.ts'
import type { DockerName, Network } from '../topology/model.ts'
import { namedVipsOn } from '../topology/named-vip.ts'
import type { Reader } from '../topology/store/store.ts'
import { indexed } from '../values/cache.ts'
import { contains } from '../values/lookup.ts'
import type { Neighbor } from './neighbor-spelling.ts'

/** The sources of the names. */
export interface NeighborDependencies {
  readonly recent: RecentContainers
  readonly selector: Pick<Selector, 'labelledServiceOf' | 'networksOf' | 'isNetworkOf'>
}

/** The endpoint of a list, and the endpoint and address at the other end. */
interface Ends {
  readonly endpoint: string
  readonly other: string | undefined
  readonly address: string
}

const withName = indexed(({ names, otherNames = [] }: DockerName) =>
  [...names, ...otherNames].map((name) => name.toLowerCase()),
)

/** Names the container or the VIP at the other end. `own` is the network of the list. */
export function nameNeighbor(
  dependencies: NeighborDependencies,
  own: Network,
  { endpoint, other, address }: Ends,
): Neighbor | undefined {
  const { recent, selector } = dependencies
  if (other === undefined) return nameVip(dependencies, endpoint, own, address)
  const network = recent.network(recent.endpoint(other)?.network ?? '')
  if (network === undefined) return undefined
  const [networkName = ''] = recent.names(network.id)
  const names = recent.names(other)
  const place = { network: networkName, needsNetwork: network.bridge !== own.bridge }
  const service = selector.labelledServiceOf(other)
  const named = nameService(dependencies, endpoint, service, network.id)
  if (named !== undefined) return { ...place, ...named, container: named.project && names[0] }
  const { name } = listedServiceOf(
    names,
    networkName,
    contains(names, service?.name) ? service : undefined,
  )
  const bridges = bridgesOfNamesakes(dependencies, name, service?.project)
  if (bridges.includes(network.bridge)) return { ...place, name: names[0] ?? name }
  // A label applies on all networks of its container.
  const isAmbiguous = selector
    .networksOf(endpoint)
    .some((id) => contains(bridges, recent.network(id)?.bridge))
  const isHidden = recent.endpoint(endpoint)?.nameScope?.services?.includes(name.toLowerCase())
  return { ...place, name, needsNetwork: place.needsNetwork || isAmbiguous || isHidden === true }
}

/** Returns whether lists can name a project, which version 0.3.0 cannot read. */
export function canNameProjects(reader: Reader): boolean {
  return outdatedHosts(reader).length === 0
}

/** Names a service of a project. Its own project needs no name on its own networks. */
function nameService(
  { recent, selector }: NeighborDependencies,
  endpoint: string,
  service: Service | undefined,
  network: string,
): Pick<Neighbor, 'name' | 'project'> | undefined {
  if (service?.project === undefined || !canNameProjects(recent.reader)) return undefined
  const { name, project } = service
  const isOwn =
    selector.labelledServiceOf(endpoint)?.project === project &&
    selector.isNetworkOf(project, network)
  return isOwn ? { name } : { name, project }
}

/** Returns the bridges on which a container of another project has a name. */
function bridgesOfNamesakes(
  { recent, selector }: NeighborDependencies,
  name: string,
  project: string | undefined,
): readonly string[] {
  // Nothing shows that a namesake without a project belongs to another one.
  return withName(recent.reader.list('dockerName'), name.toLowerCase())
    .filter(({ id }) => ![undefined, project].includes(selector.labelledServiceOf(id)?.project))
    .flatMap(({ id }) => recent.network(recent.endpoint(id)?.network ?? '')?.bridge ?? [])
}

function nameVip(
  dependencies: NeighborDependencies,
  endpoint: string,
  own: Network,
  address: string,
): Neighbor | undefined {
  const { recent } = dependencies
  for (const network of [own, ...networksAround(recent.reader, own)]) {
    const vip = namedVipsOn(recent.reader, network).find((named) => named.address === address)
    if (vip === undefined) continue
    const name = vip.names[0] ?? ''
    const isHidden = recent.endpoint(endpoint)?.nameScope?.services?.includes(name) === true
    const named = isOfSwarm(vip.pool)
      ? undefined
      : nameService(dependencies, endpoint, vip, network.id)
    return {
      ...(named ?? { name }),
      network: recent.names(network.id)[0] ?? '',
      needsNetwork: vip.bridge !== own.bridge || (named === undefined && isHidden),
    }
  }
  return undefined
}
