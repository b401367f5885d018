/** The comparison of two lists as written. Without addresses, it may miss that one is within the other. */
import { isDeepStrictEqual } from 'node:util'
import { blockHas, requireBlock } from '../cidr.ts'
import { type Direction, matchesName, type Peer, type PolicyEntry, parseEntry } from './entry.ts'
import { isReference } from './list.ts'
import { checkedPortsOf, checksPort, currentMeaning, type Meaning } from './name-check.ts'

/** Returns the first word of `list` that may allow what `bound` denies, now or after a stored list changes. */
export function findUncovered(
  list: readonly string[],
  bound: readonly string[],
  direction: Direction,
  meaning = currentMeaning,
): string | undefined {
  if (bound.includes('any')) return undefined
  const entries = bound.flatMap((word) => (isReference(word) ? [] : parseEntry(word, direction)))
  const isCovered = (word: string) => {
    if (isReference(word)) return false
    const narrow = parseEntry(word, direction)
    return entries.some((wide) => covers(wide, narrow) && checksAsMuch(narrow, wide, meaning))
  }
  return list.find((word) => !bound.includes(word) && !isCovered(word))
}

function coversPeer(wide: Peer, narrow: Peer): boolean {
  if (wide.kind === 'dns' && narrow.kind === 'dns') return matchesName(wide.name, narrow.name)
  if (wide.kind !== 'cidr' || narrow.kind !== 'cidr')
    return wide.kind === 'any' || isDeepStrictEqual(wide, narrow)
  const outer = requireBlock(wide.cidr)
  const inner = requireBlock(narrow.cidr)
  return outer.prefixLength <= inner.prefixLength && blockHas(outer, inner)
}

/** Returns whether the text of an entry matches all destinations of another, with some server name. */
export function matchesEntry(wide: PolicyEntry, narrow: PolicyEntry): boolean {
  return coversPeer(wide.peer, narrow.peer) && covers({ ...wide, peer: narrow.peer }, narrow)
}

/** A wildcard does not cover an exact name, which can also open private addresses. */
function covers(wide: PolicyEntry, narrow: PolicyEntry): boolean {
  const hasPeer = wide.peer.kind === 'any' || isDeepStrictEqual(wide.peer, narrow.peer)
  const hasPorts =
    wide.ports === undefined ||
    (narrow.ports !== undefined &&
      wide.ports.first <= narrow.ports.first &&
      narrow.ports.last <= wide.ports.last)
  const hasProtocol = (wide.protocol ?? narrow.protocol) === narrow.protocol
  return hasPeer && hasProtocol && hasPorts
}

/** Unlike `/tls`, a plain entry also opens the containers that have its name as an alias. */
function checksAsMuch(narrow: PolicyEntry, wide: PolicyEntry, meaning: Meaning): boolean {
  if (wide.isTls) return narrow.isTls === true
  const ports = checkedPortsOf(wide, meaning)
  if (ports === undefined || !covers(narrow, { ...narrow, protocol: 'tcp', ports })) return true
  return checksPort(narrow, meaning, ports.first)
}
