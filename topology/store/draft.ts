/** Uncommitted writes on top of the stored objects, for one transaction or a group that waits for the disk. */
import assert from 'node:assert/strict'
import { isDeepStrictEqual } from 'node:util'
import type { Kind, ObjectOf } from '../model.ts'
import { parseObject } from '../parse.ts'
import type { WordList } from '../word-index.ts'
import { type Indexed, Objects } from './objects.ts'
import type { Change, Draft, Entry } from './store.ts'

interface ObjectKey {
  readonly kind: Kind
  readonly id: string
}

/** Returns `<kind>/<id>`. */
export function nameOf({ kind, id }: ObjectKey): string {
  return `${kind}/${id}`
}

/** A draft that overlays its writes on a base. The base must not change while the draft is in use. */
export class Overlay implements Draft, Indexed {
  readonly #base: Indexed
  /** The written objects, which shadow those of the base. */
  readonly #written = new Objects()
  /** The keys of all written or deleted objects, in order of first write. */
  readonly #keys: ObjectKey[] = []
  /** The same keys, indexed by kind. */
  readonly #touched = new Map<Kind, Set<string>>()
  #sealed = false
  readonly #missed = new Set<string>()

  constructor(base: Indexed) {
    this.#base = base
  }

  get<K extends Kind>(kind: K, id: string | undefined): ObjectOf<K> | undefined {
    if (id === undefined) return undefined
    return this.#isTouched(kind, id) ? this.#written.get(kind, id) : this.#base.get(kind, id)
  }

  list<K extends Kind>(kind: K): readonly ObjectOf<K>[] {
    const below = this.#base.list(kind)
    if (!this.#touched.has(kind)) return below
    const untouched = below.filter(({ id }) => !this.#isTouched(kind, id))
    // Both parts are sorted, so the sort merges them in linear time.
    const values = [...untouched, ...this.#written.list(kind)]
    return Object.freeze(values.sort((a, b) => (a.id < b.id ? -1 : 1)))
  }

  *holders(mark: string): Generator<Entry> {
    for (const entry of this.#base.holders(mark)) {
      if (!this.#isTouched(entry.kind, entry.id)) yield entry
    }
    yield* this.#written.holders(mark)
  }

  recordsWith(list: WordList, word: string): Iterable<string> {
    const below = this.#base.recordsWith(list, word)
    const touched = this.#touched.get('neutron')
    if (touched === undefined) return below
    return this.#recordsOver(below, touched, this.#written.recordsWith(list, word))
  }

  isClaimed(mark: string): boolean {
    for (const _ of this.holders(mark)) return true
    return false
  }

  put<K extends Kind>(kind: K, value: ObjectOf<K>): void {
    this.#write(kind, value.id, parseObject(kind, value))
  }

  delete(kind: Kind, id: string): void {
    if (this.get(kind, id) === undefined) this.#missed.add(nameOf({ kind, id }))
    this.#write(kind, id, undefined)
  }

  /** The names of the objects that were deleted but did not exist. */
  get missed(): ReadonlySet<string> {
    return this.#missed
  }

  /** Merges the changes of a draft whose base is this draft. */
  absorb(changes: readonly Change[]): void {
    for (const { kind, id } of changes) this.#touch(kind, id)
    this.#written.apply(changes)
  }

  /** Returns the net changes. Writing an identical value is not a change. */
  changes(): readonly Change[] {
    const changes: Change[] = []
    for (const { kind, id } of this.#keys) {
      const change = this.#change(kind, id)
      if (!isDeepStrictEqual(change.value, change.before)) changes.push(change)
    }
    return Object.freeze(changes)
  }

  /** Rejects further writes, which would be lost. */
  seal(): void {
    this.#sealed = true
  }

  *#recordsOver(below: Iterable<string>, touched: ReadonlySet<string>, written: Iterable<string>) {
    for (const id of below) if (!touched.has(id)) yield id
    yield* written
  }

  #change<K extends Kind>(kind: K, id: string): Change<K> {
    return Object.freeze({
      kind,
      id,
      value: this.#written.get(kind, id),
      before: this.#base.get(kind, id),
    })
  }

  #write<K extends Kind>(kind: K, id: string, value: ObjectOf<K> | undefined): void {
    assert(!this.#sealed, 'a draft can be written only while its transaction runs')
    this.#touch(kind, id)
    if (value === undefined) this.#written.delete(kind, id)
    else this.#written.set(kind, value)
  }

  #touch(kind: Kind, id: string): void {
    const ids = this.#touched.get(kind)
    if (ids?.has(id)) return
    if (ids === undefined) this.#touched.set(kind, new Set([id]))
    else ids.add(id)
    this.#keys.push({ kind, id })
  }

  #isTouched(kind: Kind, id: string): boolean {
    return this.#touched.get(kind)?.has(id) === true
  }
}
