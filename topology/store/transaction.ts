/** The parts that all engines share: running transactions on drafts, and notifying watchers in order. */
import debug from 'debug'
import { checkRules } from '../validate/validate.ts'
import { Overlay } from './draft.ts'
import type { Indexed } from './objects.ts'
import type { Change, ChangeBatch, Draft } from './store.ts'

const log = debug('midonet:topology')

/** A transaction that waits. `run` may be called again when another one came between. */
export interface Job {
  readonly run: (draft: Draft) => void
  readonly resolve: () => void
  readonly reject: (reason: unknown) => void
}

/** A transaction that was run: what it changes, or why it failed. */
export interface Staged {
  readonly job: Job
  readonly changes: readonly Change[]
  readonly failure?: { readonly reason: unknown }
  /** Names of what it was to delete and what is not there. */
  readonly missed: ReadonlySet<string>
}

/** What a group of transactions comes to. */
export interface Group {
  readonly staged: readonly Staged[]
  /** All changes as one: each object once. */
  readonly changes: readonly Change[]
}

/** Runs each job on the outcome of those before it; one that throws leaves nothing behind. */
export function stageJobs(base: Indexed, jobs: readonly Job[]): Group {
  /** The first draft that holds takes in the others, so a job that is alone is not indexed again. */
  let group: Overlay | undefined
  const staged = jobs.map((job): Staged => {
    const draft = new Overlay(group ?? base)
    try {
      job.run(draft)
      const changes = draft.changes()
      checkRules(changes, draft)
      if (group === undefined) group = draft
      else group.absorb(changes)
      return { job, changes, missed: draft.missed }
    } catch (reason) {
      return { job, changes: [], failure: { reason }, missed: new Set() }
    } finally {
      draft.seal()
    }
  })
  const alone = staged.length === 1 ? staged[0] : undefined
  return { staged, changes: alone?.changes ?? group?.changes() ?? [] }
}

/** The listeners that are notified of each commit. */
export class Watchers {
  readonly #listeners = new Set<{ readonly notify: (batch: ChangeBatch) => void }>()

  add(listener: (batch: ChangeBatch) => void): () => void {
    // An object of its own for each call: the same function may watch twice.
    const entry = { notify: listener }
    this.#listeners.add(entry)
    return () => this.#listeners.delete(entry)
  }

  /** One that throws harms neither the commit nor the others. */
  notify(batch: ChangeBatch): void {
    for (const listener of [...this.#listeners]) {
      if (!this.#listeners.has(listener)) continue
      try {
        listener.notify(batch)
      } catch (error) {
        log('a watcher failed on revision %d: %O', batch.revision, error)
      }
    }
  }

  clear(): void {
    this.#listeners.clear()
  }
}
