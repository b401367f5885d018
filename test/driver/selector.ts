/** A selector for tests that have no Docker, so that only the store and the patterns of names show services. */
import { Selector } from '../../driver/container/select.ts'
import type { Names } from '../../names/names.ts'
import type { Reader } from '../../topology/store/store.ts'

export function selectorOf(reader: Reader, names: Names = new Map()): Selector {
  const records = { ofEndpoint: () => undefined, existing: [], deleted: [] }
  return new Selector({ reader, names, records })
}
