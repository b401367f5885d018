/** The service to which a container belongs. A driver sees no labels, so the names on its network must show it. */

import { composeNamesOf, splitReplica } from '../../text/compose-name.ts'

/** The service of a container. */
export interface Service {
  /** The name that all replicas share, or else the container's own name. */
  readonly name: string
  /** The key of the network in the Compose file, if the names show a project. */
  readonly networkKey?: string | undefined
  /** Set for a container of `docker compose run` that lacks the alias of its service. */
  readonly lacksAlias?: true
}

const isShortId = (name: string) => /^[0-9a-f]{12}$/.test(name)

/** `names` are the container's name, its aliases, its short id and its hostname, usually in this order. */
export function serviceOf(
  [container = '', ...others]: readonly string[],
  network: string,
): Service {
  const [stem, suffix] = splitReplica(container)
  const candidates = composeNamesOf(container, network).map(({ project, service }) => ({
    name: service,
    networkKey: network.slice(project.length + 1),
  }))
  const confirmed = candidates.find(({ name }) => others.includes(name))
  if (confirmed !== undefined) return confirmed
  const end = others.findIndex(isShortId)
  const alias =
    others.find((name) => stem.endsWith(`-${name}`) || stem.endsWith(`_${name}`)) ??
    others.slice(0, end < 0 ? undefined : end)[0]
  if (alias !== undefined) return { name: alias }
  if (/^[-_]run/.test(suffix) && candidates[0] !== undefined)
    return { ...candidates[0], lacksAlias: true }
  return { name: container }
}
