/** The settings of Docker's networks of all drivers. They never change, so Docker is asked only for an unknown one. */
import { idle, type Loop } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent } from '../../runtime/trigger.ts'
import type { NetworkSummary } from './docker.ts'
import type { DockerEvent } from './docker-events.ts'
import { type DockerMirror, dockerProblem, limits } from './mirror.ts'

/** A network as a container refers to it. Until the container's first start, it has only what the user typed. */
export interface NetworkReference {
  readonly id: string
  readonly name: string
}

/** The last listing. */
export class NetworkSummaries {
  readonly #loop: Loop
  #all: readonly NetworkSummary[] = []
  /** The ids that a listing has lacked. A container can still refer to a deleted network. */
  readonly #absent = new Set<string>()

  constructor(scope: Scope, docker: Pick<DockerMirror, 'client' | 'events'>) {
    this.#loop = scope.loop({
      name: 'docker-network-summaries',
      firstMs: idle,
      hasCooldown: false,
      triggers: [onEvent(docker.events, (event) => this.#follow(event))],
      retry: limits.retry,
      problem: dockerProblem,
      pass: async () => {
        this.#all = await docker.client.summaries()
      },
    })
  }

  find({ id, name }: NetworkReference): NetworkSummary | undefined {
    if (id !== '') return this.#all.find((network) => network.id === id)
    return (
      this.#all.find((network) => network.name === name) ??
      this.#all.find((network) => name.length >= 12 && network.id.startsWith(name))
    )
  }

  /** Returns whether a listing has shown a network, or its absence. */
  isKnown(reference: NetworkReference): boolean {
    return this.#absent.has(reference.id) || this.find(reference) !== undefined
  }

  /** Lists the networks if one of these is unknown, unless the loop is retrying by itself. Never rejects. */
  async load(references: readonly NetworkReference[]): Promise<void> {
    if (this.#loop.isFailing || references.every((reference) => this.isKnown(reference))) return
    await this.#loop.run()
    if (this.#loop.isFailing) return
    for (const reference of references)
      if (reference.id !== '' && !this.isKnown(reference)) this.#absent.add(reference.id)
  }

  /** The name of a deleted network may return with another driver. Schedules no pass. */
  #follow({ type, action, id }: DockerEvent): false {
    if (type === 'any' || (type === 'network' && action === 'create')) this.#absent.clear()
    if (type === 'any') this.#all = []
    else if (type === 'network' && (action === 'destroy' || action === 'remove'))
      this.#all = this.#all.filter((network) => network.id !== id)
    return false
  }
}
