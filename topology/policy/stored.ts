/**
 * Stored lists, to which any list can refer as `@NAME`. An endpoint has its lists twice: as written in `writtenPolicy`,
 * and expanded in `policy`, which is all that the chains, the DNS proxy and the diagnostics need to read.
 */
import { jobOfNetwork } from '../../names/job.ts'
import { closest } from '../../text/typing.ts'
import type { Endpoint, PolicyList } from '../model.ts'
import type { Reader } from '../store/store.ts'
import { type Direction, directions, EntryError } from './entry.ts'
import { otherEndpointsOf } from './in-force.ts'
import { findExcess, isCanonicalEntry, isReference, type Policy, referencesIn } from './list.ts'

/** The source of stored lists. */
export type ListReader = Pick<Reader, 'get' | 'list'>

/** The first entry of each list that an ingress list cannot have. Many containers ask about the same list. */
const egressOnlyEntries = new WeakMap<PolicyList, { readonly entry: string | undefined }>()

function egressOnlyEntryOf(list: PolicyList): string | undefined {
  const known = egressOnlyEntries.get(list) ?? {
    entry: list.entries.find((entry) => !isCanonicalEntry(entry, 'ingress')),
  }
  egressOnlyEntries.set(list, known)
  return known.entry
}

/** Returns the message for a name that no stored list has. */
export function describeUnknownList(reader: ListReader, name: string): string {
  const names = reader.list('policyList').map(({ id }) => id)
  const similar = closest(name, names)
  const create = `create it with: midonet policy set ${name} ENTRY...`
  return `no stored list is named ${name}; ${similar ? `did you mean ${similar}? Otherwise ${create}` : create}`
}

/** Replaces the references of a list with their entries, and removes duplicates. @throws EntryError */
export function expandList(
  reader: ListReader,
  written: readonly string[],
  direction: Direction,
): string[] {
  const all = written.flatMap((word) => {
    if (!isReference(word)) return word
    const list = reader.get('policyList', word.slice(1))
    if (list === undefined) throw new EntryError(describeUnknownList(reader, word.slice(1)))
    const egressOnly = direction === 'ingress' ? egressOnlyEntryOf(list) : undefined
    if (egressOnly === undefined) return list.entries
    throw new EntryError(
      `the entry "${egressOnly}" of ${word} is valid only in an egress list; use a separate stored list for ingress`,
    )
  })
  const entries = [...new Set(all)]
  const excess = findExcess(entries)
  if (excess === undefined) return entries
  throw new EntryError(
    `with ${written.filter(isReference).join(' and ')}, the list has ${entries.length} entries, but ${excess}`,
  )
}

/** An endpoint's policy with the current entries of its stored lists. */
export interface Expansion {
  readonly policy: Endpoint['policy']
  /** The lists that cannot be expanded, and therefore allow nothing. */
  readonly failures: readonly { readonly direction: Direction; readonly reason: string }[]
}

/** Expands the lists of an existing endpoint. Only a restore or a merge can leave one that cannot be expanded. */
export function expansionOf(reader: ListReader, { policy, writtenPolicy }: Endpoint): Expansion {
  const lists: { [D in Direction]?: string[] } = {}
  const failures: Expansion['failures'][number][] = []
  for (const direction of directions) {
    const written = writtenPolicy?.[direction]
    try {
      if (written !== undefined) lists[direction] = expandList(reader, written, direction)
    } catch (error) {
      if (!(error instanceof EntryError)) throw error
      lists[direction] = []
      failures.push({ direction, reason: error.message })
    }
  }
  return { policy: writtenPolicy === undefined ? policy : { ...policy, ...lists }, failures }
}

/** Returns an endpoint with the current entries of its stored lists, or the same object if it has them. */
export function withCurrentLists(reader: ListReader, endpoint: Endpoint): Endpoint {
  const { policy } = expansionOf(reader, endpoint)
  const isCurrent = (direction: Direction) =>
    policy?.[direction]?.join() === endpoint.policy?.[direction]?.join()
  return directions.every(isCurrent) ? endpoint : { ...endpoint, policy }
}

/** Returns an endpoint with the strictest policy that changes to its stored lists can give it. */
export function atStrictest(endpoint: Endpoint): Endpoint {
  const egress = endpoint.writtenPolicy?.egress?.filter((word) => !isReference(word))
  return egress === undefined ? endpoint : { ...endpoint, policy: { ...endpoint.policy, egress } }
}

/** Returns the written lists of a container if one refers to a stored list. They determine `storedListOf`. */
export function writtenListsOf(
  reader: Reader,
  endpoint: Endpoint,
  direction: Direction,
): readonly Policy[Direction][] {
  const lists = [endpoint, ...otherEndpointsOf(reader, endpoint)].map(
    ({ policy, writtenPolicy }) => (writtenPolicy ?? policy)?.[direction],
  )
  return lists.some((list) => list?.some(isReference)) ? lists : []
}

/** Returns a function that gives the name of the stored list from which an entry in force comes, if any. */
export function storedListOf(
  reader: Reader,
  endpoint: Endpoint,
  direction: Direction,
): (entry: string) => string | undefined {
  const lists = writtenListsOf(reader, endpoint, direction)
  return (entry) => {
    for (const list of lists) {
      if (list?.includes(entry)) return undefined
      const has = (name: string) => reader.get('policyList', name)?.entries.includes(entry)
      const name = referencesIn(list).find(has)
      // To its user, the stored list of a job has the job's own entries.
      if (name !== undefined) return jobOfNetwork(name) === undefined ? name : undefined
    }
    return undefined
  }
}
