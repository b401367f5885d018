/** Entity tags (RFC 9110 section 8.8.3). Every agent computes the same tag for the same object. */
import { createHash } from 'node:crypto'
import { ApiError } from './error.ts'

/** Returns the strong entity tag of an object, including its quotes. */
export function etagOf(value: object): string {
  const hash = createHash('sha256')
    .update(JSON.stringify(sorted(value)))
    .digest('base64url')
  return `"${hash.slice(0, 22)}"`
}

/** The conditional headers of a request. */
export interface Precondition {
  readonly ifMatch: string | undefined
  readonly ifNoneMatch: string | undefined
}

/**
 * Rejects a change if the stored object does not satisfy the conditional headers.
 * @throws ApiError code `PRECONDITION_FAILED`
 */
export function checkPrecondition(
  { ifMatch, ifNoneMatch }: Precondition,
  current: object | undefined,
): void {
  if (ifMatch !== undefined && !matchesTags(ifMatch, current))
    throw new ApiError(
      'PRECONDITION_FAILED',
      'the object was changed or deleted after it was read (If-Match); read it again',
    )
  if (ifNoneMatch !== undefined && matchesTags(ifNoneMatch, current))
    throw new ApiError('PRECONDITION_FAILED', 'the object already exists (If-None-Match)')
}

/** Returns true if a list of tags, or `*`, matches the object. */
export function matchesTags(tags: string, current: object | undefined): boolean {
  if (current === undefined) return false
  if (tags.trim() === '*') return true
  const tag = etagOf(current)
  return tags.split(',').some((candidate) => candidate.trim() === tag)
}

/** Sorts object keys, so that their order does not affect the tag. */
function sorted(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(sorted)
  if (typeof value !== 'object' || value === null) return value
  return Object.fromEntries(
    Object.entries(value)
      .sort(([a], [b]) => (a < b ? -1 : 1))
      .map(([key, part]) => [key, sorted(part)]),
  )
}
