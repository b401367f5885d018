/**
 * The etcd transaction for a commit: the keys to compare and the keys to write.
 *
 * A commit with durable objects compares and writes the head key. A commit with only ephemeral objects
 * compares their keys, the keys that they reference, and a per-host key. The per-host key makes a delayed
 * request fail if it has been retried in the meantime.
 */
import { StoreError } from '../../error.ts'
import type { Kind } from '../../model.ts'
import { referencesOf } from '../../references.ts'
import { isEphemeral } from '../../schema/host.ts'
import { objectKey, type Written } from '../leveldb.ts'
import type { Change, Draft, Entry } from '../store.ts'
import { headKey } from './history.ts'
import { type Comparison, comparisonsMax, type Operation, operationsMax } from './message.ts'

/**
 * Holds of no key: what is written under it never is, while etcd refuses it as it would the rest. So
 * etcd itself says whether it has room, and takes that much at once.
 */
export const never: Comparison = { key: headKey, modifiedBy: -1 }

export interface CommitPlan {
  readonly compare: readonly Comparison[]
  readonly operations: readonly Operation[]
  readonly needsLease: boolean
  /** The changes as they are sent, which is how the replica keeps them. */
  readonly written: readonly Written[]
}

interface Place {
  /** The host's own key. */
  readonly writer: string
  /** The revision that the changes were made on. */
  readonly modifiedBy: number
  readonly lease: bigint
}

/** Builds a commit. `id` identifies it in the watch. @throws StoreError code `TOO_LARGE` */
export function planCommit(id: string, changes: readonly Change[], place: Place): CommitPlan {
  if (changes.length > operationsMax) {
    const message = `a transaction may change at most ${operationsMax} objects`
    throw new StoreError('TOO_LARGE', message)
  }
  const { writer, modifiedBy, lease } = place
  const facts = changes.every(({ kind }) => isEphemeral(kind)) ? factKeys(changes, place) : []
  const isFacts = facts.length > 0 && facts.length <= comparisonsMax
  const guard: Operation = isFacts ? { put: writer, value: id, lease } : { put: headKey, value: id }
  const written = changes.map(withText)
  return {
    compare: isFacts ? facts : [{ key: headKey, modifiedBy }],
    operations: [guard, ...written.map((change) => operationOf(change, lease))],
    needsLease: changes.some(({ kind }) => isEphemeral(kind)),
    written,
  }
}

function factKeys(changes: readonly Change[], place: Place): readonly Comparison[] {
  const { writer, modifiedBy } = place
  const compare = new Map<string, Comparison>([[writer, { key: writer, modifiedBy }]])
  for (const { kind, id, value } of changes) {
    const own = objectKey(kind, id)
    compare.set(own, { key: own, modifiedBy })
    if (value === undefined) continue
    for (const reference of referencesOf(entryOf(kind, id, value))) {
      const key = objectKey(reference.kind, reference.id)
      if (!compare.has(key)) compare.set(key, { key, exists: true })
    }
  }
  return [...compare.values()]
}

function withText({ kind, id, value, before }: Change): Written {
  // Kind and values belong together; the type system cannot see it.
  return { kind, id, value, before, text: value && JSON.stringify(value) } as Written
}

function operationOf({ kind, id, text }: Written, lease: bigint): Operation {
  const key = objectKey(kind, id)
  if (text === undefined) return { delete: key }
  return isEphemeral(kind) ? { put: key, value: text, lease } : { put: key, value: text }
}

/** Kind and value belong together; the type system cannot see it. */
function entryOf(kind: Kind, id: string, value: unknown): Entry {
  return { kind, id, value } as Entry
}

/** What of a transaction that etcd does not take is the most of it. */
export function describeLargest(changes: readonly Change[]): string {
  const sizes = changes.map(({ value }) => Buffer.byteLength(JSON.stringify(value) ?? ''))
  const sum = sizes.reduce((all, size) => all + size, 0)
  const at = sizes.indexOf(Math.max(...sizes))
  const { kind, id } = changes[at] ?? { kind: 'object', id: '' }
  const inMegabytes = (bytes: number) => `${(bytes / 1e6).toFixed(1)} MB`
  const whole = `the transaction has ${changes.length} objects of ${inMegabytes(sum)}`
  return `${whole}, of which ${kind} ${id} has ${inMegabytes(sizes[at] ?? 0)}: more than etcd accepts in one request`
}

/** Whether a change took one of the host's facts from it. */
export function isLostFact({ kind, value, before }: Change, host: string): boolean {
  if (!isEphemeral(kind) || value !== undefined || before === undefined) return false
  const isAgent = kind === 'hostAlive' || kind === 'hostFormat'
  return isAgent ? before.id === host : 'host' in before && before.host === host
}

/** Writes it again, but not when it is there already, or what it names is gone. */
export function restore<K extends Kind>(draft: Draft, { kind, id, before }: Change<K>): void {
  if (before === undefined || draft.get(kind, id) !== undefined) return
  const stands = referencesOf(entryOf(kind, id, before)).every(
    (one) => draft.get(one.kind, one.id) !== undefined,
  )
  if (stands) draft.put(kind, before)
}
