/** The runs of a host, each with a file that outlives the container and the agent. */
import { createHash } from 'node:crypto'
import { mkdirSync, readdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import type { Scope } from '../../runtime/scope.ts'
import { hasCode } from '../../text/error.ts'
import { readIfExists, writeAtomic } from '../../text/file.ts'
import { StateFile } from '../state-file.ts'
import { Run } from './run.ts'

/** The number of ended runs that are kept. The one that has ended first is removed first. */
export const endedMax = 256

/** The runs in one directory. */
export class Runs {
  readonly #scope: Scope
  readonly #folder: string
  readonly #all = new Map<string, Run>()
  /** The keys whose files must be written or removed. */
  readonly #changed = new Set<string>()
  readonly #file: StateFile
  #isLoaded = false

  /** Loads the files of the previous agent. Malformed files are removed. */
  constructor(scope: Scope, folder: string) {
    this.#scope = scope
    this.#folder = folder
    this.#file = new StateFile(scope, {
      name: 'policy-report-files',
      what: 'the reports of containers',
      file: folder,
      load: () => this.#load(),
      save: () => this.#write(),
    })
  }

  /** False while the files cannot be read. A run that is missing may then exist. */
  get isLoaded(): boolean {
    return this.#isLoaded
  }

  get(key: string): Run | undefined {
    return this.#all.get(key)
  }

  list(): readonly Run[] {
    return [...this.#all.values()]
  }

  /** Adds a run or notes its change, which is written within `ms`. */
  save(run: Run, ms: number): void {
    this.#all.set(run.key, run)
    this.#changed.add(run.key)
    this.#file.saveWithin(ms)
  }

  /** Removes the ended runs beyond the limit. A container that restarts in a loop keeps only its latest. */
  prune(): void {
    const ended = this.list()
      .filter(({ isFinal }) => isFinal)
      .sort((a, b) => (b.endedMs ?? 0) - (a.endedMs ?? 0))
    const kept = new Set<string>()
    for (const { key, container } of ended) {
      const owner = container || key
      if (!kept.has(owner) && kept.size < endedMax) {
        kept.add(owner)
        continue
      }
      this.#all.delete(key)
      this.#changed.add(key)
      this.#file.saveWithin(0)
    }
  }

  #load(): void {
    for (const name of listFiles(this.#folder)) {
      const path = join(this.#folder, name)
      const run = parseRun(readIfExists(path) ?? '')
      if (run === undefined || path !== this.#pathOf(run.key)) {
        if (!name.endsWith('.new')) this.#scope.warn(`removed the malformed report ${path}`)
        rmSync(path, { force: true })
        continue
      }
      const newer = this.#all.get(run.key)
      if (newer !== undefined) continue
      // The recorder continues the runs whose containers still exist.
      if (!run.isFinal) {
        run.losses.add('agent-down')
        run.endedMs ??= Date.now()
        run.isFinal = true
        this.#changed.add(run.key)
      }
      this.#all.set(run.key, run)
    }
    this.#isLoaded = true
  }

  #write(): void {
    mkdirSync(this.#folder, { recursive: true, mode: 0o700 })
    for (const key of this.#changed) {
      const run = this.#all.get(key)
      if (run === undefined) rmSync(this.#pathOf(key), { force: true })
      else writeAtomic(this.#pathOf(key), JSON.stringify(run), { mode: 0o600 })
      this.#changed.delete(key)
    }
  }

  #pathOf(key: string): string {
    return join(this.#folder, createHash('sha256').update(key).digest('hex').slice(0, 32))
  }
}

function listFiles(folder: string): readonly string[] {
  try {
    return readdirSync(folder)
  } catch (error) {
    if (hasCode(error, 'ENOENT')) return []
    throw error
  }
}

function parseRun(text: string): Run | undefined {
  try {
    return Run.from(JSON.parse(text))
  } catch (error) {
    if (error instanceof SyntaxError) return undefined
    throw error
  }
}
