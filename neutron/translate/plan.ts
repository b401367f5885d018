/** The result of translating one Neutron object. */

import type { Line } from '../../driver/model/policy/security-group.ts'
import type { Kind, ObjectOf, Port } from '../../topology/model.ts'
import type { Entry } from '../../topology/store/store.ts'

/** The maximum number of rules in a chain, so that replacing all of them fits into a transaction. */
export const rulesMax = 3_000

/** The topology objects that a translation produces. */
export class Plan {
  readonly entries: Entry[] = []
  /** The rules of each chain in `entries`. */
  readonly rules = new Map<string, readonly Line[]>()
  /** Messages about the parts of the Neutron object that were omitted. */
  readonly leftOut: string[] = []

  /** Adds an object and returns its id. */
  add<K extends Kind>(kind: K, value: ObjectOf<K>): string {
    // The type system cannot express that `kind` and `value` correspond.
    this.entries.push({ kind, id: value.id, value } as Entry)
    return value.id
  }

  /** Adds a chain with its rules and returns its id. */
  addChain(id: string, lines: readonly Line[], name?: string): string {
    this.rules.set(id, lines)
    return this.add('chain', { id, ...(name !== undefined && { name }) })
  }

  addLink(a: Port, b: Port): void {
    this.add('port', { ...a, peer: b.id })
    this.add('port', { ...b, peer: a.id })
  }

  /** Truncates a list to the topology's limit, and records that the rest was omitted. */
  atMost<T>(count: number, what: string, all: readonly T[]): T[] {
    if (all.length > count) this.leftOut.push(`only ${count} of its ${all.length} ${what} are used`)
    return all.slice(0, count)
  }
}

/** Returns a name that ends in an id prefix, because names must be unique in the topology but not in Neutron. */
export function nameOf({ id, name }: { readonly id: string; readonly name: string }): string {
  const word = name
    .replaceAll(/[^\w.]+/g, '-')
    .replace(/^[\W_]+/, '')
    .slice(0, 40)
  return word === '' ? id.slice(0, 40) : `${word}-${id.slice(0, 13)}`
}
