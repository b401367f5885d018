/** The observations of a host by network name, each with a file that outlives the network and the agent. */
import { createHash } from 'node:crypto'
import { mkdirSync, readdirSync, rmSync } from 'node:fs'
import { basename, join } from 'node:path'
import type { Scope } from '../../runtime/scope.ts'
import { errorMessage, hasCode } from '../../text/error.ts'
import { readIfExists, writeAtomic } from '../../text/file.ts'
import { StateFile } from '../state-file.ts'
import { Observation } from './observation.ts'

/** The number of observations. The one that has ended first makes room for a new one. */
export const observationsMax = 64

/** The observations in one directory. */
export class Observations {
  readonly #folder: string
  readonly #all = new Map<string, Observation>()
  readonly #scope: Scope
  readonly #file: StateFile
  /** The names of the files that have not been read yet, or undefined until the directory has been listed. */
  #unread: Set<string> | undefined

  /** Loads the files of the previous agent. Malformed files are skipped. */
  constructor(scope: Scope, folder: string) {
    this.#scope = scope
    this.#folder = folder
    this.#file = new StateFile(scope, {
      name: 'policy-observation-files',
      what: 'the observations',
      file: folder,
      savesPartly: true,
      load: () => this.#load(),
      save: () => this.#write(),
    })
  }

  /** Returns whether a network may have a file that could not be read. */
  isUnread(network: string): boolean {
    return this.#unread?.has(basename(this.#pathOf(network))) ?? true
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
    rmSync(this.#pathOf(network), { force: true })
    this.#unread?.delete(basename(this.#pathOf(network)))
  }

  /** Writes the changed observations. A failure is a problem, and is retried. */
  save(): void {
    this.#file.saveNow()
  }

  #load(): void {
    this.#unread ??= new Set(listFiles(this.#folder))
    const unread = this.#unread
    forAll([...unread], (name) => {
      const path = join(this.#folder, name)
      const read = parseObservation(readIfExists(path) ?? '')
      unread.delete(name)
      if (read === undefined || path !== this.#pathOf(read.network))
        return this.#scope.warn(`skipped the malformed observation ${path}`)
      const newer = this.#all.get(read.network)
      if (newer === undefined) this.#all.set(read.network, read)
      else newer.merge(read)
    })
  }

  #write(): void {
    const changed = this.list().filter((one) => one.isChanged && !this.isUnread(one.network))
    forAll(changed, (observation) => {
      mkdirSync(this.#folder, { recursive: true, mode: 0o700 })
      writeAtomic(this.#pathOf(observation.network), JSON.stringify(observation), { mode: 0o600 })
      observation.isChanged = false
    })
  }

  /** A network's name can be longer than a file name. */
  #pathOf(network: string): string {
    return join(this.#folder, createHash('sha256').update(network).digest('hex').slice(0, 32))
  }
}

/** Lists the files without the drafts of interrupted writes. */
function listFiles(folder: string): readonly string[] {
  try {
    return readdirSync(folder).filter((name) => !name.endsWith('.new'))
  } catch (error) {
    if (hasCode(error, 'ENOENT')) return []
    throw error
  }
}

function parseObservation(text: string): Observation | undefined {
  try {
    return Observation.from(JSON.parse(text))
  } catch (error) {
    if (error instanceof SyntaxError) return undefined
    throw error
  }
}

/** Applies `work` to all items, also after a failure, and then throws the first failure. */
function forAll<Item>(items: readonly Item[], work: (item: Item) => void): void {
  const errors: unknown[] = []
  for (const item of items)
    try {
      work(item)
    } catch (error) {
      errors.push(error)
    }
  if (errors.length > 0) throw errors[0]
}
