/**
 * Export and import of a topology. The first line names the format, and each further line is one object as
 * JSON: `{"kind":"bridge","value":{…}}`. Ephemeral objects are omitted, and address groups are exported with
 * complete lists.
 */

import { listComplete } from '../address-group.ts'
import { StoreError, TopologyError } from '../error.ts'
import { type Kind, kinds, type ObjectOf } from '../model.ts'
import { parseObject } from '../parse.ts'
import { isEphemeral } from '../schema/host.ts'
import { withoutEgress } from '../uplink.ts'
import { formatOf, type Migration, migrate, rejectNewer, type Stored } from './format.ts'
import type { Draft, Reader, Store } from './store.ts'

const headerPattern = /^\{"midonet":"topology","format":(\d+)\}$/

/** Kinds that earlier versions would reject. They are exported within other objects, or recreated by agents. */
const omitted: readonly Kind[] = ['groupedAddress', 'dockerName', 'natShare']

/** Exports all durable objects as text. */
export function exportText(reader: Reader): string {
  const lines = kinds
    .filter((kind) => !isEphemeral(kind) && !omitted.includes(kind))
    .flatMap((kind) => exported(reader, kind).map((value) => JSON.stringify({ kind, value })))
  const header = `{"midonet":"topology","format":${formatOf()}}`
  return `${[header, ...lines].join('\n')}\n`
}

/** Egress modes are omitted because earlier versions reject them. The agent recovers them from the rules. */
function exported(reader: Reader, kind: Kind): readonly ObjectOf<Kind>[] {
  return kind === 'uplink' ? reader.list(kind).map(withoutEgress) : listComplete(reader, kind)
}

/**
 * Imports an export into an empty store in one transaction, and returns the number of objects.
 * @throws StoreError NOT_EMPTY, FORMAT or (with etcd) TOO_LARGE; TopologyError if the topology is invalid
 */
export async function importText(
  store: Store,
  text: string,
  steps?: readonly Migration[],
): Promise<number> {
  const [first = '', ...lines] = text.split(/\r?\n/)
  const format = Number(headerPattern.exec(first)?.[1])
  if (!(format >= 1))
    throw new StoreError(
      'FORMAT',
      'the file is not a topology export; create one with: midonet store export FILE',
    )
  rejectNewer('the topology', format, steps)
  let count = 0
  await store.transact((draft) => {
    count = 0
    requireEmpty(draft)
    for (const [at, line] of lines.entries()) {
      if (line === '') continue
      for (const object of migrate(parseLine(line, at + 2), format, steps)) {
        putStored(draft, object, at + 2)
        count++
      }
    }
  })
  return count
}

function requireEmpty(draft: Draft): void {
  const nonEmpty = kinds.find((kind) => !isEphemeral(kind) && draft.list(kind).length > 0)
  if (nonEmpty === undefined) return
  const message = `the target already has objects (${nonEmpty}); import into an empty store`
  throw new StoreError('NOT_EMPTY', message)
}

function parseLine(line: string, number: number): Stored {
  const object: unknown = parseJson(line, number)
  const field = (name: string): unknown =>
    Object.getOwnPropertyDescriptor(Object(object), name)?.value
  return { kind: String(field('kind')), value: field('value') }
}

function putStored(draft: Draft, { kind: name, value }: Stored, number: number): void {
  const kind = kinds.find((one) => one === name)
  if (kind === undefined)
    throw new TopologyError(
      'INVALID',
      `line ${number}: unknown object type ${JSON.stringify(name)}`,
    )
  put(draft, kind, value)
}

function put<K extends Kind>(draft: Draft, kind: K, value: unknown): void {
  const object: ObjectOf<K> = parseObject(kind, value)
  draft.put(kind, object)
}

function parseJson(line: string, number: number): unknown {
  try {
    return JSON.parse(line)
  } catch (cause) {
    const message = `line ${number} is not valid JSON; the file was truncated or modified`
    throw new StoreError('FORMAT', message, { cause })
  }
}
