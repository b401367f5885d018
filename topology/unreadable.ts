/**
 * The consequences of an object in etcd that this agent cannot read. The object keeps its last readable version. If it
 * has none, and its absence could let more traffic pass, the devices that depend on it are closed.
 *
 * A rule always closes them. Its earlier version would be mixed with the current versions of the chain's other rules,
 * which can allow what neither version of the chain allows.
 */
import { fieldsOf } from '../values/fields.ts'
import type { Kind, ObjectOf } from './model.ts'
import { referenceMark } from './references.ts'
import { idSchema } from './schema/field.ts'
import type { Doubt } from './schema/unreadable.ts'
import type { Reader } from './store/store.ts'

/** Returns what an unreadable object leaves in doubt. `value` is its JSON, if it has any. */
export function doubtsOf(reader: Reader, kind: Kind, id: string, value: unknown): readonly Doubt[] {
  const named = (target: Doubt['kind'], text: unknown): Doubt => {
    const { data } = idSchema.safeParse(text)
    return data === undefined ? { kind: target } : { kind: target, id: data }
  }
  const fields = fieldsOf(value)
  if (kind === 'rule') {
    const last = reader.get(kind, id)?.chain
    return [...new Set([fields.chain ?? last, last ?? fields.chain])].map((chain) =>
      named('chain', chain),
    )
  }
  if (reader.get(kind, id) !== undefined) return []
  switch (kind) {
    case 'chain':
    case 'addressGroup':
      return [named(kind, id)]
    case 'groupedAddress':
      return [named('addressGroup', fields.group)]
    // The port would lack its source validation.
    case 'endpoint':
      return [named('port', id)]
    // The network may be internal.
    case 'network':
      return [named('bridge', fields.bridge)]
    // The route may be a black hole.
    case 'route':
      return [named('router', fields.router)]
    default:
      return []
  }
}

/** A device that can be closed. */
export interface Device {
  readonly kind: 'port' | 'bridge' | 'router'
  readonly id: string
}

/** The devices that depend on unreadable objects in one state of the store. */
export class ClosedDevices {
  readonly #reader: Reader
  readonly #devices = new Map<string, Device>()
  readonly #visited = new Set<string>()

  constructor(reader: Reader) {
    this.#reader = reader
    for (const { kind, id } of reader.list('unreadableObject').flatMap(({ closes }) => closes))
      if (id !== undefined) this.#close(kind, id)
      else for (const any of reader.list(kind)) this.#close(kind, any.id)
  }

  get all(): readonly Device[] {
    return [...this.#devices.values()]
  }

  has(kind: Kind, id: string): boolean {
    return this.#devices.size > 0 && this.#devices.has(referenceMark(kind, id))
  }

  /** Returns a closed device in the state down, and any other object as it is. */
  apply<K extends Kind>(kind: K, value: ObjectOf<K>): ObjectOf<K> {
    return this.has(kind, value.id) ? { ...value, adminUp: false } : value
  }

  #close(kind: Doubt['kind'], id: string): void {
    const mark = referenceMark(kind, id)
    if (this.#visited.has(mark)) return
    this.#visited.add(mark)
    if (kind !== 'chain' && kind !== 'addressGroup') {
      this.#devices.set(mark, { kind, id })
      return
    }
    for (const user of this.#reader.holders(mark))
      if (user.kind === 'rule') this.#close('chain', user.value.chain)
      else if (user.kind === 'port' || user.kind === 'bridge' || user.kind === 'router')
        this.#close(user.kind, user.id)
  }
}
