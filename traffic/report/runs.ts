/** The runs of a host, each with a file that outlives the container and the agent. */
import type { Scope } from '../../runtime/scope.ts'
import { StateFolder } from '../../runtime/state-folder.ts'
import { Run } from './run.ts'

/** The number of ended runs that are kept. The one that has ended first is removed first. */
export const endedMax = 256

/** The runs in one directory. */
export class Runs {
  readonly #all = new Map<string, Run>()
  readonly #files: StateFolder<Run>
  /** The runs that were running when the previous agent ended, until their end is saved. */
  readonly #interrupted: string[] = []

  /** Loads the files of the previous agent. */
  constructor(scope: Scope, folder: string) {
    this.#files = new StateFolder(scope, {
      name: 'policy-report-files',
      what: 'the reports of containers',
      folder,
      parse: (json) => Run.from(json),
      keyOf: ({ key }) => key,
      restore: (run) => this.#restore(run),
      current: (key) => this.#all.get(key),
    })
  }

  /** False while the files cannot be read. A run that is missing may then exist. */
  get isLoaded(): boolean {
    return this.#files.isLoaded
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
    for (const key of [run.key, ...this.#interrupted.splice(0)]) this.#files.saveWithin(key, ms)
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
      this.#files.saveWithin(key, 0)
    }
  }

  #restore(run: Run): void {
    if (this.#all.has(run.key)) return
    // The recorder continues the runs whose containers still exist.
    if (!run.isFinal) {
      run.losses.add('agent-down')
      run.endedMs ??= Date.now()
      run.isFinal = true
      this.#interrupted.push(run.key)
    }
    this.#all.set(run.key, run)
  }
}
