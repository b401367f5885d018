/** An entry of the event history, its text form, and the filter of `midonet events`. */
import { escapeControls } from '../../text/escape.ts'

/** The old and new value of a field. A field that is not set has no value. */
export interface FieldChange {
  readonly field: string
  readonly from?: string | undefined
  readonly to?: string | undefined
}

/** Something that happened. */
export interface Occurrence {
  /** `container`, `problem`, `repair`, `agent`, or an object kind of the API. */
  readonly type: string
  readonly action: string
  /** The name of the object, or the code of a problem. A rule has the name of its chain. */
  readonly name: string
  readonly id?: string | undefined
  readonly attributes?: Readonly<Record<string, string>> | undefined
  readonly changes?: readonly FieldChange[] | undefined
  readonly message?: string | undefined
}

/** A recorded occurrence. */
export interface HistoryEvent extends Occurrence {
  /** It increases by one with each event of a host, also across restarts. */
  readonly sequence: number
  /** ISO 8601, UTC. */
  readonly time: string
}

/** The selection of events. All given fields must match. */
export interface EventFilter {
  readonly sinceMs?: number | undefined
  /** The sequence number of the last event that the client has. */
  readonly after?: number | undefined
  readonly name?: string | undefined
  /** The containers that `name` stands for, whose events match too. */
  readonly containers?: readonly string[]
  readonly type?: string | undefined
}

/** The response of `GET /events`. */
export interface EventsResponse {
  /** The events, oldest first. */
  readonly events: readonly HistoryEvent[]
  /** The value of `after` that continues this list. */
  readonly last: number
  /** True if events in the requested range have already been discarded. */
  readonly isCut: boolean
  /** Present if the name in the filter is a service of several projects. */
  readonly note?: string
}

/** Returns a test for whether an event concerns an object or mentions its name. */
export function mentions(name: string): (event: Occurrence) => boolean {
  const literal = name.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&')
  const word = new RegExp(`(?<![\\w.-])${literal}(?![\\w-]|\\.\\w)`)
  return ({ name: own, id, attributes = {}, changes = [], message }) =>
    id === name ||
    [
      own,
      message,
      ...Object.values(attributes),
      ...changes.flatMap(({ from, to }) => [from, to]),
    ].some((text) => text !== undefined && word.test(text))
}

/** Formats an event as one line, in the style of `docker events`. */
export function formatEvent(event: HistoryEvent): string {
  const { time, type, action, name, attributes = {}, changes = [], message } = event
  const details = [
    ...changes.map(({ field, from = 'none', to = 'none' }) => `${field}: ${from} -> ${to}`),
    ...Object.entries(attributes).map(([field, value]) => `${field}=${value}`),
  ]
  const head = [time, type, action, name].filter((word) => word !== '').join(' ')
  const list = details.length === 0 ? '' : ` (${details.join(', ')})`
  return escapeControls(`${head}${list}${message === undefined ? '' : `: ${message}`}`)
}
