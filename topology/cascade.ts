/** Cascading deletion of an object and the objects that it owns. */
import { TopologyError } from './error.ts'
import type { Kind, ObjectOf } from './model.ts'
import { referrers } from './referrers.ts'
import type { Draft, Reader } from './store/store.ts'

/** Ownership: an object of `kind` belongs to the object of kind `of` that its `field` references. */
const parts: readonly { readonly kind: Kind; readonly field: string; readonly of: Kind }[] = [
  { kind: 'port', field: 'bridge', of: 'bridge' },
  { kind: 'port', field: 'router', of: 'router' },
  { kind: 'route', field: 'router', of: 'router' },
  { kind: 'route', field: 'port', of: 'port' },
  { kind: 'binding', field: 'id', of: 'port' },
  { kind: 'rule', field: 'chain', of: 'chain' },
  { kind: 'zoneMember', field: 'zone', of: 'tunnelZone' },
  { kind: 'portActive', field: 'id', of: 'port' },
  { kind: 'hostKey', field: 'id', of: 'host' },
  { kind: 'hostAlive', field: 'id', of: 'host' },
  { kind: 'hostFormat', field: 'id', of: 'host' },
  { kind: 'groupedAddress', field: 'group', of: 'addressGroup' },
  { kind: 'dhcpSubnet', field: 'bridge', of: 'bridge' },
  { kind: 'dhcpHost', field: 'subnet', of: 'dhcpSubnet' },
  { kind: 'loadBalancer', field: 'router', of: 'router' },
  { kind: 'balancerPool', field: 'loadBalancer', of: 'loadBalancer' },
  { kind: 'vip', field: 'loadBalancer', of: 'loadBalancer' },
  { kind: 'vip', field: 'pool', of: 'balancerPool' },
  { kind: 'poolMember', field: 'pool', of: 'balancerPool' },
  { kind: 'poolMember', field: 'copyOf', of: 'poolMember' },
  { kind: 'bgpPeer', field: 'router', of: 'router' },
  { kind: 'bgpNetwork', field: 'router', of: 'router' },
  { kind: 'vtepBinding', field: 'vtep', of: 'vtep' },
  { kind: 'vtepBinding', field: 'bridge', of: 'bridge' },
]

/** The maximum number of objects in one cascading deletion. */
const deletedMax = 20_000

/**
 * Deletes an object and the objects that it owns, such as a router's ports and routes or a chain's rules.
 * Deleted ports are unlinked from their peers. Other references, such as from a filter or a condition, still
 * cause validation to reject the transaction. Returns the kind of each owned object.
 * @throws TopologyError INVALID if more than 20,000 objects would be deleted
 */
export function deleteCascading(draft: Draft, kind: Kind, id: string): readonly Kind[] {
  const deleted = new Map<string, Kind>()
  const pending: { readonly kind: Kind; readonly id: string }[] = [{ kind, id }]
  for (let next = pending.pop(); next !== undefined; next = pending.pop()) {
    const name = `${next.kind}/${next.id}`
    if (deleted.has(name)) continue
    deleted.set(name, next.kind)
    if (deleted.size > deletedMax) {
      const message = `${kind} ${id} has more than ${deletedMax} dependent objects; delete some of them first`
      throw new TopologyError('INVALID', message)
    }
    if (next.kind === 'port') unlink(draft, next.id)
    pending.push(...partsOf(draft, next.kind, next.id))
    draft.delete(next.kind, next.id)
  }
  return [...deleted.values()].slice(1)
}

/** Returns whether objects of kind `owner` can own objects of kind `part`. */
export function isOwner(owner: Kind, part: Kind): boolean {
  return parts.some(({ kind, of }) => kind === part && of === owner)
}

/** Returns the objects that an object owns directly. */
export function partsOf(
  reader: Reader,
  kind: Kind,
  id: string,
): readonly { readonly kind: Kind; readonly id: string }[] {
  return parts
    .filter(({ of }) => of === kind)
    .flatMap(({ kind: part, field }) =>
      referrers(reader, part, kind, id)
        .filter((value) => fieldOf(value, field) === id)
        .map((value) => ({ kind: part, id: value.id })),
    )
}

/** Reads a field that not every kind has. */
function fieldOf(value: ObjectOf<Kind>, field: string): unknown {
  return Object.getOwnPropertyDescriptor(value, field)?.value
}

function unlink(draft: Draft, id: string): void {
  const other = draft.get('port', draft.get('port', id)?.peer)
  if (other === undefined) return
  const { peer: _, ...rest } = other
  draft.put('port', rest)
}
