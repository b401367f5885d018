/** Typed lookups in the store's index of marks. They cost what they find, unlike a filter over `list`. */
import type { Kind, ObjectOf } from './model.ts'
import { referenceMark } from './references.ts'
import type { Entry, Reader } from './store/store.ts'

/** Returns the objects of a kind that have a mark, ordered by id as in `list`. */
export function marked<K extends Kind>(reader: Reader, kind: K, mark: string): ObjectOf<K>[] {
  const found: ObjectOf<K>[] = []
  for (const entry of reader.holders(mark)) if (isOfKind(entry, kind)) found.push(entry.value)
  return found.sort((a, b) => (a.id < b.id ? -1 : 1))
}

/** Returns the objects of `kind` that reference object `id` of kind `target` in any field, ordered by id. */
export function referrers<K extends Kind>(
  reader: Reader,
  kind: K,
  target: Kind,
  id: string,
): ObjectOf<K>[] {
  return marked(reader, kind, referenceMark(target, id))
}

function isOfKind<K extends Kind>(
  entry: Entry,
  kind: K,
): entry is Entry & { readonly value: ObjectOf<K> } {
  return entry.kind === kind
}
