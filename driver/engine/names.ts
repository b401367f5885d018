/** The table of network and container names, from the store and from Docker. */
import { cachedByIdentity } from '../../text/cache.ts'
import { lookUpNames, type Names } from '../../text/names.ts'
import type { Reader } from '../../topology/store/store.ts'
import type { DockerNetwork } from './docker.ts'

/** The sources of names. If two of them disagree, the later one in this list wins. */
export interface NameSources {
  /** The store has the names of CNI attachments and of containers on other hosts. */
  readonly store?: Reader | undefined
  /** The networks that Docker listed last. */
  readonly networks?: readonly DockerNetwork[] | undefined
  /** Container names by endpoint id, which follow Docker's events. */
  readonly containers?: Names | undefined
}

const namesInListing = cachedByIdentity((networks: readonly DockerNetwork[]): Names => {
  const names = new Map<string, string>()
  for (const network of networks) {
    names.set(network.id, network.name)
    for (const { id, container } of network.endpoints)
      if (container !== id) names.set(id, container)
  }
  return names
})

/** Returns one table of all sources. It copies nothing, and shows later changes of the store. */
export function collectNames({ store, networks, containers }: NameSources): Names {
  const listed = networks && namesInListing(networks)
  return lookUpNames(
    (id) => containers?.get(id) ?? listed?.get(id) ?? (store && storedName(store, id)),
    () => [
      ...(['dockerName', 'network', 'endpoint'] as const).flatMap(
        (kind) => store?.list(kind).map(({ id }) => id) ?? [],
      ),
      ...(listed?.keys() ?? []),
      ...(containers?.keys() ?? []),
    ],
  )
}

function storedName(store: Reader, id: string): string | undefined {
  const shared = store.get('dockerName', id)
  const cni = store.get('endpoint', id)?.cni?.container ?? store.get('network', id)?.cni?.name
  // The names that a CNI runtime passes for policies are not unique.
  return shared === undefined || shared.withoutDns ? cni : (shared.names[0] ?? id)
}
