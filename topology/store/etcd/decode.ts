/** Decoding of etcd keys into object changes. Values that are invalid in this version's model are ignored. */

import { isDeepStrictEqual } from 'node:util'
import type { Problem } from '../../../problems/index.ts'
import { escapeControls } from '../../../text/escape.ts'
import { errorMessage } from '../../../values/error.ts'
import { TopologyError } from '../../error.ts'
import { type Kind, kinds, type ObjectOf } from '../../model.ts'
import { parseObject } from '../../parse.ts'
import type { Change, Reader } from '../store.ts'
import type { KeyValue } from './message.ts'

const objectPrefix = '/midonet/v1/'
const kindsByName: ReadonlyMap<string, Kind> = new Map(kinds.map((kind) => [kind, kind]))

/** Decodes keys, and remembers the objects that it has ignored. */
export class ObjectDecoder {
  readonly #reader: Reader
  /** The description of each ignored object by its key. etcd's quota bounds the size. */
  readonly #ignored = new Map<string, string>()

  constructor(reader: Reader) {
    this.#reader = reader
  }

  get problem(): Problem | undefined {
    const [example] = this.#ignored.values()
    if (example === undefined) return undefined
    return { code: 'store-objects-ignored', count: this.#ignored.size, example }
  }

  /** Returns the changes for a key's new value (undefined if deleted). Keys of other data yield none. */
  decode(key: string, text: string | undefined): readonly Change[] {
    if (!key.startsWith(objectPrefix)) return []
    const slash = key.indexOf('/', objectPrefix.length)
    const kind = kindsByName.get(key.slice(objectPrefix.length, slash))
    const id = key.slice(slash + 1)
    if (slash < 0 || kind === undefined || id === '') return []
    this.forget(key)
    let value: ObjectOf<Kind> | undefined
    try {
      value = text === undefined ? undefined : parseValue(kind, id, text)
    } catch (error) {
      this.#ignored.set(key, escapeControls(`${kind} ${id}: ${errorMessage(error)}`))
      return []
    }
    const before = this.#reader.get(kind, id)
    return isDeepStrictEqual(value, before) ? [] : [changeOf(kind, id, value, before)]
  }

  /** Notes that this host has replaced or deleted the value of a key. */
  forget(key: string): void {
    this.#ignored.delete(key)
  }

  /** Returns the changes that turn the reader's objects into those of a snapshot. */
  differences(entries: readonly KeyValue[]): readonly Change[] {
    this.#ignored.clear()
    const present = new Set(entries.map(({ key }) => key))
    const deletions = kinds.flatMap((kind) =>
      this.#reader
        .list(kind)
        .filter(({ id }) => !present.has(`${objectPrefix}${kind}/${id}`))
        .map((before) => changeOf(kind, before.id, undefined, before)),
    )
    return [...deletions, ...entries.flatMap(({ key, value }) => this.decode(key, value))]
  }
}

function parseValue<K extends Kind>(kind: K, id: string, text: string): ObjectOf<K> {
  const value = parseObject(kind, JSON.parse(text))
  if (value.id !== id) throw new TopologyError('INVALID', `it has the id ${value.id}`)
  return value
}

/** TypeScript cannot relate the values' type to the kind. */
function changeOf(kind: Kind, id: string, value: unknown, before: unknown): Change {
  return Object.freeze({ kind, id, value, before }) as Change
}
