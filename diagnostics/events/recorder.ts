/**
 * Recording of events. Docker does not pass names to a driver, so the name of a new container or network becomes
 * known shortly after its creation. Events therefore wait, in order, for their names.
 */

import { ApiError } from '../../api/error.ts'
import type { Selector } from '../../driver/container/select.ts'
import type { DockerMirror } from '../../driver/engine/mirror.ts'
import { doctorNetwork, isOfDoctor } from '../../names/doctor-names.ts'
import { type Names, replaceIds } from '../../names/names.ts'
import { idle, type Loop } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import type { Change, Store } from '../../topology/store/store.ts'
import { errorMessage } from '../../values/error.ts'
import { describeChanges, objectTypes } from './describe.ts'
import type { EventFilter, EventsResponse, HistoryEvent, Occurrence } from './event.ts'
import type { EventHistory } from './history.ts'

/** The limits of the wait for names. */
export const limits = {
  /** An event is recorded with an abbreviated id after this time. */
  nameMs: 5_000,
  /** With this many waiting events, all are recorded at once. */
  waiting: 1_000,
  messageLength: 1_000,
} as const

/** The dependencies of the recorder. */
export interface RecorderDependencies {
  readonly store: Store
  readonly names: Names
  readonly selector: Pick<Selector, 'findPast'>
  readonly docker: Pick<DockerMirror, 'nameOf'>
}

interface Waiting {
  readonly occurrence: Occurrence
  readonly time: string
  /** Resolves when the wait for the name is over, which sets `isReady`. */
  readonly named: Promise<void>
  isReady: boolean
}

/** Adds the changes of the topology, and other occurrences, to the history. */
export class EventRecorder {
  readonly #scope: Scope
  readonly #history: EventHistory
  readonly #dependencies: RecorderDependencies
  readonly #loop: Loop
  readonly #waiting: Waiting[] = []

  constructor(scope: Scope, history: EventHistory, dependencies: RecorderDependencies) {
    const { store } = dependencies
    this.#scope = scope
    this.#history = history
    this.#dependencies = dependencies
    this.#loop = scope.loop({
      name: 'events-record',
      firstMs: idle,
      pass: () => this.#flush(this.#waiting.length >= limits.waiting),
    })
    scope.watch({
      name: 'events-changes',
      source: store,
      handle: ({ changes }) => this.#follow(changes),
      // A missed commit cannot be read again, so the history shows where it is incomplete.
      resync: () =>
        this.record({
          type: 'agent',
          action: 'gap',
          name: '',
          message: 'changes were not recorded',
        }),
    })
    scope.onClose(() => this.#flush(true))
  }

  record(occurrence: Occurrence): void {
    const named = this.#dependencies.docker
      .nameOf(occurrence.name, limits.nameMs)
      .catch((error) =>
        this.#scope.warn(`cannot find the name for an event: ${errorMessage(error)}`),
      )
      .then(() => {
        waiting.isReady = true
        this.#loop.within(0)
      })
    const waiting = { occurrence, time: new Date().toISOString(), named, isReady: false }
    if (this.#waiting.push(waiting) >= limits.waiting) this.#loop.within(0)
  }

  /** Returns the history, including everything that has happened before this call. @throws ApiError */
  async list(filter: EventFilter): Promise<EventsResponse> {
    const type = filter.type === undefined ? undefined : readType(filter.type)
    if (Number.isNaN(new Date(filter.sinceMs ?? 0).getTime()))
      throw new ApiError('INVALID_REQUEST', 'since is out of range; use a shorter duration')
    await Promise.all(this.#waiting.map(({ named }) => named))
    this.#flush(false)
    const { selector, names } = this.#dependencies
    // A follower asks several times a second, mostly in vain.
    const hasNews = filter.after !== this.#history.last
    const found =
      hasNews && filter.name ? selector.findPast(filter.name, this.#history.containers) : undefined
    // The events of a network already include those of its containers on it.
    const containers = found && found.kind !== 'network' ? found.containers : []
    const response = this.#history.list({ ...filter, type, containers }, names)
    return { ...response, ...(found?.note !== undefined && { note: found.note }) }
  }

  #follow(changes: readonly Change[]): void {
    for (const occurrence of describeChanges(this.#dependencies.store, changes))
      this.record(occurrence)
  }

  #flush(isForced: boolean): void {
    const first = isForced ? -1 : this.#waiting.findIndex(({ isReady }) => !isReady)
    const ready = this.#waiting.splice(0, first < 0 ? this.#waiting.length : first)
    const events = ready.map((event) => this.#withNames(event))
    this.#history.add(events.filter((event) => !isDoctorsTest(event)))
  }

  #withNames({ occurrence, time }: Waiting): Omit<HistoryEvent, 'sequence'> {
    const { name, attributes = {}, changes, message, ...rest } = occurrence
    const { names } = this.#dependencies
    const named = (text: string) => names.get(text) ?? replaceIds(text, names)
    const fields = Object.entries(attributes).map(([field, value]) => [field, named(value)])
    return {
      time,
      ...rest,
      name: named(name),
      ...(fields.length > 0 && { attributes: Object.fromEntries(fields) }),
      ...(changes !== undefined && {
        changes: changes.map(({ field, from, to }) => ({
          field,
          ...(from !== undefined && { from: named(from) }),
          ...(to !== undefined && { to: named(to) }),
        })),
      }),
      ...(message !== undefined && { message: message.slice(0, limits.messageLength) }),
    }
  }
}

/** Reads a type, also in the spelling of `midonet cli` or in the plural. @throws ApiError */
function readType(text: string): string {
  const types = [...objectTypes, 'agent', 'problem', 'repair'].sort()
  const typed = text.replaceAll('-', '').toLowerCase()
  const type = types.find((type) => [type, `${type}s`].some((form) => form.toLowerCase() === typed))
  if (type !== undefined) return type
  const what = `unknown event type ${JSON.stringify(text)}`
  throw new ApiError('INVALID_REQUEST', `${what}; use one of ${types.join(', ')}`)
}

/** A container's name alone is not enough, because whoever starts a container could use it to evade the history. */
function isDoctorsTest({
  type,
  name,
  attributes,
  message,
}: Omit<HistoryEvent, 'sequence'>): boolean {
  if (message !== undefined || !isOfDoctor(name)) return false
  return type !== 'container' || attributes?.network === doctorNetwork
}
