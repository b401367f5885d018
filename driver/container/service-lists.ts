/**
 * The Compose services that have had a list. `docker compose -f compose.yaml up` leaves out the override, and creates
 * the same service without its labels. A container without the list is therefore refused if it lacks one of the files
 * that gave it. With the same files, the user has removed the list, as `git revert` does, which releases the service.
 */
import { LRUCache } from 'lru-cache'
import type { Problem } from '../../problems/index.ts'
import type { Direction } from '../../topology/policy/entry.ts'
import type { ComposeSource, Container } from './record.ts'
import type { ContainerRecords } from './records.ts'
import type { StoredService } from './records-file.ts'

/** The bounds of the records. */
export const limits = {
  services: 1_024,
  /** The number of containers that are known to have had their say. */
  noted: 4_096,
} as const

/** The directions for which the user has given a container a list, and those in which that is not a plain `any`. */
export type Declared = Readonly<Record<'declared' | 'restricted', readonly Direction[]>>

/** The dependencies of the records. */
export interface ServiceListsDependencies {
  readonly records: Pick<ContainerRecords, 'services' | 'setServices' | 'existing'>
  /** Returns whether Compose, and not the image, has set the labels of a container. Undefined after a failure. */
  readonly isOfCompose: (container: Container) => Promise<boolean | undefined>
  readonly report: (what: string) => void
}

/** The records of this host's services. */
export class ServiceLists {
  readonly #dependencies: ServiceListsDependencies
  readonly #noted = new LRUCache<string, true>({ max: limits.noted })

  constructor(dependencies: ServiceListsDependencies) {
    this.#dependencies = dependencies
  }

  /** Returns the problem of a container that lacks a list because a file was left out. */
  findLost(container: Container, { declared }: Declared): Problem | undefined {
    const { source } = container
    const stored = source && this.#find(source)
    // While Compose replaces the replicas of a service, those from before its list still run.
    if (source === undefined || stored === undefined || secondsOf(container) < stored.firstS)
      return undefined
    const lists = stored.lists.filter((direction) => !declared.includes(direction))
    const { project, service, files } = stored
    const missing = files.filter((file) => !source.files.includes(file))
    if (lists.length === 0 || missing.length === 0) return undefined
    return {
      code: 'service-list-lost',
      container: container.name,
      project,
      service,
      lists,
      files,
      missing,
    }
  }

  /** Records the lists of a service's container, once. After a failure, the next call tries again. Never rejects. */
  async note(container: Container, lists: Declared): Promise<void> {
    const { id, source, compose } = container
    if (source === undefined || compose?.isOneOff !== false || this.#noted.has(id)) return
    if (lists.restricted.length === 0 && this.#find(source) === undefined) return
    if (this.findLost(container, lists) !== undefined) return
    this.#noted.set(id, true)
    const isOfCompose = await this.#dependencies.isOfCompose(container)
    if (isOfCompose === undefined) this.#noted.delete(id)
    else if (isOfCompose) this.#write(source, secondsOf(container), lists.restricted)
  }

  /** Forgets the services of a project, or one of them. Returns their names. */
  release(project: string, service: string | undefined): readonly string[] {
    const { records, report } = this.#dependencies
    const isMeant = (stored: StoredService) =>
      stored.project === project && stored.service === (service ?? stored.service)
    const names = [...new Set(records.services.filter(isMeant).map((stored) => stored.service))]
    records.setServices(records.services.filter((stored) => !isMeant(stored)))
    for (const name of names)
      report(`service ${name} of project ${project} may now start without a list`)
    return names
  }

  #find(source: ComposeSource): StoredService | undefined {
    return this.#dependencies.records.services.find((stored) => isSame(stored, source))
  }

  #write(source: ComposeSource, createdS: number, lists: readonly Direction[]): void {
    const { records, report } = this.#dependencies
    const before = this.#find(source)
    if (!Number.isFinite(createdS) || (before !== undefined && createdS < before.latestS)) return
    const ended = before?.lists.filter((direction) => !lists.includes(direction)) ?? []
    if (ended.length > 0)
      report(
        `service ${source.service} of project ${source.project} no longer has an ${ended.join(' or ')} list`,
      )
    const others = records.services.filter((stored) => stored !== before)
    const next = { ...source, lists, firstS: before?.firstS ?? createdS, latestS: createdS }
    records.setServices(lists.length === 0 ? others : [...this.#withRoom(others), next])
  }

  /** Drops the oldest service, if possible one without a container. */
  #withRoom(services: readonly StoredService[]): readonly StoredService[] {
    const { records, report } = this.#dependencies
    if (services.length < limits.services) return services
    const sources = records.existing.flatMap(({ source }) => source ?? [])
    const dropped =
      services.find((stored) => !sources.some((source) => isSame(stored, source))) ?? services[0]
    report(
      `forgot that service ${dropped?.service} of project ${dropped?.project} had a list, ` +
        `because ${limits.services} newer ones have one`,
    )
    return services.filter((stored) => stored !== dropped)
  }
}

function isSame(a: ComposeSource, b: ComposeSource): boolean {
  return a.project === b.project && a.service === b.service && a.directory === b.directory
}

/** A listing has no finer time. */
function secondsOf({ createdMs }: Container): number {
  return Math.floor(createdMs / 1_000)
}
