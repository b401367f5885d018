/** The details of Docker's containers that a pass of the reconciler needs beyond the listings. */

import { errorMessage } from '../../text/error.ts'
import type { DriverState } from '../context.ts'
import type { DockerContainer, DockerEndpoint } from '../engine/docker.ts'
import { type HostConfig, isStopped } from '../engine/host-config.ts'
import type { Inspection } from '../engine/inspections.ts'
import type { DockerMirror, Listing } from '../engine/mirror.ts'

/** The most endpoints without a running container that one pass examines, all at once. */
const inspectionsMax = 256

/** A running container, with the results of its inspection if there is one. */
export interface RunningContainer extends DockerContainer {
  readonly config?: HostConfig | undefined
  readonly networks?: Inspection['networks'] | undefined
}

/** Adds the last inspection to a listed container. */
export function withInspection(docker: DockerMirror, container: DockerContainer): RunningContainer {
  const inspection = docker.inspections.get(container.id)
  return { ...container, config: inspection?.config, networks: inspection?.networks }
}

/** Docker's containers, as one pass sees them. */
export interface ContainerDetails {
  readonly containers: readonly RunningContainer[]
  /** The endpoints that Docker lists although their container is stopped or deleted. */
  readonly stale: ReadonlySet<string>
  /** The reasons why it is unknown whether an endpoint is stale, by endpoint id. */
  readonly uninspected: ReadonlyMap<string, string>
}

/** Inspects the containers of a listing. A container that cannot be inspected only lacks its details. */
export async function readContainers(
  docker: DockerMirror,
  { networks, containers }: Listing,
  { recent }: Pick<DriverState, 'recent'>,
): Promise<ContainerDetails> {
  await docker.inspections.update(containers)
  const used = new Set(containers.flatMap(({ endpoints }) => endpoints.map(({ id }) => id)))
  const stale = new Set<string>()
  const uninspected = new Map<string, string>()
  const examine = async ({ id, container }: DockerEndpoint) => {
    try {
      const description = await docker.client.describe(container)
      if (description === undefined || isStopped(description)) stale.add(id)
    } catch (error) {
      uninspected.set(id, errorMessage(error))
    }
  }
  const unused = networks
    .flatMap(({ endpoints }) => endpoints)
    .filter(({ id }) => !used.has(id) && !recent.has(id))
  await Promise.all(unused.slice(0, inspectionsMax).map(examine))
  return { containers: containers.map((one) => withInspection(docker, one)), stale, uninspected }
}
