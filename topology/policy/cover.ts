/** The comparison of two lists as written. Without addresses, it may miss that one is within the other. */
import { isDeepStrictEqual } from 'node:util'
import { type Direction, type PolicyEntry, parseEntry } from './entry.ts'
import { isReference } from './list.ts'

/** Returns the first word of `list` that may allow what `bound` denies, now or after a stored list changes. */
export function findUncovered(
  list: readonly string[],
  bound: readonly string[],
  direction: Direction,
): string | undefined {
  if (bound.includes('any')) return undefined
  const entries = bound.flatMap((word) => (isReference(word) ? [] : parseEntry(word, direction)))
  const isCovered = (word: string) =>
    !isReference(word) && entries.some((wide) => covers(wide, parseEntry(word, direction)))
  return list.find((word) => !bound.includes(word) && !isCovered(word))
}

function covers(wide: PolicyEntry, narrow: PolicyEntry): boolean {
  const hasPeer = wide.peer.kind === 'any' || isDeepStrictEqual(wide.peer, narrow.peer)
  const hasPorts =
    wide.ports === undefined ||
    (narrow.ports !== undefined &&
      wide.ports.first <= narrow.ports.first &&
      narrow.ports.last <= wide.ports.last)
  const hasProtocol = (wide.protocol ?? narrow.protocol) === narrow.protocol
  return hasPeer && hasProtocol && hasPorts && (wide.isTls !== true || narrow.isTls === true)
}
