/** Typed lookups in the store's index of marks. They cost what they find, unlike a filter over `list`. */
import { cidrsOverlap } from './cidr.ts'
import type { Endpoint, Kind, Network, ObjectOf, Pool, Route } from './model.ts'
import { nameMark, namespaceMark, referenceMark } from './references.ts'
import type { Entry, Reader } from './store/store.ts'
import { overlapMarks } from './subnet-marks.ts'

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
  id: string | undefined,
): ObjectOf<K>[] {
  return id === undefined ? [] : marked(reader, kind, referenceMark(target, id))
}

/** Returns the object of a kind that has a name. Only kinds with unique names are indexed. */
export function byName<K extends Kind>(
  reader: Reader,
  kind: K,
  name: string,
): ObjectOf<K> | undefined {
  return marked(reader, kind, nameMark(kind, name))[0]
}

/** Returns the networks with a subnet that overlaps `subnet`. A network may be listed twice. */
export function networksOverlapping(reader: Reader, subnet: string): Network[] {
  return overlapMarks('network', subnet)
    .flatMap((mark) => marked(reader, 'network', mark))
    .filter(({ subnets, subnets6 }) =>
      [...subnets, ...subnets6].some((range) => cidrsOverlap(range.subnet, subnet)),
    )
}

/** Returns the pools of any address space that overlap `subnet`. */
export function poolsOverlapping(reader: Reader, subnet: string): Pool[] {
  return overlapMarks('pool', subnet)
    .flatMap((mark) => marked(reader, 'pool', mark))
    .filter((pool) => cidrsOverlap(pool.subnet, subnet))
}

/** Returns the routes with a next hop whose destination overlaps `subnet`, without default routes. */
export function routesOverlapping(reader: Reader, subnet: string): Route[] {
  return overlapMarks('route', subnet)
    .flatMap((mark) => marked(reader, 'route', mark))
    .filter(({ dst }) => cidrsOverlap(dst, subnet))
}

function isOfKind<K extends Kind>(
  entry: Entry,
  kind: K,
): entry is Entry & { readonly value: ObjectOf<K> } {
  return entry.kind === kind
}

/** Returns the other endpoints of the container that has `endpoint`. */
export function siblingsOf(reader: Reader, endpoint: Endpoint): readonly Endpoint[] {
  const mark = namespaceMark(endpoint)
  if (mark === undefined) return []
  return marked(reader, 'endpoint', mark).filter(({ id }) => id !== endpoint.id)
}
