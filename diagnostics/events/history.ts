/**
 * The bounded history of events. It is in memory and in a file of JSON lines, which is rotated to FILE.1 when it
 * is full. The file is not synchronized, so a crash of the host may lose the last events.
 */
import { appendFileSync, readFileSync, renameSync } from 'node:fs'
import { errorMessage } from '../../text/error.ts'
import type { Names } from '../../text/names.ts'
import { type EventFilter, type EventsResponse, type HistoryEvent, mentions } from './event.ts'

/** The size of the history. */
export const limits = { events: 5_000 } as const

/** The most recent events of this host. */
export class EventHistory {
  readonly #file: string
  readonly #events: HistoryEvent[]
  /** The number of lines in the current file. */
  #lines: number
  /** Whether the file may end in an incomplete line. */
  #isTorn: boolean
  #problem = ''

  /** Loads the events of earlier agents. Damaged lines are skipped. */
  constructor(file: string) {
    this.#file = file
    const lines = linesOf(file)
    this.#events = [...linesOf(`${file}.1`), ...lines].flatMap(parseEvent).slice(-limits.events)
    this.#lines = lines.length - 1
    this.#isTorn = lines.at(-1) !== ''
  }

  /** The sequence number of the newest event. */
  get last(): number {
    return this.#events.at(-1)?.sequence ?? 0
  }

  /** Appends events. If the file cannot be written, they are only kept in memory. */
  add(events: readonly Omit<HistoryEvent, 'sequence'>[]): void {
    if (events.length === 0) return
    const numbered = events.map((event, at) => ({ sequence: this.last + at + 1, ...event }))
    this.#events.push(...numbered)
    this.#events.splice(0, this.#events.length - limits.events)
    try {
      this.#write(numbered)
      this.#problem = ''
    } catch (error) {
      const problem = errorMessage(error)
      if (problem !== this.#problem) console.error(`midonet: cannot store events: ${problem}`)
      this.#problem = problem
    }
  }

  /** `names` completes the events that were recorded before the name of their object was known. */
  list({ sinceMs, after, name, type }: EventFilter, names: Names = new Map()): EventsResponse {
    const since = new Date(sinceMs ?? 0).toISOString()
    // A larger number is from a history that has been deleted.
    const known = after === undefined || after > this.last ? 0 : after
    const isMentioned = name === undefined ? () => true : mentions(name)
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

  #write(events: readonly HistoryEvent[]): void {
    const text = events.map((event) => `${JSON.stringify(event)}\n`).join('')
    const start = this.#isTorn ? '\n' : ''
    this.#isTorn = true
    appendFileSync(this.#file, `${start}${text}`, { mode: 0o600 })
    this.#isTorn = false
    this.#lines += events.length
    if (this.#lines < limits.events) return
    renameSync(this.#file, `${this.#file}.1`)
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
    const name = isUnnamed(event) && (names.get(event.id) ?? current.get(event.id ?? ''))
    return name ? { ...event, name } : event
  })
}

function linesOf(file: string): readonly string[] {
  try {
    return readFileSync(file, 'utf8').split('\n')
  } catch {
    // The history starts empty. A lasting problem is reported by the first write.
    return ['']
  }
}

function parseEvent(line: string): HistoryEvent | [] {
  try {
    const event: HistoryEvent = JSON.parse(line)
    const { sequence, time, type, action, name } = event
    const isValid = [time, type, action, name].every((field) => typeof field === 'string')
    return isValid && Number.isSafeInteger(sequence) ? event : []
  } catch {
    return []
  }
}
