/** Filtering and pagination of lists. */
import type { Kind, ObjectOf } from '../topology/model.ts'
import { ApiError } from './error.ts'

/** The default and maximum page size, and the maximum number of filters. */
export const limits = { pageDefault: 1000, pageMax: 10_000, filters: 16 } as const

/** The parsed query of a list request. */
export interface ListQuery {
  readonly limit: number
  /** The page starts after this id. */
  readonly after: string | undefined
  /** Field paths, such as `bridge` or `action.kind`, each with its required value. */
  readonly filters: readonly (readonly [path: readonly string[], text: string])[]
}

/** One page of a list. */
export interface Page {
  readonly items: readonly ObjectOf<Kind>[]
  /** The `after` parameter of the next page, or undefined on the last page. */
  readonly next: string | undefined
}

/** Reads `?limit=&after=&FIELD=VALUE…`. @throws ApiError code `INVALID_REQUEST` */
export function readListQuery(query: Readonly<Record<string, unknown>>): ListQuery {
  const { limit, after, ...filters } = query
  const count = limit === undefined ? limits.pageDefault : Number(limit)
  if (!Number.isInteger(count) || count < 1 || count > limits.pageMax)
    throw invalid(`limit must be an integer from 1 to ${limits.pageMax}`)
  if (after !== undefined && typeof after !== 'string') throw invalid('after must be a single id')
  const entries = Object.entries(filters)
  if (entries.length > limits.filters)
    throw invalid(`too many filters; use at most ${limits.filters}`)
  return { limit: count, after, filters: entries.map(readFilter) }
}

function readFilter([path, text]: [string, unknown]): readonly [readonly string[], string] {
  if (typeof text !== 'string')
    throw invalid(`filter ${path.slice(0, 40)} is repeated; specify it once`)
  return [path.split('.'), text]
}

/** Selects a page from a list that is sorted by id. */
export function pageOf(list: readonly ObjectOf<Kind>[], query: ListQuery): Page {
  const items: ObjectOf<Kind>[] = []
  for (let at = firstAfter(list, query.after); at < list.length; at++) {
    const value = list[at]
    if (value === undefined || !query.filters.every((filter) => matches(value, filter))) continue
    if (items.length === query.limit) return { items, next: items.at(-1)?.id }
    items.push(value)
  }
  return { items, next: undefined }
}

function firstAfter(list: readonly ObjectOf<Kind>[], after: string | undefined): number {
  if (after === undefined) return 0
  let low = 0
  let high = list.length
  while (low < high) {
    const middle = (low + high) >>> 1
    if ((list[middle]?.id ?? '') <= after) low = middle + 1
    else high = middle
  }
  return low
}

/** Compares a field as text. A list matches if any element does, and a missing field matches the empty string. */
function matches(value: unknown, [path, text]: readonly [readonly string[], string]): boolean {
  let part = value
  for (const name of path) {
    if (typeof part !== 'object' || part === null) return text === ''
    part = Object.getOwnPropertyDescriptor(part, name)?.value
  }
  if (part === undefined) return text === ''
  if (Array.isArray(part)) return part.some((member) => String(member) === text)
  return typeof part !== 'object' && String(part) === text
}

function invalid(message: string): ApiError {
  return new ApiError('INVALID_REQUEST', message)
}
