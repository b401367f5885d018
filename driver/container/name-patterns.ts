/**
 * The project and the service that the name of a container suggests. The patterns serve only containers without a
 * record: those of CNI, and the deleted ones that a history mentions.
 */
import type { Service } from './record.ts'

const replicaSuffix = /^(.+?)([-_]\d+|[-_]run[-_][0-9a-f]{12}|\.[0-9a-z]+\.[0-9a-z]{25})$/

/**
 * Returns the part of `PROJECT-SERVICE-1`, `PROJECT-SERVICE-run-ID` or `STACK_SERVICE.SLOT.ID` that replicas share, or
 * an empty text. Compose 1 joins the parts with `_`.
 */
export function stemOf(container: string): string {
  return replicaSuffix.exec(container)?.[1] ?? ''
}

/** Returns all readings of a name, with the longest project first. */
export function readingsOf(container: string): readonly Service[] {
  const stem = stemOf(container)
  return [...stem.matchAll(/[-_]/g)]
    .reverse()
    .map(({ index }) => ({ project: stem.slice(0, index), name: stem.slice(index + 1) }))
}

/** Returns the readings that an alias or the name of a network, `PROJECT_KEY`, confirms. */
export function confirmedReadings(
  container: string,
  aliases: readonly string[],
  network: string,
): readonly Service[] {
  const readings = readingsOf(container)
  const byNetwork = readings.filter(({ project }) => network.startsWith(`${project}_`))
  const isAlias = ({ name }: Service) => aliases.includes(name)
  return [...new Set([...byNetwork.filter(isAlias), ...readings.filter(isAlias), ...byNetwork])]
}

/**
 * Returns the name that all replicas of a container share on a network, or else its own name. `names` are the
 * container's name, its aliases, its short id and its hostname, usually in this order.
 */
export function listedServiceOf(
  [container = '', ...others]: readonly string[],
  network: string,
  labelled: Service | undefined,
): Service {
  const [service] = labelled ? [labelled] : confirmedReadings(container, others, network)
  if (service !== undefined && others.includes(service.name)) return service
  const end = others.findIndex((name) => /^[0-9a-f]{12}$/.test(name))
  const [alias] = others.slice(0, end < 0 ? undefined : end)
  return { name: alias ?? container }
}
