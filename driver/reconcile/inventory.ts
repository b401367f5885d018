/** The details of Docker's containers that a pass of the reconciler needs beyond the listings. */

import { errorMessage } from '../../values/error.ts'
import type { Containers } from '../container/containers.ts'
import { type Attachment, type HostConfig, isStopped } from '../container/record.ts'
import type { DriverState } from '../context.ts'
import type { DockerContainer, DockerEndpoint } from '../engine/docker.ts'
import type { DockerMirror, Listing } from '../engine/mirror.ts'

/** The most endpoints without a running container that one pass examines, all at once. */
const inspectionsMax = 256

/** A running container, with the details of its record. */
export interface RunningContainer extends DockerContainer {
  readonly config?: HostConfig | undefined
  readonly networks?: readonly Attachment[] | undefined
}

/** Adds its record to a listed container. */
export function withRecord(
  records: Pick<Containers['records'], 'get'>,
  container: DockerContainer,
): RunningContainer {
  const record = records.get(container.id)
  return { ...container, config: record?.config, networks: record?.networks }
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
  { records, inspections }: Pick<Containers, 'records' | 'inspections'>,
  { networks, containers }: Listing,
  { recent }: Pick<DriverState, 'recent'>,
): Promise<ContainerDetails> {
  await inspections.update(containers)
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
  return { containers: containers.map((listed) => withRecord(records, listed)), stale, uninspected }
}
