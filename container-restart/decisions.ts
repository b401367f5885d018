/**
 * The file of the decisions about failed starts. Docker stops showing that a container has failed because of another
 * as soon as that one runs, and a report that has ended must not return with the next agent.
 */

import { fromJsonLines, toJsonLines } from '../files/file.ts'
import type { Scope } from '../runtime/scope.ts'
import { StateFile } from '../runtime/state-file.ts'
import { fieldsOf } from '../values/fields.ts'

/** `report` lasts until the container runs or is removed. `report-briefly` turns into `ignore` by itself. */
const actions = ['start', 'report', 'report-briefly', 'ignore'] as const

/** The decision about a container, which applies until the container next runs. */
export interface RestartDecision {
  readonly id: string
  readonly startedAt: string
  readonly action: (typeof actions)[number]
}

/** The decisions by container id. The file exists only while there is one. */
export class RestartDecisions {
  readonly #all = new Map<string, RestartDecision>()
  readonly #file: StateFile

  constructor(scope: Scope, file: string) {
    this.#file = StateFile.ofText(scope, {
      name: 'failed-starts-file',
      what: 'the list of containers that could not start',
      file,
      isDurable: true,
      load: (text = '') => {
        // A damaged line is decided again from Docker's state.
        for (const decision of fromJsonLines(text, isDecision).values)
          if (!this.#all.has(decision.id)) this.#all.set(decision.id, decision)
      },
      content: () => (this.#all.size === 0 ? undefined : toJsonLines(this.#all.values())),
    })
  }

  get ids(): readonly string[] {
    return [...this.#all.keys()]
  }

  get(id: string): RestartDecision | undefined {
    return this.#all.get(id)
  }

  set({ id, startedAt }: Omit<RestartDecision, 'action'>, action: RestartDecision['action']): void {
    const before = this.#all.get(id)
    if (before?.startedAt === startedAt && before.action === action) return
    this.#all.set(id, { id, startedAt, action })
    this.#file.saveWithin(0)
  }

  delete(id: string): void {
    if (this.#all.delete(id)) this.#file.saveWithin(0)
  }
}

function isDecision(value: unknown): value is RestartDecision {
  const { id, startedAt, action } = fieldsOf(value)
  return (
    typeof id === 'string' &&
    typeof startedAt === 'string' &&
    actions.some((known) => known === action)
  )
}
