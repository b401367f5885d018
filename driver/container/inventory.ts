/**
 * The records of the containers that do not run. Compose also reconnects stopped containers without their options, and
 * Docker may drop the image of a container before its first start, so both are recorded when it is created.
 */

import pMap, { pMapSettled } from 'p-map'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent } from '../../runtime/trigger.ts'
import type { DockerContainer } from '../engine/docker.ts'
import type { DockerEvent } from '../engine/docker-events.ts'
import { type DockerMirror, dockerProblem } from '../engine/mirror.ts'
import type { DockerDirectory } from './directory.ts'
import type { Examiner } from './examine.ts'
import { type Container, readContainer, readListed } from './record.ts'
import type { ContainerRecords } from './records.ts'

const concurrency = 8

/** The dependencies of the inventory. */
export interface InventoryDependencies {
  readonly docker: DockerMirror
  readonly records: ContainerRecords
  readonly directory: DockerDirectory
  readonly examiner: Pick<Examiner, 'compare' | 'prove'>
}

/** Adds new containers to the records, and removes the deleted ones. */
export class Inventory {
  readonly #dependencies: InventoryDependencies
  /** The last action on each container that events have named. Without a map, all may have changed. */
  #changed: Map<string, string> | undefined

  constructor(scope: Scope, dependencies: InventoryDependencies) {
    this.#dependencies = dependencies
    scope.loop({
      name: 'container-inventory',
      triggers: [onEvent(dependencies.docker.events, (event) => this.#note(event))],
      problem: dockerProblem,
      pass: () => this.#pass(),
    })
  }

  #note({ type, action = '', id }: DockerEvent): boolean {
    const isRelevant = type === 'container' && ['create', 'rename', 'destroy'].includes(action)
    if (type === 'any') this.#changed = undefined
    else if (isRelevant && id !== undefined) this.#changed?.set(id, action)
    return type === 'any' || isRelevant
  }

  async #pass(): Promise<void> {
    const { docker, directory } = this.#dependencies
    if (!docker.isExpected()) return
    const changed = this.#changed
    this.#changed = new Map()
    try {
      await directory.refresh()
      if (changed === undefined) await this.#readAll()
      else await pMap([...changed], (change) => this.#follow(...change), { concurrency })
    } catch (error) {
      this.#changed = undefined
      throw error
    }
  }

  async #follow(id: string, action: string): Promise<void> {
    const { records, directory, examiner } = this.#dependencies
    if (action === 'destroy') return records.forget(id)
    // The files lack an endpoint that the container is joining now.
    const known = action === 'create' ? records.get(id) : undefined
    const container = known ?? directory.read(id) ?? (await this.#describe(id))
    if (container === undefined) return
    if (known === undefined) records.put(container)
    await Promise.all([examiner.compare(container), examiner.prove(container)])
  }

  async #readAll(): Promise<void> {
    const { docker, records } = this.#dependencies
    const recorded = new Set([
      ...records.existing.map(({ id }) => id),
      ...records.stored.map(({ container }) => container),
    ])
    const listed = await docker.client.allContainers()
    await visitAll(listed, (container) => this.#add(container))
    for (const { id } of listed) recorded.delete(id)
    // A container that a listing omits may still exist.
    await visitAll(recorded, async (id) => {
      if ((await this.#describe(id)) === undefined) records.forget(id)
    })
  }

  /** Without Docker's directory, only the containers of Compose are worth a request. */
  async #add(listed: DockerContainer): Promise<void> {
    const { records, directory, examiner } = this.#dependencies
    const { id, name, endpoints } = listed
    if (records.get(id)?.name !== name) {
      const summary = readListed(listed)
      const needsOptions = summary.compose !== undefined && endpoints.length === 0
      const described = directory.read(id) ?? (needsOptions ? await this.#describe(id) : summary)
      if (described !== undefined && records.get(id)?.name !== name) records.put(described)
    }
    const container = records.get(id)
    if (container !== undefined)
      await Promise.all([examiner.compare(container), examiner.prove(container)])
  }

  async #describe(id: string): Promise<Container | undefined> {
    const description = await this.#dependencies.docker.client.describe(id)
    return description === undefined ? undefined : readContainer(id, description)
  }
}

/** Throws the first error only at the end, because a container that Docker cannot describe must not hide the others. */
async function visitAll<Item>(
  items: Iterable<Item>,
  visit: (item: Item) => Promise<void>,
): Promise<void> {
  for (const result of await pMapSettled(items, visit, { concurrency }))
    if (result.status === 'rejected') throw result.reason
}
