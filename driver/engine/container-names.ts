/**
 * The names of this host's containers by endpoint id. Docker does not pass names to a driver, and lists only running
 * containers. A container that lives between two listings is therefore inspected when it joins a network.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import createDebug from 'debug'
import { lookUpNames, type Names } from '../../text/names.ts'
import type { DockerContainer, DockerView } from './docker.ts'

const log = createDebug('midonet:driver')

/** The limits of the table. */
export const limits = {
  listed: 65_536,
  /** The number of names that are kept although the last listing lacks them. Reports of traffic arrive late. */
  unlisted: 4_096,
  inspections: 256,
  /** The longest wait for inspections. */
  waitMs: 2_000,
} as const

/** The part of `docker inspect` that has the names. */
interface Inspected {
  readonly Name?: string
  readonly NetworkSettings?: {
    readonly Networks?: Readonly<Record<string, { readonly EndpointID?: string }>> | null
  }
}

/** Collects names from listings and inspections. */
export class ContainerNames {
  #listed: Names = new Map()
  /** The most recent name comes last. */
  readonly #unlisted = new Map<string, string>()
  readonly #inspections = new Set<Promise<void>>()
  /** Iteration yields only the last listing, so that a name never stands for a removed container as well. */
  readonly table = lookUpNames(
    (id) => this.#listed.get(id) ?? this.#unlisted.get(id),
    () => this.#listed.keys(),
  )

  /** Replaces the listing. It also has the names of the containers' networks. */
  setListing(containers: readonly DockerContainer[]): void {
    const names = containers.flatMap(({ name, endpoints }) =>
      endpoints.flatMap(({ id, network, networkName }) => [
        [id, name] as const,
        [network, networkName] as const,
      ]),
    )
    const listed = new Map(names.slice(0, limits.listed))
    for (const [id, name] of this.#listed) if (!listed.has(id)) this.#keep(id, name)
    this.#listed = listed
  }

  /** Requests the name of a container. Docker responds when the start is complete, before it handles the exit. */
  inspect(docker: DockerView, container: string): void {
    if (docker.describe === undefined || this.#inspections.size >= limits.inspections) return
    const inspection = docker
      .describe(container)
      .then((description) => {
        const { Name, NetworkSettings }: Inspected = Object(description)
        for (const { EndpointID } of Object.values(NetworkSettings?.Networks ?? {}))
          if (EndpointID && Name) this.#keep(EndpointID, Name.replace(/^\//, ''))
      })
      .catch((error) => log('cannot read the name of a container: %s', error))
      .finally(() => this.#inspections.delete(inspection))
    this.#inspections.add(inspection)
  }

  /** Resolves when the table has the containers that have joined a network so far, or after `limits.waitMs`. */
  async settled(): Promise<void> {
    if (this.#inspections.size === 0) return
    const timeout = sleep(limits.waitMs, undefined, { ref: false })
    await Promise.race([Promise.all(this.#inspections), timeout])
  }

  #keep(id: string, name: string): void {
    this.#unlisted.delete(id)
    this.#unlisted.set(id, name)
    for (const oldest of this.#unlisted.keys()) {
      if (this.#unlisted.size <= limits.unlisted) break
      this.#unlisted.delete(oldest)
    }
  }
}
