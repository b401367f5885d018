/**
 * The queue of preparation. A task depends on tags as a flow does, so a change repeats only the tasks that it affects.
 * The scopes take turns, and each has some flows that a large one cannot use up.
 */

import type { Bound } from '../../problems/shares.ts'
import type { Tag } from '../../simulator/table/tag.ts'
import type { FlowInstaller } from '../flow/installer.ts'
import { FlowTable, type Tally } from '../flow/table.ts'

/** The kinds of tasks in the order in which they run. */
export const ranks = { scope: 0, external: 1, local: 2, remote: 3, resolved: 4 } as const

/** The shares of the flow limit. */
export const limits = {
  /** Up to these, the tasks of each rank run. */
  shares: [1, 1 / 2, 7 / 16, 1 / 4, 1],
  /** The tasks of a scope with a smaller share than `smallScope` run up to `reserve`. */
  smallScope: 1 / 32,
  reserve: 3 / 4,
  /** The number of changes during one task after which it begins again in any case. */
  changes: 4096,
} as const

/** The prepared flows and the waiting tasks of one scope. */
export class Account implements Tally {
  flows = 0
  readonly waiting = limits.shares.map(() => new Set<Task>())
}

/** A part of the work. */
export interface Task {
  readonly id: number
  readonly rank: number
  readonly account: Account
  /** The ids of the ports whose traffic the task prepares. */
  readonly ports: readonly string[]
  /** Returns the port that is reported if the rules exceed a bound, instead of `ports`. */
  readonly owner?: () => readonly string[]
  /**
   * Yields when it can pause, and returns the tags on which the result depends. `isCurrent` returns whether a result
   * with these tags has survived the changes during the pauses. If not, the task must have no effect, and runs again.
   */
  run(isCurrent: (tags: ReadonlySet<Tag>) => boolean): Generator<void, readonly Tag[]>
}

interface Running {
  readonly task: Task
  readonly steps: Generator<void, readonly Tag[]>
  readonly changed: Set<Tag>
}

/** The tasks of one host. */
export class Tasks {
  /** The tasks whose last run has reached a bound. */
  readonly limited = new Map<Task, ReadonlySet<Bound>>()
  readonly #flows: FlowInstaller
  readonly #tasks: (Task | undefined)[] = []
  readonly #freeIds: number[] = []
  /** The tags of the finished tasks, by task id. */
  readonly #finished = new FlowTable()
  /** By rank, the accounts with waiting tasks in the order of their turns. */
  readonly #turns = limits.shares.map(() => new Set<Account>())
  #running: Running | undefined

  constructor(flows: FlowInstaller) {
    this.#flows = flows
  }

  get hasWork(): boolean {
    return this.#running !== undefined || this.#next() !== undefined
  }

  get isRunning(): boolean {
    return this.#running !== undefined
  }

  /** The tasks that wait for room in the flow table. */
  get blocked(): readonly Task[] {
    return this.#turns.flatMap((accounts, rank) =>
      [...accounts].flatMap((account) =>
        this.#hasRoom(account, rank) ? [] : [...(account.waiting[rank] ?? [])],
      ),
    )
  }

  /** Adds a task. With `tags`, it first runs when one of them changes. */
  add(plan: Omit<Task, 'id'>, tags?: readonly Tag[]): Task {
    const task = { ...plan, id: this.#freeIds.pop() ?? this.#tasks.length }
    this.#tasks[task.id] = task
    if (tags === undefined) this.repeat(task)
    else this.#finish(task, tags)
    return task
  }

  remove(task: Task): void {
    if (this.#tasks[task.id] !== task) return
    this.#tasks[task.id] = undefined
    this.#freeIds.push(task.id)
    this.#finished.remove(task.id)
    this.limited.delete(task)
    this.#dequeue(task)
    if (this.#running?.task === task) this.#running = undefined
  }

  repeat(task: Task): void {
    task.account.waiting[task.rank]?.add(task)
    this.#turns[task.rank]?.add(task.account)
  }

  invalidate(tags: readonly Tag[]): void {
    const changed = this.#running?.changed
    for (const tag of tags) {
      this.#finished.invalidate(tag, this.#repeatId)
      if (changed !== undefined && changed.size < limits.changes) changed.add(tag)
    }
  }

  /** Returns the finished tasks that depend on a tag. */
  with(tag: Tag): readonly Task[] {
    return [...this.#finished.with(tag)].flatMap(({ id }) => this.#tasks[id] ?? [])
  }

  /** Runs a task up to its next pause. Returns false if there is none. */
  step(): boolean {
    const running = this.#running ?? this.#begin()
    if (running === undefined) return false
    const { value: tags, done } = running.steps.next()
    if (done !== true || this.#running !== running) return true
    this.#running = undefined
    this.#finish(running.task, tags)
    return true
  }

  #begin(): Running | undefined {
    const task = this.#next()
    if (task === undefined) return undefined
    const turns = this.#turns[task.rank]
    this.#dequeue(task)
    if (turns?.delete(task.account) === true) turns.add(task.account)
    const changed = new Set<Tag>()
    const steps = task.run((tags) => {
      const isCurrent = changed.size < limits.changes && ![...changed].some((tag) => tags.has(tag))
      if (!isCurrent) this.repeat(task)
      return isCurrent
    })
    this.#running = { task, steps, changed }
    return this.#running
  }

  #next(): Task | undefined {
    for (const [rank, accounts] of this.#turns.entries())
      for (const account of accounts)
        if (this.#hasRoom(account, rank))
          for (const task of account.waiting[rank] ?? []) return task
    return undefined
  }

  #hasRoom({ flows }: Account, rank: number): boolean {
    const { table, limit } = this.#flows
    const reserve = flows < limit * limits.smallScope ? limits.reserve : 0
    return table.pinned < limit * Math.max(limits.shares[rank] ?? 0, reserve)
  }

  #dequeue(task: Task): void {
    const waiting = task.account.waiting[task.rank]
    waiting?.delete(task)
    if (waiting?.size === 0) this.#turns[task.rank]?.delete(task.account)
  }

  #finish({ id }: Task, tags: readonly Tag[]): void {
    this.#finished.add(id, { tags, tagCount: tags.length, sources: [], endsMs: undefined }, 0, 0)
  }

  readonly #repeatId = (id: number): void => {
    const task = this.#tasks[id]
    if (task !== undefined) this.repeat(task)
  }
}
