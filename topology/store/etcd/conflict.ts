/**
 * The detection of conflicts between serialized commits. A commit is valid if nothing that it has read has changed.
 *
 * Every serialized commit writes the head, and comparing the head is always correct. It would make all hosts wait for
 * each other, so a commit that has read little compares a key for each thing that it has read instead:
 *
 *   a commit that reads                     compares           a commit that writes            also writes
 *   an object of a container kind           its conflict key   that object                     its conflict key
 *   the holders of a mark                   its conflict key   such an object with that mark   its conflict key
 *   any other object or list                `wideKey`          any other object, or many       `wideKey`
 *   a list of a container kind, or much     the head
 *
 * An import writes only the head, with a value that starts with a hexadecimal digit. A commit that does not compare
 * the head's revision requires another value there, and the commit that replaces such a value writes `wideKey`.
 */
import type { Kind } from '../../model.ts'
import { marksOf } from '../../references.ts'
import type { ReadLog } from '../objects.ts'
import type { Change, Entry } from '../store.ts'
import { headKey } from './history.ts'
import { type Comparison, comparisonsMax, type Operation } from './message.ts'

const limits = {
  /** The number of conflict keys. Things that share a key conflict, which only costs a retry. */
  keys: 1 << 14,
  written: 48,
} as const

/** These keys sort before the head, where the watched range starts. */
const conflictPrefix = '/midonet/conflict/'
/** The key that all commits compare which do not compare the head's revision. */
export const wideKey = `${conflictPrefix}all`

/** The first characters of the head's value. `turn` is explained in turn.ts. */
export const headMarks = { narrow: 'n', wide: 'w', turn: 'x' } as const
/** Sorts after the values that imports write, and before `headMarks`. */
const importedEnd = 'g'

/** The kinds that starting and stopping containers writes. The choice affects only the speed. */
const containerKinds: ReadonlySet<Kind> = new Set([
  'pool',
  'poolClaim',
  'address',
  'port',
  'binding',
  'endpoint',
  'dockerName',
  'dhcpHost',
  'portActive',
  'learnedMac',
  'learnedNeighbor',
  'chain',
  'rule',
  'addressGroup',
  'groupedAddress',
])

/** What a group of transactions has read. */
export class Reads implements ReadLog {
  /** Undefined if only the head covers the reads. */
  #keys: Set<string> | undefined = new Set()

  object(kind: Kind, id: string): void {
    if (containerKinds.has(kind)) this.#add(id)
  }

  mark(mark: string): void {
    this.#add(mark)
  }

  list(kind: Kind): void {
    if (containerKinds.has(kind)) this.#keys = undefined
  }

  get keys(): ReadonlySet<string> | undefined {
    return this.#keys
  }

  #add(name: string): void {
    if (this.#keys !== undefined && this.#keys.add(keyOf(name)).size > comparisonsMax)
      this.#keys = undefined
  }
}

/** The part of a serialized commit that orders it among the others. */
export interface Ordering {
  readonly compare: readonly Comparison[]
  readonly operations: readonly Operation[]
  readonly mark: string
  /** Whether any other serialized commit makes this one fail. */
  readonly comparesHead: boolean
}

/** The state on which a commit is based. */
export interface Basis {
  readonly modifiedBy: number
  /** The value of the head at that revision, or undefined if it is unknown. */
  readonly head: string | undefined
  readonly reads: Reads
}

/** Returns the ordering of changes. `room` is the number of comparisons that it may use. */
export function orderingOf(
  changes: readonly Change[],
  { modifiedBy, head = '', reads }: Basis,
  room: number,
): Ordering {
  const followsImport = head < importedEnd
  const read = followsImport ? undefined : reads.keys
  const comparesHead = read === undefined || read.size + 2 > room
  const written = followsImport ? undefined : writtenKeys(changes)
  return {
    compare: comparesHead
      ? [{ key: headKey, modifiedBy }]
      : [
          { key: headKey, above: importedEnd },
          ...[wideKey, ...read].map((key) => ({ key, modifiedBy })),
        ],
    operations: [...(written ?? [wideKey])].map((put) => ({ put, value: '' })),
    mark: written === undefined ? headMarks.wide : headMarks.narrow,
    comparesHead,
  }
}

/** Returns undefined if the changes need `wideKey`. */
function writtenKeys(changes: readonly Change[]): ReadonlySet<string> | undefined {
  const keys = new Set<string>()
  for (const { kind, id, value, before } of changes) {
    if (!containerKinds.has(kind)) return undefined
    keys.add(keyOf(id))
    // The holders of a mark are read with their values, so a mark that stays counts too.
    for (const version of [before, value])
      if (version !== undefined)
        // TypeScript cannot relate the value's type to the kind.
        for (const mark of marksOf({ kind, id, value: version } as Entry)) keys.add(keyOf(mark))
    if (keys.size > limits.written) return undefined
  }
  return keys
}

/**
 * Returns the conflict key of an id or a mark. All hosts must agree on it, so a change of this function, of
 * `containerKinds` or of the marks needs new `headMarks` above a new `importedEnd`.
 */
function keyOf(name: string): string {
  let hash = 0x811c_9dc5
  for (let at = 0; at < name.length; at++) hash = Math.imul(hash ^ name.charCodeAt(at), 0x0100_0193)
  return `${conflictPrefix}${((hash ^ (hash >>> 16)) & (limits.keys - 1)).toString(16)}`
}
