/**
 * Recording of events. Docker does not pass names to a driver, so the name of a new container or network becomes
 * known shortly after its creation, and is forgotten shortly before its deletion. Events therefore wait, in order,
 * for their names, and names are remembered for as long as their objects exist.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { ApiError } from '../../api/error.ts'
import { collectNames } from '../../driver/engine/names.ts'
import { type Names, replaceIds } from '../../text/names.ts'
import type { Store } from '../../topology/store/store.ts'
import { describeChanges, objectTypes } from './describe.ts'
import type { EventFilter, EventsResponse, HistoryEvent, Occurrence } from './event.ts'
import type { EventHistory } from './history.ts'

/** The limits of the wait for names. */
export const limits = {
  /** An event is recorded with an abbreviated id after this time. */
  nameMs: 5_000,
  /** Docker is queried for a container's name after this time. It lists a container only once it has started. */
  startMs: 500,
  pollMs: 100,
  /** The minimum interval between requests for Docker's networks. */
  queryMs: 300,
  waiting: 1_000,
  messageLength: 1_000,
} as const

/** The sources of names. */
export interface NameSource {
  /** Returns the names that the driver knows. */
  readonly known: () => Names
  /** Lists Docker's networks with their endpoints, which the driver does only after some seconds. Never rejects. */
  readonly query: () => Promise<Names>
}

interface Waiting {
  readonly occurrence: Occurrence
  readonly time: string
  readonly sinceMs: number
}

/** Adds the changes of the topology, and other occurrences, to the history. */
export class EventRecorder {
  readonly #history: EventHistory
  readonly #source: NameSource
  readonly #names = new Map<string, string>()
  readonly #waiting: Waiting[] = []
  /** The names to forget once no event waits, if their objects are gone. */
  readonly #doubtful = new Set<string>()
  #store: Store | undefined
  #host = ''
  #stopWatching: (() => void) | undefined
  #timer: NodeJS.Timeout | undefined
  #nextQueryMs = 0

  constructor(history: EventHistory, source: NameSource) {
    this.#history = history
    this.#source = source
  }

  /** Records all later changes of the store. */
  follow(store: Store, host: string): void {
    this.#host = host
    this.#store = store
    const stored = collectNames({ store })
    this.learn(stored)
    this.#stopWatching = store.watch(({ changes }) => {
      for (const { kind, id, value } of changes) {
        if (kind !== 'endpoint' && kind !== 'network' && kind !== 'dockerName') continue
        const name = stored.get(id)
        if (name !== undefined) this.#names.set(id, name)
        if (value === undefined) this.#doubtful.add(id)
      }
      for (const occurrence of describeChanges(store, changes)) this.record(occurrence)
    })
  }

  /** Remembers names for the events of their objects' deletion. Call it with each listing from Docker. */
  learn(names: Names): void {
    for (const [id, name] of names) {
      if (this.#names.get(id) === name) continue
      // Docker also lists the objects of other drivers.
      if (this.#exists(id) || this.#waiting.length > 0) this.#names.set(id, name)
      if (!this.#exists(id) && this.#waiting.length > 0) this.#doubtful.add(id)
    }
  }

  record(occurrence: Occurrence): void {
    const sinceMs = performance.now()
    this.#waiting.push({ occurrence, time: new Date().toISOString(), sinceMs })
    if (this.#waiting.length === 1 || this.#waiting.length === limits.waiting) this.#schedule(0)
  }

  /** Returns the history, including everything that has happened before this call. @throws ApiError */
  async list(filter: EventFilter): Promise<EventsResponse> {
    const type = filter.type === undefined ? undefined : readType(filter.type)
    const last = this.#history.last + this.#waiting.length
    while (this.#history.last < last) await sleep(limits.pollMs / 4)
    return this.#history.list({ ...filter, type }, this.#names)
  }

  /** Stores the waiting events with the names that are known. */
  close(): void {
    this.#stopWatching?.()
    this.#flush(true)
    clearTimeout(this.#timer)
  }

  #schedule(delayMs: number): void {
    clearTimeout(this.#timer)
    this.#timer = setTimeout(() => this.#flush(this.#waiting.length >= limits.waiting), delayMs)
    this.#timer.unref()
  }

  #flush(isForced: boolean): void {
    const known = this.#source.known()
    for (const { occurrence } of this.#waiting)
      for (const id of [occurrence.name, ...Object.values(occurrence.attributes ?? {})]) {
        const name = known.get(id)
        if (name !== undefined) this.learn(new Map([[id, name]]))
      }
    const nowMs = performance.now()
    const first = this.#waiting.findIndex(
      ({ occurrence, sinceMs }) =>
        !isForced && nowMs - sinceMs < limits.nameMs && this.#lacksName(occurrence),
    )
    const ready = this.#waiting.splice(0, first < 0 ? this.#waiting.length : first)
    this.#history.add(ready.map((one) => this.#withNames(one)))
    if (first < 0) {
      for (const id of this.#doubtful) if (!this.#exists(id)) this.#names.delete(id)
      this.#doubtful.clear()
    } else this.#schedule(limits.pollMs)
    const needsQuery = ({ occurrence, sinceMs }: Waiting) =>
      (occurrence.type === 'network' || nowMs - sinceMs > limits.startMs) &&
      this.#lacksName(occurrence) &&
      this.#isLocal(occurrence.name)
    if (nowMs >= this.#nextQueryMs && this.#waiting.some(needsQuery)) void this.#query()
  }

  async #query(): Promise<void> {
    this.#nextQueryMs = Number.POSITIVE_INFINITY
    // Docker lists a network only after the driver has responded.
    await sleep(limits.pollMs / 4)
    this.learn(await this.#source.query())
    this.#nextQueryMs = performance.now() + limits.queryMs
  }

  #lacksName({ name }: Occurrence): boolean {
    return !this.#names.has(name) && this.#exists(name)
  }

  /** Returns whether this host's Docker lists an endpoint or network. Swarm networks have no host. */
  #isLocal(id: string): boolean {
    const { host } = this.#store?.get('endpoint', id) ?? this.#store?.get('network', id) ?? {}
    return host === undefined || host === this.#host
  }

  #exists(id: string): boolean {
    return (this.#store?.get('endpoint', id) ?? this.#store?.get('network', id)) !== undefined
  }

  #withNames({ occurrence, time }: Waiting): Omit<HistoryEvent, 'sequence'> {
    const { name, attributes = {}, changes, message, ...rest } = occurrence
    const named = (text: string) => this.#names.get(text) ?? replaceIds(text, this.#names)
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
  const type = types.find((one) => [one, `${one}s`].some((form) => form.toLowerCase() === typed))
  if (type !== undefined) return type
  const what = `unknown event type ${JSON.stringify(text)}`
  throw new ApiError('INVALID_REQUEST', `${what}; use one of ${types.join(', ')}`)
}
