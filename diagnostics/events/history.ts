/**
 * The bounded history of events. It is in memory and in a file of JSON lines, which is rotated to FILE.1 when it
 * is full. The file is not synchronized, so a crash of the host may lose the last events.
 */
import { appendFileSync, renameSync } from 'node:fs'
import { fromJsonLines, readIfExists, toJsonLines } from '../../files/file.ts'
import type { Names } from '../../names/names.ts'
import type { Scope } from '../../runtime/scope.ts'
import { StateFile } from '../../runtime/state-file.ts'
import { fieldsOf } from '../../values/fields.ts'
import { valueAt } from '../../values/lookup.ts'
import { type EventFilter, type EventsResponse, type HistoryEvent, mentions } from './event.ts'

/** The size of the history. */
export const limits = { events: 5_000 } as const

/** The most recent events of this host. */
export class EventHistory {
  readonly #path: string
  readonly #file: StateFile
  #events: HistoryEvent[] = []
  /** The number of the newest events that the file lacks. */
  #unsaved = 0
  /** The number of lines in the current file. */
  #lines = 0
  /** Whether the file may end in an incomplete line. */
  #isTorn = false

  /** Loads the events of previous agents. Damaged lines, which a crash leaves, are skipped. */
  constructor(scope: Scope, path: string) {
    this.#path = path
    this.#file = new StateFile(scope, {
      name: 'events-file',
      what: 'the event history',
      file: path,
      load: () => this.#load(),
      save: () => this.#write(),
    })
  }

  /** The sequence number of the newest event. */
  get last(): number {
    return this.#events.at(-1)?.sequence ?? 0
  }

  /** The containers that have events. */
  get containers(): readonly { readonly name: string }[] {
    const names = this.#events.flatMap(({ type, name }) => (type === 'container' ? name : []))
    return [...new Set(names)].map((name) => ({ name }))
  }

  /** Appends events. If the file cannot be written, they are kept in memory until it can. */
  add(events: readonly Omit<HistoryEvent, 'sequence'>[]): void {
    if (events.length === 0) return
    const numbered = events.map((event, at) => ({ sequence: this.last + at + 1, ...event }))
    this.#events.push(...numbered)
    this.#events.splice(0, this.#events.length - limits.events)
    this.#unsaved = Math.min(this.#unsaved + events.length, limits.events)
    this.#file.saveNow()
  }

  /** `names` completes the events that were recorded before the name of their object was known. */
  list(
    { sinceMs, after, name, containers = [], type }: EventFilter,
    names: Names = new Map(),
  ): EventsResponse {
    const since = new Date(sinceMs ?? 0).toISOString()
    // A larger number is from a history that has been deleted.
    const known = after === undefined || after > this.last ? 0 : after
    const mentionsName = name === undefined ? () => true : mentions(name)
    const isMentioned = (event: HistoryEvent) =>
      mentionsName(event) || containers.includes(event.name)
    const events = withLateNames(
      this.#events.filter(({ sequence }) => sequence > known),
      names,
    ).filter(
      (event) =>
        event.time >= since && (type === undefined || event.type === type) && isMentioned(event),
    )
    const [oldest] = this.#events
    const isCut = oldest !== undefined && oldest.sequence > known + 1 && oldest.time > since
    return { events, last: this.last, isCut }
  }

  #load(): void {
    const older = fromJsonLines(readIfExists(`${this.#path}.1`) ?? '', isEvent)
    const text = readIfExists(this.#path) ?? ''
    const { values, damaged } = fromJsonLines(text, isEvent)
    // A write that fails halfway is repeated, so an event may have two lines.
    const earlier = [
      ...new Map([...older.values, ...values].map((event) => [event.sequence, event])).values(),
    ]
    const last = earlier.at(-1)?.sequence ?? 0
    const newer = this.#events.map((event) => ({ ...event, sequence: last + event.sequence }))
    this.#events = [...earlier, ...newer].slice(-limits.events)
    this.#lines = values.length + damaged
    this.#isTorn = text !== '' && !text.endsWith('\n')
  }

  #write(): void {
    const text = toJsonLines(this.#events.slice(this.#events.length - this.#unsaved))
    const start = this.#isTorn ? '\n' : ''
    this.#isTorn = true
    appendFileSync(this.#path, `${start}${text}`, { mode: 0o600 })
    this.#isTorn = false
    this.#lines += this.#unsaved
    this.#unsaved = 0
    if (this.#lines < limits.events) return
    renameSync(this.#path, `${this.#path}.1`)
    this.#lines = 0
  }
}

/** Replaces an abbreviated id with the name that another event or `current` has for it. */
function withLateNames(events: readonly HistoryEvent[], current: Names): readonly HistoryEvent[] {
  const isUnnamed = ({ id, name }: HistoryEvent) => id?.startsWith(name) === true
  const names = new Map<string | undefined, string>()
  for (const event of events)
    if (['container', 'network'].includes(event.type) && !isUnnamed(event))
      names.set(event.id, event.name)
  return events.map((event) => {
    const name = isUnnamed(event) && (names.get(event.id) ?? valueAt(current, event.id))
    return name ? { ...event, name } : event
  })
}

function isEvent(value: unknown): value is HistoryEvent {
  const { sequence, time, type, action, name } = fieldsOf(value)
  const hasTexts = [time, type, action, name].every((field) => typeof field === 'string')
  return hasTexts && Number.isSafeInteger(sequence)
}
