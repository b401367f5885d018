/** The table of network and container names, collected from the store and from Docker. */
import type { Names } from '../../text/names.ts'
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

/** Merges all sources into one table. */
export function collectNames({ store, networks = [], containers }: NameSources): Names {
  const names = new Map<string, string>()
  for (const { id, names: all } of store?.list('dockerName') ?? []) names.set(id, all[0] ?? id)
  for (const { id, cni } of store?.list('network') ?? []) if (cni) names.set(id, cni.name)
  for (const { id, cni } of store?.list('endpoint') ?? []) if (cni) names.set(id, cni.container)
  for (const network of networks) {
    names.set(network.id, network.name)
    for (const { id, container } of network.endpoints)
      if (container !== id) names.set(id, container)
  }
  for (const [id, name] of containers ?? []) names.set(id, name)
  return names
}
