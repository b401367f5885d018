/**
 * The events that concern MidoNet. A host can start many containers of other drivers, and their events must cost almost
 * nothing. The agent still follows them, but late and in batches.
 */
import { LRUCache } from 'lru-cache'
import { indexed } from '../../values/cache.ts'
import { type DockerContainer, isMidonetKey } from './docker.ts'
import type { DockerEvent } from './docker-events.ts'

/** The number of containers that are known from their events alone. */
const limits = { containers: 1_024 } as const

const withId = indexed<DockerContainer>(({ id }) => [id])

/** The mirror's view. */
export interface ConcernsDependencies {
  readonly containers: () => readonly DockerContainer[]
  /** Returns whether a network uses one of MidoNet's drivers or options. */
  readonly isOwnNetwork: (id: string) => boolean
}

/** Sorts events. In doubt, an event concerns MidoNet. */
export class Concerns {
  readonly #dependencies: ConcernsDependencies
  /** The event of a start does not name the networks, which only the events before it do. */
  readonly #connected = new LRUCache<string, true>({ max: limits.containers })

  constructor(dependencies: ConcernsDependencies) {
    this.#dependencies = dependencies
  }

  /** Returns whether an event is about anything but a container without a network or a label of MidoNet. */
  has(event: DockerEvent): boolean {
    const { isOwnNetwork } = this.#dependencies
    const { type, id, attributes } = event
    const container = containerOf(event)
    if (id === undefined || container === undefined || attributes === undefined) return true
    if (type === 'network' && isOwnNetwork(id)) this.#connected.set(container, true)
    const { labels = {}, endpoints = [] } = this.#listed(container) ?? {}
    return (
      this.#connected.has(container) ||
      [attributes, labels].some((keyed) => Object.keys(keyed).some(isMidonetKey)) ||
      endpoints.some(({ network }) => isOwnNetwork(network))
    )
  }

  /** Returns whether the agent should list the containers at once. The list has only those that are running. */
  isUrgent(event: DockerEvent): boolean {
    const container = containerOf(event)
    if (!this.has(event)) return false
    if (container === undefined || event.attributes === undefined) return true
    return event.action === 'start' || this.#listed(container) !== undefined
  }

  #listed(id: string): DockerContainer | undefined {
    return withId(this.#dependencies.containers(), id)[0]
  }
}

function containerOf({ type, id, attributes }: DockerEvent): string | undefined {
  return type === 'container' ? id : attributes?.container
}
