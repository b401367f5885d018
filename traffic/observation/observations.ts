/** The observations of a host by network name, each with a file that outlives the network and the agent. */
import type { Scope } from '../../runtime/scope.ts'
import { StateFolder } from '../../runtime/state-folder.ts'
import { errorMessage } from '../../values/error.ts'
import { Observation } from './observation.ts'

/** The number of observations. The one that has ended first makes room for a new one. */
export const observationsMax = 64

/** The observations in one directory. */
export class Observations {
  readonly #all = new Map<string, Observation>()
  readonly #scope: Scope
  readonly #files: StateFolder<Observation>

  /** Loads the files of the previous agent. */
  constructor(scope: Scope, folder: string) {
    this.#scope = scope
    this.#files = new StateFolder(scope, {
      name: 'policy-observation-files',
      what: 'the observations',
      folder,
      parse: (json) => Observation.from(json),
      keyOf: ({ network }) => network,
      restore: (stored) => {
        const newer = this.#all.get(stored.network)
        if (newer === undefined) this.#all.set(stored.network, stored)
        else newer.merge(stored)
      },
      current: (network) => this.#all.get(network),
    })
  }

  /** False while a file cannot be read. Any project may then have further records. */
  get isLoaded(): boolean {
    return this.#files.isLoaded
  }

  /** Returns whether a network may have a file that could not be read. */
  isUnread(network: string): boolean {
    return this.#files.isUnread(network)
  }

  get(network: string): Observation | undefined {
    return this.#all.get(network)
  }

  list(): readonly Observation[] {
    return [...this.#all.values()]
  }

  /** Returns the observation of a network, or a new one. Returns undefined if running observations leave no room. */
  open(network: string, nowMs: number): Observation | undefined {
    if (this.#all.has(network)) return this.#all.get(network)
    if (this.#all.size >= observationsMax) {
      const [oldest] = this.list()
        .filter(({ isRunning }) => !isRunning)
        .sort((a, b) => a.lastMs - b.lastMs)
      if (oldest === undefined) return undefined
      try {
        this.delete(oldest.network)
      } catch (error) {
        this.#scope.warn(
          `cannot remove the observation of ${oldest.network}: ${errorMessage(error)}`,
        )
      }
    }
    this.#all.set(network, new Observation(network, nowMs))
    return this.#all.get(network)
  }

  /** Throws if the file cannot be removed. */
  delete(network: string): void {
    this.#all.delete(network)
    this.#files.remove(network)
  }

  /** Writes the changed observations. A failure is a problem, and is retried. */
  save(): void {
    const changed = this.list().filter(({ isChanged }) => isChanged)
    for (const observation of changed) observation.isChanged = false
    this.#files.saveNow(changed.map(({ network }) => network))
  }
}
