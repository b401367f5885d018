/** The result of translating one Neutron object. */
import type { Kind, ObjectOf, Port } from '../../../topology/model.ts'
import type { Entry } from '../../../topology/store/store.ts'
import type { Line } from '../../model/security-group.ts'

/** A chain and the change of all its rules fit into one transaction. */
export const rulesMax = 3_000

/** Objects of the topology that are to be. */
export class Plan {
  readonly entries: Entry[] = []
  /** The rules of each chain among them. */
  readonly rules = new Map<string, readonly Line[]>()
  /** What of the object has no effect, in sentences. */
  readonly leftOut: string[] = []

  /** Returns the object's id. */
  add<K extends Kind>(kind: K, value: ObjectOf<K>): string {
    // Kind and value belong together; the type system cannot see it.
    this.entries.push({ kind, id: value.id, value } as Entry)
    return value.id
  }

  /** Returns the chain's id. */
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

/** Names are unique here and not in Neutron, so they end in the start of the id. */
export function nameOf({ id, name }: { readonly id: string; readonly name: string }): string {
  const word = name
    .replaceAll(/[^\w.]+/g, '-')
    .replace(/^[\W_]+/, '')
    .slice(0, 40)
  return word === '' ? id.slice(0, 40) : `${word}-${id.slice(0, 13)}`
}
