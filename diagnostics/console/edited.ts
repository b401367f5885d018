/**
 * The objects that a user of the console edits. A preview holds only while they stay as they were. A rule counts as a
 * part of its chain, and a member or a VIP as a part of its pool, because their effect depends on their siblings.
 */
import type { Promised } from '../../api/console-view.ts'
import { etagOf } from '../../api/etag.ts'
import { partsOf } from '../../topology/cascade.ts'
import type { Kind } from '../../topology/model.ts'
import type { Change, Reader } from '../../topology/store/store.ts'

type Edited = Promised['edited']

/** Returns the edited objects of some changes. */
export function editedBy(changes: readonly Change[]): Edited {
  const all = changes.map(ownerOf)
  return [...new Map(all.map((owner) => [`${owner.kind}/${owner.id}`, owner])).values()]
}

function ownerOf(change: Change): Edited[number] {
  if (change.kind === 'rule')
    return { kind: 'chain', id: (change.value ?? change.before)?.chain ?? '' }
  if (change.kind === 'poolMember' || change.kind === 'vip')
    return { kind: 'balancerPool', id: (change.value ?? change.before)?.pool ?? '' }
  return { kind: change.kind, id: change.id }
}

/** Returns a hash of the objects and their parts. */
export function hashOf(reader: Reader, edited: Edited): string {
  const entries = edited
    .flatMap((owner) => [owner, ...partsOf(reader, owner.kind, owner.id)])
    .map(({ kind, id }) => [`${kind}/${id}`, chosenFields(reader, kind, id)])
  return etagOf(Object.fromEntries(entries))
}

/** Leaves out what the agents write while containers start, stop and fail their health checks. */
function chosenFields(reader: Reader, kind: Kind, id: string): object | undefined {
  if (kind === 'groupedAddress') return undefined
  if (kind === 'addressGroup') return reader.get(kind, id) && { name: reader.get(kind, id)?.name }
  const member = kind === 'poolMember' ? reader.get(kind, id) : undefined
  if (member === undefined) return reader.get(kind, id)
  const { copyOf, container, project, address, port, weight, adminUp } = member
  return copyOf ? undefined : { server: container ?? address, project, port, weight, adminUp }
}
