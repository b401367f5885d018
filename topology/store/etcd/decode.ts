/** Decoding of etcd keys into object changes. Values that are invalid in this version's model are ignored. */
import { isDeepStrictEqual } from 'node:util'
import debug from 'debug'
import { errorMessage } from '../../../text/error.ts'
import { escapeControls } from '../../../text/escape.ts'
import { type Kind, kinds, type ObjectOf } from '../../model.ts'
import { parseObject } from '../../parse.ts'
import type { Change, Reader } from '../store.ts'
import type { KeyValue } from './message.ts'

const log = debug('midonet:etcd')

const objectPrefix = '/midonet/v1/'
const kindsByName: ReadonlyMap<string, Kind> = new Map(kinds.map((kind) => [kind, kind]))
const reportedKinds = new Set<Kind>()

/** Returns the changes for a key's new value (undefined if deleted). Keys of other data yield none. */
export function decodeObject(
  reader: Reader,
  key: string,
  text: string | undefined,
): readonly Change[] {
  if (!key.startsWith(objectPrefix)) return []
  const slash = key.indexOf('/', objectPrefix.length)
  const kind = kindsByName.get(key.slice(objectPrefix.length, slash))
  const id = key.slice(slash + 1)
  if (slash < 0 || kind === undefined || id === '') return []
  const value = text === undefined ? undefined : decode(kind, id, text)
  const before = reader.get(kind, id)
  if (text !== undefined && value === undefined) return []
  return isDeepStrictEqual(value, before) ? [] : [changeOf(kind, id, value, before)]
}

/** Returns the changes that turn the objects of `reader` into those of a snapshot. */
export function differences(reader: Reader, entries: readonly KeyValue[]): readonly Change[] {
  const present = new Set(entries.map(({ key }) => key))
  const deletions = kinds.flatMap((kind) =>
    reader
      .list(kind)
      .filter(({ id }) => !present.has(`${objectPrefix}${kind}/${id}`))
      .map((before) => changeOf(kind, before.id, undefined, before)),
  )
  return [...deletions, ...entries.flatMap(({ key, value }) => decodeObject(reader, key, value))]
}

function decode<K extends Kind>(kind: K, id: string, text: string): ObjectOf<K> | undefined {
  try {
    const value = parseObject(kind, JSON.parse(text))
    if (value.id === id) return value
    reportIgnored(kind, id, `it has the id ${value.id}`)
  } catch (error) {
    reportIgnored(kind, id, errorMessage(error))
  }
  return undefined
}

/** Prints only the first object of each kind, because every snapshot contains the same objects again. */
function reportIgnored(kind: Kind, id: string, reason: string): void {
  const what = escapeControls(
    `${kind} ${id} in etcd is not valid in this version, and is ignored: ${reason}`,
  )
  if (reportedKinds.has(kind)) log('%s', what)
  else console.error(`midonet: warning: ${what}`)
  reportedKinds.add(kind)
}

/** TypeScript cannot relate the values' type to the kind. */
function changeOf(kind: Kind, id: string, value: unknown, before: unknown): Change {
  return Object.freeze({ kind, id, value, before }) as Change
}
