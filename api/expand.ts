/** The API's form of address groups, which includes the addresses that are stored as separate objects. */
import { completeGroup } from '../topology/address-group.ts'
import type { Kind, ObjectOf } from '../topology/model.ts'
import type { Change, Reader } from '../topology/store/store.ts'

/** Reads an object. An address group includes all of its addresses. */
export function getExpanded(reader: Reader, kind: Kind, id: string): ObjectOf<Kind> | undefined {
  if (kind !== 'addressGroup') return reader.get(kind, id)
  const group = reader.get(kind, id)
  return group && completeGroup(reader, group)
}

/** A change in the form that watchers receive. */
interface VisibleChange extends Pick<Change, 'kind' | 'id'> {
  readonly value: ObjectOf<Kind> | undefined
}

/** Returns the changes of a transaction, including each group whose addresses changed. */
export function expandChanges(
  reader: Reader,
  changes: readonly Change[],
): readonly VisibleChange[] {
  const groups = new Set<string>()
  for (const { kind, value, before } of changes)
    if (kind === 'groupedAddress') groups.add((value ?? before)?.group ?? '')
  for (const { kind, id, value } of changes)
    if (kind === 'addressGroup' && value === undefined) groups.delete(id)
    else if (kind === 'addressGroup') groups.add(id)
  if (groups.size === 0) return changes
  return [
    ...changes.filter(({ kind, id }) => kind !== 'addressGroup' || !groups.has(id)),
    ...[...groups].flatMap((id) => {
      const value = getExpanded(reader, 'addressGroup', id)
      return value === undefined ? [] : { kind: 'addressGroup' as const, id, value }
    }),
  ]
}
