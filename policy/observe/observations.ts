/** The observations of a host by network name, each with a file that outlives the network and the agent. */
import { createHash } from 'node:crypto'
import { mkdirSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { errorMessage } from '../../text/error.ts'
import { Observation } from './observation.ts'

/** The number of observations. The one that has ended first makes room for a new one. */
export const observationsMax = 64

/** The observations in one directory. */
export class Observations {
  readonly #folder: string
  readonly #all = new Map<string, Observation>()
  #problem = ''

  /** Loads the files of the previous agent. Malformed files are skipped. */
  constructor(folder: string) {
    this.#folder = folder
    for (const file of attempt(() => readdirSync(folder)) ?? []) {
      const path = join(folder, file)
      const read = Observation.from(attempt(() => JSON.parse(readFileSync(path, 'utf8'))))
      if (read !== undefined && path === this.#pathOf(read.network))
        this.#all.set(read.network, read)
    }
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
      attempt(() => this.delete(oldest.network))
    }
    this.#all.set(network, new Observation(network, nowMs))
    return this.#all.get(network)
  }

  /** Throws if the file cannot be removed. */
  delete(network: string): void {
    this.#all.delete(network)
    rmSync(this.#pathOf(network), { force: true })
  }

  /** Writes the changed observations. One that cannot be written is tried again in the next call. */
  save(): void {
    for (const observation of this.list().filter(({ isChanged }) => isChanged)) {
      const path = this.#pathOf(observation.network)
      try {
        mkdirSync(this.#folder, { recursive: true, mode: 0o700 })
        writeFileSync(`${path}.new`, JSON.stringify(observation), { mode: 0o600 })
        renameSync(`${path}.new`, path)
        observation.isChanged = false
        this.#problem = ''
      } catch (error) {
        const problem = errorMessage(error)
        if (problem !== this.#problem)
          console.error(`midonet: cannot save the observation of a network: ${problem}`)
        this.#problem = problem
        return
      }
    }
  }

  /** A network's name can be longer than a file name. */
  #pathOf(network: string): string {
    return join(this.#folder, createHash('sha256').update(network).digest('hex').slice(0, 32))
  }
}

function attempt<T>(work: () => T): T | undefined {
  try {
    return work()
  } catch {
    return undefined
  }
}
