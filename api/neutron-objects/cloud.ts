/**
 * A translation's view of Neutron's objects. It records each lookup, as the simulator does for a flow, so
 * that a translation is repeated exactly when one of its inputs changes.
 */

import type { NeutronRecord } from '../../topology/model.ts'
import type { Reader } from '../../topology/store/store.ts'
import { keys } from './key.ts'
import type { Records } from './records.ts'
import { type Neutron, type Resource, readObject } from './resource.ts'

/** Returns the id of an object's record. As a dependency, this id represents the record's content. */
export function recordId(resource: Resource, id: string): string {
  return `${resource}:${id}`
}

/** Returns the Neutron id of a record's object. */
export function neutronIdOf({ id, resource }: NeutronRecord): string {
  return id.slice(resource.length + 1)
}

/** Returns the dependency that represents only the existence of a record's object. */
export function existenceOf(record: string): string {
  return `has ${record}`
}

/** A cache of parsed objects, keyed by the immutable raw object. */
const parsed = new WeakMap<object, Neutron[Resource]>()

/** Returns a record's parsed object, or undefined if it is deleted or belongs to another resource. */
export function objectOf<R extends Resource>(
  resource: R,
  record: Pick<NeutronRecord, 'resource' | 'given'> | undefined,
): Neutron[R] | undefined {
  if (record?.given === undefined || record.resource !== resource) return undefined
  // A record's resource never changes, but the type system cannot express that.
  const known = parsed.get(record.given) as Neutron[R] | undefined
  const object = known ?? readObject(resource, record.given)
  if (known === undefined) parsed.set(record.given, object)
  return object
}

/** Looks up an object without recording a dependency. */
export function findObject<R extends Resource>(
  reader: Reader,
  resource: R,
  id: string,
): Neutron[R] | undefined {
  return objectOf(resource, reader.get('neutron', recordId(resource, id)))
}

/** Reads Neutron objects for a translation and records the dependencies in `reads`. */
export class Cloud {
  readonly reads = new Set<string>()
  readonly #records: Records

  constructor(records: Records) {
    this.#records = records
  }

  has(resource: Resource, id: string): boolean {
    this.reads.add(existenceOf(recordId(resource, id)))
    return this.#records.get(recordId(resource, id))?.given !== undefined
  }

  get<R extends Resource>(resource: R, id: string): Neutron[R] | undefined {
    const record = recordId(resource, id)
    this.reads.add(record)
    return objectOf(resource, this.#records.get(record))
  }

  /** Returns the objects that have an index key (key.ts), oldest first. */
  find<R extends Resource>(resource: R, key: string): Neutron[R][] {
    this.reads.add(key)
    const found: Neutron[R][] = []
    for (const id of this.#records.withKey(key)) {
      const object = objectOf(resource, this.#records.get(id))
      if (object !== undefined) found.push(object)
    }
    return found.sort(byAge)
  }

  /**
   * Returns the id of the port or floating IP that has a MAC or IP address. If two objects have it, the newer
   * object wins, because an update of the older object must have been missed.
   */
  holderOf(network: string, address: string): string | undefined {
    const key = keys.address(network, address)
    this.reads.add(key)
    let newest: Dated | undefined
    for (const id of this.#records.withKey(key)) {
      const record = this.#records.get(id)
      const holder = objectOf('ports', record) ?? objectOf('floatingips', record)
      if (holder !== undefined && (newest === undefined || byAge(newest, holder) < 0))
        newest = holder
    }
    return newest?.id
  }
}

interface Dated {
  readonly id: string
  readonly created_at?: string
  readonly updated_at?: string
}

/** Sorts the oldest first, in the same way on every host. */
export function byAge(a: Dated, b: Dated): number {
  const ageOf = (object: Dated) => `${object.updated_at ?? object.created_at} ${object.id}`
  return ageOf(a) < ageOf(b) ? -1 : 1
}
