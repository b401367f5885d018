/** The parts that all engines share: running transactions on drafts, and notifying watchers in order. */
import { stackOf } from '../../files/stack.ts'
import { checkRules } from '../validate/validate.ts'
import { Overlay } from './draft.ts'
import type { Indexed } from './objects.ts'
import type { Change, ChangeBatch, Draft } from './store.ts'

/** A queued transaction. `run` may be called again after a conflict. */
export interface Job {
  readonly run: (draft: Draft) => void
  readonly resolve: () => void
  readonly reject: (reason: unknown) => void
  /** How long the job waits for its outcome, if that differs from the engine's default. */
  readonly waitMs?: number | undefined
  /** See `TransactSettings`. */
  readonly isCleanup?: boolean | undefined
}

/** A transaction that has run, with its changes or its error. */
export interface Staged {
  readonly job: Job
  readonly changes: readonly Change[]
  readonly failure?: { readonly reason: unknown }
  /** The names of the objects that it deleted but that did not exist. */
  readonly missed: ReadonlySet<string>
}

/** The result of running a group of transactions. */
export interface Group {
  readonly staged: readonly Staged[]
  /** The net changes of the group, with one change per object. */
  readonly changes: readonly Change[]
}

/** Runs each job on the result of the previous jobs. The writes of a job that throws are discarded. */
export function stageJobs(base: Indexed, jobs: readonly Job[]): Group {
  /** The first successful draft absorbs the later drafts, so a single job is not indexed twice. */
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

/** Runs and validates a transaction, and returns its changes without committing them. */
export function stageAlone(base: Indexed, run: Job['run']): readonly Change[] {
  const { staged, changes } = stageJobs(base, [{ run, resolve: () => {}, reject: () => {} }])
  const failure = staged[0]?.failure
  if (failure !== undefined) throw failure.reason
  return changes
}

/** The listeners that are notified of each commit. */
export class Watchers {
  readonly #listeners = new Set<{ readonly notify: (batch: ChangeBatch) => void }>()

  add(listener: (batch: ChangeBatch) => void): () => void {
    // Each call gets a separate entry, because the same function may be added twice.
    const entry = { notify: listener }
    this.#listeners.add(entry)
    return () => this.#listeners.delete(entry)
  }

  /** Calls each listener. An exception affects neither the commit nor the other listeners. */
  notify(batch: ChangeBatch): void {
    for (const listener of [...this.#listeners]) {
      if (!this.#listeners.has(listener)) continue
      try {
        listener.notify(batch)
      } catch (error) {
        console.error(
          `midonet: a watcher of the store failed on revision ${batch.revision}: ${stackOf(error)}`,
        )
      }
    }
  }

  clear(): void {
    this.#listeners.clear()
  }
}
