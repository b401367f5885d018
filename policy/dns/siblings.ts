/**
 * The lookups of containers that do not run. Docker's DNS server passes them on, as it does with any name that it does
 * not know. They are a part of each start of an application, and no DNS entry would make them succeed.
 */
import { LRUCache } from 'lru-cache'
import type { Container } from '../../driver/container/record.ts'
import type { ContainerRecords } from '../../driver/container/records.ts'
import type { JudgedQuery } from './lookups.ts'

const limits = {
  /** The lookups that are remembered, and the time within which a client appends its search domains to one. */
  asked: 1_024,
  searchMs: 30_000,
} as const

/** The sources of the names. */
export interface SiblingDependencies {
  readonly records: Pick<ContainerRecords, 'ofEndpoint' | 'existing'>
  readonly searchOf: (endpoint: string) => readonly string[]
}

/** Finds the lookups of a container's siblings, which are the containers of its project and of its networks. */
export class SiblingLookups {
  readonly #dependencies: SiblingDependencies
  readonly #asked = new LRUCache<string, true>({ max: limits.asked, ttl: limits.searchMs })

  constructor(dependencies: SiblingDependencies) {
    this.#dependencies = dependencies
  }

  /** Returns the query, with `sibling` if it means one. */
  mark(query: JudgedQuery): JudgedQuery {
    const { endpoint, name } = query
    const { records, searchOf } = this.#dependencies
    const own = records.ofEndpoint(endpoint)
    if (own === undefined) return query
    const named = (wanted: string) => records.existing.filter((one) => hasName(own, one, wanted))
    if (named(name).length > 0) {
      this.#asked.set(`${endpoint} ${name}`, true)
      return { ...query, sibling: name, isIncidental: true }
    }
    for (const domain of searchOf(endpoint).filter((one) => name.endsWith(`.${one}`))) {
      const stem = name.slice(0, -domain.length - 1)
      const siblings = named(stem)
      // A program that gets the address of a running sibling from Docker means another host with the long name.
      const isDown = siblings.length > 0 && !siblings.some(isRunning)
      if (isDown || this.#asked.has(`${endpoint} ${stem}`))
        return { ...query, sibling: stem, isIncidental: true }
    }
    return query
  }
}

function hasName(own: Container, other: Container, name: string): boolean {
  const isIt = (text: string) => text.length === name.length && text.toLowerCase() === name
  const { project, name: service = '' } = other.service ?? {}
  if (project !== undefined && project === own.service?.project && isIt(service)) return true
  return other.networks.some(
    (attachment) =>
      (isIt(other.name) || attachment.names.some(isIt)) &&
      own.networks.some((shared) => shared.name === attachment.name),
  )
}

function isRunning({ networks }: Container): boolean {
  return networks.some(({ endpoint }) => endpoint !== '')
}
