/**
 * Export and import of a topology. The first line names the format, and each further line is one object as
 * JSON: `{"kind":"bridge","value":{…}}`. Ephemeral objects are omitted, and address groups are exported with
 * complete lists.
 *
 * To reveal a truncation, the first object's line has the field `objects` and the last one has `last`.
 */

import { storeMigration } from '../../migrations/store.ts'
import { fieldsOf } from '../../values/fields.ts'
import { listComplete } from '../address-group.ts'
import { InvalidObjectError, StoreError, TopologyError } from '../error.ts'
import { type Kind, kinds } from '../model.ts'
import { parseObject } from '../parse.ts'
import { isEphemeral } from '../schema/host.ts'
import { ClosedDevices } from '../unreadable.ts'
import { rejectNewer, storeFormat } from './format.ts'
import type { Draft, Entry, Reader, Store } from './store.ts'

/** Kinds that are exported within other objects, or recreated by agents. */
const omitted: readonly Kind[] = [
  'groupedAddress',
  'dockerName',
  'poolClaim',
  'natShare',
  'recovery',
  'hostKey',
]

/** The kinds that an export contains. */
export const exportedKinds = kinds.filter((kind) => !isEphemeral(kind) && !omitted.includes(kind))

/** Exports all durable objects as text. A device whose filter cannot be read is exported in the state down. */
export function exportText(reader: Reader): string {
  const closed = new ClosedDevices(reader)
  const all = exportedKinds.flatMap((kind) =>
    listComplete(reader, kind).map((value) => ({ kind, value: closed.apply(kind, value) })),
  )
  const lines = all.map((object, at) =>
    JSON.stringify({
      ...object,
      ...(at === 0 && { objects: all.length }),
      ...(at === all.length - 1 && { last: true }),
    }),
  )
  const header = `{"midonet":"topology","format":${storeFormat}}`
  return `${[header, ...lines].join('\n')}\n`
}

/** Returns the number of objects in the result of `exportText`. */
export function countExported(text: string): number {
  return text.split('\n').length - 2
}

/** A parsed export. Each object matches its schema, but the topology as a whole is not validated yet. */
export interface Export {
  readonly entries: readonly (Entry & { readonly line: number })[]
  /** False if the file cannot prove that it is complete, because an earlier version wrote it. */
  readonly isComplete: boolean
}

/**
 * Imports an export into an empty store in one transaction, and returns the number of objects.
 * @throws StoreError NOT_EMPTY, FORMAT or (with etcd) TOO_LARGE; TopologyError if the topology is invalid
 */
export async function importText(store: Store, text: string): Promise<number> {
  const file = readExport(text)
  try {
    await store.transact((draft) => {
      requireEmpty(draft)
      for (const entry of file.entries) putEntry(draft, entry)
    })
  } catch (error) {
    throw withLine(error, file)
  }
  return file.entries.length
}

/** Writes an object whose kind is known only at run time. */
export function putEntry<K extends Kind>(draft: Draft, { kind, value }: Entry<K>): void {
  draft.put(kind, value)
}

/** Adds the line of the offending object to a validation error, which starts with `KIND ID: `. */
export function withLine(error: unknown, { entries, isComplete }: Export): unknown {
  if (!(error instanceof TopologyError)) return error
  const entry = entries.find(({ kind, id }) => error.message.startsWith(`${kind} ${id}: `))
  if (entry === undefined) return error
  const remedy = isComplete ? 'the file was modified' : 'the file is incomplete or was modified'
  const message = error.message.replace(/create it first$/, remedy)
  return new TopologyError(error.code, `line ${entry.line}: ${message}`, { cause: error })
}

function requireEmpty(draft: Draft): void {
  const nonEmpty = kinds.find((kind) => !isEphemeral(kind) && draft.list(kind).length > 0)
  if (nonEmpty === undefined) return
  const remedy = 'import into an empty store, or replace its content with midonet restore FILE'
  throw new StoreError('NOT_EMPTY', `the target already has objects (${nonEmpty}); ${remedy}`)
}

type Fields = Readonly<Record<string, unknown>>

/** Parses an export and migrates its objects. @throws StoreError code `FORMAT`; TopologyError code `INVALID` */
export function readExport(text: string): Export {
  const [header, ...lines] = text
    .split(/\r\n?|\n/)
    .flatMap((content, at) => (content.trim() === '' ? [] : { content, line: at + 1 }))
  rejectNewer('the topology', formatIn(header?.content ?? ''))
  const objects = lines.map(({ content, line }) => {
    const fields = parseLine(content)
    if (fields !== undefined) return { fields, line }
    const cause = line === lines.at(-1)?.line ? 'is incomplete' : 'was modified'
    throw new StoreError('FORMAT', `line ${line} is not a valid JSON object; the file ${cause}`)
  })
  const counted = objects.find(({ fields }) => typeof fields.objects === 'number')
  if (counted !== undefined && !objects.some(({ fields }) => fields.last === true))
    throw new StoreError(
      'FORMAT',
      `the file is incomplete: it has ${objects.length} of ${counted.fields.objects} objects; use a complete ` +
        `copy, or remove the field "objects" from line ${counted.line} if you deleted lines on purpose`,
    )
  const migrate = storeMigration(() =>
    objects.flatMap(({ fields }) => (fields.kind === 'rule' ? [fields.value] : [])),
  )
  const entries = objects.flatMap(({ fields: { kind, value }, line }) => {
    if (typeof kind !== 'string')
      throw new StoreError(
        'FORMAT',
        `line ${line} has no "kind"; expected {"kind":"bridge","value":{…}}`,
      )
    const current = migrate(kind, value ?? null)
    return current === undefined ? [] : { ...entryOf(kind, current, line), line }
  })
  return { entries, isComplete: counted !== undefined }
}

function formatIn(header: string): number {
  const { midonet, format } = parseLine(header) ?? {}
  if (midonet === 'topology' && Number.isSafeInteger(format) && Number(format) >= 1)
    return Number(format)
  const problem =
    header === ''
      ? 'the file is empty'
      : header.trim() === '{'
        ? 'an export must have one JSON object per line; convert the file with jq -c .'
        : 'the file is not a topology export, which starts with {"midonet":"topology","format":1}'
  throw new StoreError('FORMAT', problem)
}

function parseLine(content: string): Fields | undefined {
  try {
    const value: unknown = JSON.parse(content.trim())
    return typeof value === 'object' && value !== null ? { ...value } : undefined
  } catch {
    return undefined
  }
}

function entryOf(name: string, value: unknown, line: number): Entry {
  const kind = kinds.find((kind) => kind === name)
  if (kind === undefined)
    throw new TopologyError('INVALID', `line ${line}: unknown object type ${shown(name)}`)
  try {
    const object = parseObject(kind, value)
    // TypeScript cannot relate the value's type to the kind.
    return { kind, id: object.id, value: object } as Entry
  } catch (error) {
    if (!(error instanceof InvalidObjectError)) throw error
    const given = error.field.split('.').reduce((part, key) => fieldsOf(part)[key], value)
    const { id } = fieldsOf(value)
    const what = `line ${line}: ${kind}${typeof id === 'string' ? ` ${id.slice(0, 192)}` : ''}`
    const problem = error.message.slice(kind.length)
    const found = given === undefined ? '' : `; found ${shown(given)}`
    throw new TopologyError('INVALID', `${what}${problem}${found}`, { cause: error })
  }
}

function shown(value: unknown): string {
  const text = JSON.stringify(value)
  return text.length > 80 ? `${text.slice(0, 80)}…` : text
}
