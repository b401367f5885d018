/** The lists of a plan while it is made. They only gain entries. */
import type { WrittenLists } from '../../api/plan.ts'
import type { PolicyNote } from '../../api/policy.ts'
import { escapeControls } from '../../text/escape.ts'
import {
  type Direction,
  EntryError,
  formatEntry,
  type PolicyEntry,
  parseEntry,
} from '../../topology/policy/entry.ts'
import { findExcess, isReference, limits, parseWords } from '../../topology/policy/list.ts'
import { expandList } from '../../topology/policy/stored.ts'
import { allows, findWidening, type Need } from './need.ts'
import { keyOf, type Service, type Services } from './services.ts'

/** Returns the canonical words of a list, which may be empty. @throws EntryError */
export function canonicalList(list: readonly string[], direction: Direction): readonly string[] {
  return list.length === 0 ? [] : parseWords(list, direction)
}

/** One list. */
export class DraftList {
  /** The words that it had, as they were written. */
  readonly kept: readonly string[]
  readonly added: { readonly entry: string; readonly reason: string }[] = []
  readonly #services: Services
  readonly #direction: Direction
  readonly #expanded = new Map<string, PolicyEntry>()
  #entries: readonly PolicyEntry[] = []
  /** The length of its label. */
  #length: number

  /** @throws EntryError */
  constructor(services: Services, direction: Direction, written: readonly string[]) {
    const words = canonicalList(written, direction)
    this.kept = words.length === 0 ? [] : written
    this.#services = services
    this.#direction = direction
    this.#length = this.kept.join(' ').length
    this.#gain(expandList(services.sources.store, words, direction))
  }

  /** All entries, with the stored lists expanded. */
  get entries(): readonly PolicyEntry[] {
    return this.#entries
  }

  get words(): readonly string[] {
    return [...this.kept, ...this.added.map(({ entry }) => entry)]
  }

  allows(need: Need): boolean {
    return allows(this.#services, this.entries, need)
  }

  /** Adds a canonical word. Returns the limit that the list would exceed instead. @throws EntryError */
  push(word: string, reason: string): string | undefined {
    const gained = isReference(word) ? this.expand(word) : [word]
    const length = this.#length + Number(this.#length > 0) + word.length
    if (length > limits.characters)
      return `a label can have at most ${limits.characters} characters; store some with midonet policy set`
    const isLong = this.#expanded.size + gained.length > limits.entries
    const excess = isLong
      ? findExcess([...new Set([...this.#expanded.keys(), ...gained])])
      : undefined
    if (excess !== undefined) return excess
    this.#length = length
    this.#gain(gained)
    this.added.push({ entry: word, reason })
    return undefined
  }

  /** Returns the entries for which a word of the list stands. */
  expand(word: string): readonly string[] {
    const { store } = this.#services.sources
    return expandList(store, parseWords([word], this.#direction), this.#direction)
  }

  #gain(texts: readonly string[]): void {
    for (const text of texts) this.#expanded.set(text, parseEntry(text, this.#direction))
    this.#entries = [...this.#expanded.values()]
  }
}

/** The lists and the notes of one service. */
export class DraftService {
  readonly service: Service
  readonly services: Services
  readonly lists: Partial<Record<Direction, DraftList>> = {}
  readonly #notes = new Map<string, PolicyNote>()

  constructor(services: Services, service: Service) {
    this.service = service
    this.services = services
  }

  get notes(): readonly PolicyNote[] {
    return [...this.#notes.values()]
  }

  /** Gives the service those of some lists that it lacks. @throws EntryError */
  open(written: WrittenLists | undefined): this {
    for (const direction of ['ingress', 'egress'] as const) {
      const list = written?.[direction]
      try {
        if (list !== undefined)
          this.lists[direction] ??= new DraftList(this.services, direction, list)
      } catch (error) {
        if (!(error instanceof EntryError)) throw error
        throw new EntryError(`${this.describe(direction)}: ${error.message}`)
      }
    }
    return this
  }

  describe(direction: Direction): string {
    return `the ${direction} list of ${escapeControls(this.service.name)}`
  }

  note(code: string, message: string): void {
    this.#notes.set(message, { code, message })
  }

  /** Adds the entry of some traffic, unless the list allows it. Returns the limit that prevents that, if any. */
  add(need: Need, reason: string): string | undefined {
    const list = this.lists[need.direction]
    if (list === undefined || list.allows(need)) return undefined
    const text = formatEntry(need.entry)
    const warning = findWidening(this.services, list.entries, need)
    const excess = list.push(text, reason)
    if (excess === undefined && warning !== undefined) this.note('ends-name-check', warning)
    return excess
  }
}

/** The services of a plan, of any project. */
export class Draft {
  readonly services: Services
  readonly #drafts = new Map<string, DraftService>()

  constructor(services: Services) {
    this.services = services
  }

  list(): readonly DraftService[] {
    return [...this.#drafts.values()]
  }

  /** Returns the draft of a service. A new one starts from `written`. @throws EntryError */
  of(service: Service, written = service.lists?.written): DraftService {
    const key = keyOf(service)
    const draft = this.#drafts.get(key) ?? new DraftService(this.services, service).open(written)
    this.#drafts.set(key, draft)
    return draft
  }
}
