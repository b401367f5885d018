/** Decoding of etcd keys into object changes. A value that cannot be read yields an `unreadableObject` instead. */

import { hash } from 'node:crypto'
import { isDeepStrictEqual } from 'node:util'
import { type Migration, storeMigration } from '../../../migrations/store.ts'
import type { Problem } from '../../../problems/index.ts'
import { escapeControls } from '../../../text/escape.ts'
import { errorMessage } from '../../../values/error.ts'
import { TopologyError } from '../../error.ts'
import { type Kind, kinds } from '../../model.ts'
import { parseObject } from '../../parse.ts'
import { ClosedDevices, doubtsOf } from '../../unreadable.ts'
import { objectKey, objectPrefix } from '../leveldb.ts'
import type { Change, Reader } from '../store.ts'

const limits = { textLength: 300 } as const

const etcdKinds = kinds.filter((kind) => kind !== 'unreadableObject')
const kindsByName: ReadonlyMap<string, Kind> = new Map(etcdKinds.map((kind) => [kind, kind]))

interface Pair {
  readonly key: string
  /** Undefined when the key was deleted. */
  readonly value: string | undefined
}

/** Converts etcd's keys to changes of the reader's objects. */
export class ObjectDecoder {
  readonly #reader: Reader

  constructor(reader: Reader) {
    this.#reader = reader
  }

  get problem(): Problem | undefined {
    const all = this.#reader.list('unreadableObject')
    const first = all.find(({ closes }) => closes.length > 0) ?? all[0]
    if (first === undefined) return undefined
    return {
      code: 'store-objects-ignored',
      count: all.length,
      example: escapeControls(`${first.key}: ${first.reason}`),
      closed: new ClosedDevices(this.#reader).all.length,
    }
  }

  /** Returns the changes for the keys of one revision. Keys of other data yield none. */
  decode(pairs: readonly Pair[]): readonly Change[] {
    const migrate = storeMigration(() => this.#rulesAfter(pairs))
    return pairs.flatMap((pair) => this.#decode(pair, migrate))
  }

  /** Returns the changes that follow when this host has replaced or deleted the values of keys. */
  forget(pairs: readonly Pair[]): readonly Change[] {
    return pairs.flatMap(({ key }) => this.#forget(key))
  }

  /** Returns the changes that turn the reader's objects into those of a snapshot. */
  differences(entries: readonly Pair[]): readonly Change[] {
    const present = new Set(entries.map(({ key }) => key))
    const known = new Set([
      ...etcdKinds.flatMap((kind) => this.#reader.list(kind).map(({ id }) => objectKey(kind, id))),
      ...this.#reader.list('unreadableObject').map(({ key }) => key),
    ])
    const deleted = [...known].filter((key) => !present.has(key))
    return this.decode([...deleted.map((key) => ({ key, value: undefined })), ...entries])
  }

  #decode({ key, value: text }: Pair, migrate: Migration): readonly Change[] {
    if (!key.startsWith(objectPrefix)) return []
    const slash = key.indexOf('/', objectPrefix.length)
    const kind = kindsByName.get(key.slice(objectPrefix.length, slash))
    const id = key.slice(slash + 1)
    if (slash < 0 || kind === undefined || id === '') return []
    let json: unknown
    try {
      json = text === undefined ? undefined : migrate(kind, JSON.parse(text))
      const value = json === undefined ? undefined : parseObject(kind, json)
      if (value !== undefined && value.id !== id)
        throw new TopologyError('INVALID', `it has the id ${value.id}`)
      return [...this.#change(kind, id, value), ...this.#forget(key)]
    } catch (error) {
      const record = parseObject('unreadableObject', {
        id: recordId(key),
        key,
        reason: errorMessage(error).slice(0, limits.textLength),
        closes: doubtsOf(this.#reader, kind, id, json),
      })
      return this.#change('unreadableObject', record.id, record)
    }
  }

  #forget(key: string): readonly Change[] {
    if (this.#reader.list('unreadableObject').length === 0) return []
    return this.#change('unreadableObject', recordId(key), undefined)
  }

  #change(kind: Kind, id: string, value: unknown): readonly Change[] {
    const before = this.#reader.get(kind, id)
    // TypeScript cannot relate the values' type to the kind.
    return isDeepStrictEqual(value, before)
      ? []
      : [Object.freeze({ kind, id, value, before }) as Change]
  }

  #rulesAfter(pairs: readonly Pair[]): Iterable<unknown> {
    const rules = new Map<string, unknown>(this.#reader.list('rule').map((rule) => [rule.id, rule]))
    const changed = pairs.filter(({ key }) => key.startsWith(objectKey('rule', '')))
    for (const { kind, id, value } of this.decode(changed))
      if (kind === 'rule') rules.set(id, value)
    return rules.values()
  }
}

function recordId(key: string): string {
  return hash('sha256', key)
}
