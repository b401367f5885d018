/** Objects as the API tells them: an address group with all its addresses, wherever they are written. */
import { wholeGroup } from '../topology/address-group.ts'
import type { Kind, ObjectOf } from '../topology/model.ts'
import type { Change, Reader } from '../topology/store/store.ts'

export function getWhole(reader: Reader, kind: Kind, id: string): ObjectOf<Kind> | undefined {
  if (kind !== 'addressGroup') return reader.get(kind, id)
  const group = reader.get(kind, id)
  return group && wholeGroup(reader, group)
}

/** A change as it is told to watchers. */
interface Told extends Pick<Change, 'kind' | 'id'> {
  readonly value: ObjectOf<Kind> | undefined
}

/** Changes of a transaction; a group whose addresses changed is among them. */
export function tellChanges(reader: Reader, changes: readonly Change[]): readonly Told[] {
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
      const value = getWhole(reader, 'addressGroup', id)
      return value === undefined ? [] : { kind: 'addressGroup' as const, id, value }
    }),
  ]
}
