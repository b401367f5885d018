/**
 * The in-memory object index: by kind and id, in order, and by mark.
 *
 * A mark is an index key for something that an object references or claims (references.ts). Validation looks
 * up the holders of a mark instead of scanning all objects.
 */

import type { Kind, ObjectOf } from '../model.ts'
import { marksOf } from '../references.ts'
import { WordIndex, type WordList } from '../word-index.ts'
import { MarkIndex } from './mark-index.ts'
import type { Change, Entry, Reader } from './store.ts'

/** A reader that also finds Neutron records by key, in the store or in a transaction's result. */
export interface Indexed extends Reader {
  /** Returns the ids of the Neutron records that have a key in a list. */
  recordsWith(list: WordList, word: string): Iterable<string>
}

/** The receiver of the reads of a transaction. */
export interface ReadLog {
  object(kind: Kind, id: string): void
  mark(mark: string): void
  list(kind: Kind): void
}

/** The objects of one kind. Only `list` maintains their order, so a write takes constant time. */
class Table<K extends Kind> {
  readonly #entries = new Map<string, Entry<K>>()
  /** The entries in order at the last `list`, and those added since. Undefined before the first `list`. */
  #order: { readonly sorted: readonly Entry<K>[]; readonly added: Set<Entry<K>> } | undefined
  #list: readonly ObjectOf<K>[] | undefined

  get size(): number {
    return this.#entries.size
  }

  entry(id: string): Entry<K> | undefined {
    return this.#entries.get(id)
  }

  /** Adds an entry with a new id. */
  add(entry: Entry<K>): void {
    this.#entries.set(entry.id, entry)
    this.#order?.added.add(entry)
    this.#list = undefined
  }

  /** Replaces the value of an existing entry. */
  replace(entry: Entry<K>, value: ObjectOf<K>): void {
    Object.assign(entry, { value })
    this.#list = undefined
  }

  delete(id: string): void {
    const entry = this.#entries.get(id)
    if (entry === undefined) return
    this.#entries.delete(id)
    this.#order?.added.delete(entry)
    this.#list = undefined
  }

  list(): readonly ObjectOf<K>[] {
    if (this.#list !== undefined) return this.#list
    const kept = this.#order?.sorted.filter((entry) => this.#entries.get(entry.id) === entry) ?? []
    const sorted = [...kept, ...(this.#order?.added ?? this.#entries.values())]
    // Most entries are in order already, so the sort merges in linear time.
    if (sorted.length > kept.length) sorted.sort((a, b) => (a.id < b.id ? -1 : 1))
    this.#order = { sorted, added: new Set() }
    this.#list = Object.freeze(sorted.map(({ value }) => value))
    return this.#list
  }
}

const none: readonly never[] = Object.freeze([])

/** All committed objects. */
export class Objects implements Indexed {
  /** Tables are created on first use, because a draft touches few kinds. */
  readonly #tables = new Map<Kind, Table<Kind>>()
  readonly #index = new MarkIndex()
  readonly #words = new Map<WordList, WordIndex>()

  #log: ReadLog | undefined

  get count(): number {
    let sum = 0
    for (const table of this.#tables.values()) sum += table.size
    return sum
  }

  /** Runs synchronous work, and reports its reads. That includes those through the store instead of a draft. */
  record<T>(log: ReadLog, work: () => T): T {
    this.#log = log
    try {
      return work()
    } finally {
      this.#log = undefined
    }
  }

  get<K extends Kind>(kind: K, id: string | undefined): ObjectOf<K> | undefined {
    if (id === undefined) return undefined
    this.#log?.object(kind, id)
    return this.#table(kind)?.entry(id)?.value
  }

  list<K extends Kind>(kind: K): readonly ObjectOf<K>[] {
    this.#log?.list(kind)
    return this.#table(kind)?.list() ?? none
  }

  holders(mark: string): Iterable<Entry> {
    this.#log?.mark(mark)
    return this.#index.holders(mark)
  }

  recordsWith(list: WordList, word: string): Iterable<string> {
    this.#log?.list('neutron')
    let index = this.#words.get(list)
    if (index === undefined) {
      index = new WordIndex(list, this.list('neutron'))
      this.#words.set(list, index)
    }
    return index.idsOf(word)
  }

  set<K extends Kind>(kind: K, value: ObjectOf<K>): void {
    const existing = this.#entry(kind, value.id)
    const before = existing?.kind === 'neutron' ? existing.value : undefined
    if (existing !== undefined) this.#replace(existing, value)
    const entry = existing ?? this.#add(kind, value)
    if (entry.kind === 'neutron')
      for (const index of this.#words.values()) index.change(before, entry.value)
  }

  delete(kind: Kind, id: string): void {
    const entry = this.#entry(kind, id)
    if (entry === undefined) return
    for (const mark of marksOf(entry)) this.#index.delete(mark, entry)
    if (entry.kind === 'neutron')
      for (const index of this.#words.values()) index.change(entry.value, undefined)
    this.#table(kind)?.delete(id)
  }

  apply(changes: readonly Change[]): void {
    for (const change of changes) applyChange(this, change)
  }

  /** TypeScript cannot relate a table's type to its kind. */
  #table<K extends Kind>(kind: K): Table<K> | undefined {
    return this.#tables.get(kind) as Table<K> | undefined
  }

  #entry(kind: Kind, id: string): Entry | undefined {
    return this.#tables.get(kind)?.entry(id)
  }

  #add<K extends Kind>(kind: K, value: ObjectOf<K>): Entry {
    let table = this.#tables.get(kind)
    if (table === undefined) {
      table = new Table()
      this.#tables.set(kind, table)
    }
    // TypeScript cannot relate the value's type to the kind.
    const entry = { kind, id: value.id, value } as Entry
    table.add(entry)
    for (const mark of marksOf(entry)) this.#index.add(mark, entry)
    return entry
  }

  /** Updates only the marks that differ. Most changes affect none, and some marks have thousands of holders. */
  #replace(entry: Entry, value: ObjectOf<Kind>): void {
    const before = new Set(marksOf(entry))
    this.#tables.get(entry.kind)?.replace(entry, value)
    const after = new Set(marksOf(entry))
    for (const mark of before) if (!after.has(mark)) this.#index.delete(mark, entry)
    for (const mark of after) if (!before.has(mark)) this.#index.add(mark, entry)
  }
}

function applyChange<K extends Kind>(objects: Objects, change: Change<K>): void {
  if (change.value === undefined) objects.delete(change.kind, change.id)
  else objects.set(change.kind, change.value)
}
