/** The project and the service that the name of a container shows. A driver sees no labels. */

/** One reading of a container's name. */
export interface ComposeName {
  readonly project: string
  readonly service: string
}

/**
 * Splits `PROJECT-SERVICE-1`, `PROJECT-SERVICE-run-ID` or `STACK_SERVICE.SLOT.ID` into the part that replicas share and
 * the rest. Compose 1 joins the parts with `_`.
 */
export function splitReplica(container: string): readonly [stem: string, suffix: string] {
  const [, stem = '', suffix = ''] =
    /^(.+?)([-_]\d+|[-_]run[-_][0-9a-f]{12}|\.[0-9a-z]+\.[0-9a-z]{25})$/.exec(container) ?? []
  return [stem, suffix]
}

/** Returns the readings that agree with the name of a network, `PROJECT_KEY`, with the longest project first. */
export function composeNamesOf(container: string, network: string): readonly ComposeName[] {
  const [stem] = splitReplica(container)
  return [...network.matchAll(/_/g)]
    .map(({ index }) => network.slice(0, index))
    .reverse()
    .filter((project) => [`${project}-`, `${project}_`].some((one) => stem.startsWith(one)))
    .map((project) => ({ project, service: stem.slice(project.length + 1) }))
}

/** Returns whether a container's name alone suggests that it belongs to a service or a project. */
export function mayBeOf(container: string, name: string): boolean {
  const [stem] = splitReplica(container)
  return ['-', '_'].some((mark) => stem.endsWith(mark + name) || stem.startsWith(name + mark))
}
