/**
 * The etcd transaction for a commit: the keys to compare and the keys to write.
 *
 * Serialized commits have the effect of running one at a time (conflict.ts). An independent
 * commit has only changes that no validation depends on. It compares their keys, the keys that they reference,
 * and a per-host key. The per-host key makes a delayed request fail if it has been retried in the meantime.
 */
import { randomUUID } from 'node:crypto'
import { isDeepStrictEqual } from 'node:util'
import { StoreError } from '../../error.ts'
import type { Kind } from '../../model.ts'
import { referencesOf } from '../../references.ts'
import { isEphemeral } from '../../schema/host.ts'
import { objectKey, type Written } from '../leveldb.ts'
import type { Change, Draft, Entry, Reader } from '../store.ts'
import { type Basis, orderingOf } from './conflict.ts'
import { headKey } from './history.ts'
import { type Comparison, comparisonsMax, type Operation, operationsMax } from './message.ts'

/**
 * A comparison that always fails. A transaction with it writes nothing, but etcd still applies its quota and
 * request size limit, so it serves as a dry run.
 */
export const never: Comparison = { key: headKey, modifiedBy: -1 }

/** The comparisons and operations of a commit. */
export interface CommitPlan {
  /** The value that identifies the commit in the watch. */
  readonly id: string
  /** Whether any other serialized commit makes this one fail. */
  readonly comparesHead: boolean
  readonly compare: readonly Comparison[]
  readonly operations: readonly Operation[]
  readonly needsLease: boolean
  /** The changes with their serialized values, which the replica reuses. */
  readonly written: readonly Written[]
}

interface CommitContext extends Basis {
  /** The per-host guard key. */
  readonly writer: string
  readonly lease: bigint
  /** The objects before the changes. */
  readonly reader: Reader
  /** Whether the commit must be serialized, whatever its changes are. */
  readonly isSerialized: boolean
}

/**
 * Returns whether a change needs no serialized commit. Ephemeral objects and names never prevent another
 * change, and an endpoint's sandbox matters only on its own host.
 */
export function isIndependent(change: Change): boolean {
  if (isEphemeral(change.kind) || change.kind === 'dockerName') return true
  if (change.kind !== 'endpoint' || change.before === undefined || change.value === undefined)
    return false
  return isDeepStrictEqual({ ...change.before, sandbox: '' }, { ...change.value, sandbox: '' })
}

/** Builds a commit. @throws StoreError code `TOO_LARGE` */
export function planCommit(changes: readonly Change[], context: CommitContext): CommitPlan {
  if (changes.length > operationsMax) {
    const message = `a transaction may change at most ${operationsMax} objects`
    throw new StoreError('TOO_LARGE', message)
  }
  const { writer, lease } = context
  const written = changes.map(withText)
  const writes = written.map((change) => operationOf(change, lease))
  const own = context.isSerialized ? undefined : independentComparisons(changes, context)
  if (own !== undefined) {
    const id = randomUUID()
    const operations = [{ put: writer, value: id, lease }, ...writes]
    return { id, compare: own, operations, needsLease: true, comparesHead: false, written }
  }
  const rewritten = rewrittenEndpoints(changes, context)
  const ordering = orderingOf(changes, context, comparisonsMax - rewritten.length)
  const id = `${ordering.mark}${randomUUID()}`
  return {
    id,
    compare: [...ordering.compare, ...rewritten].slice(0, comparisonsMax),
    operations: [{ put: headKey, value: id }, ...ordering.operations, ...writes],
    needsLease: changes.some(({ kind }) => isEphemeral(kind)),
    comparesHead: ordering.comparesHead,
    written,
  }
}

/** Rewritten endpoints are compared too, because the commit that records a sandbox is not serialized. */
function rewrittenEndpoints(
  changes: readonly Change[],
  { modifiedBy }: CommitContext,
): readonly Comparison[] {
  return changes
    .filter(({ kind, value, before }) => kind === 'endpoint' && value && before)
    .map(({ kind, id }) => ({ key: objectKey(kind, id), modifiedBy }))
}

/** Returns undefined if etcd does not accept as many comparisons as the changes need. */
function independentComparisons(
  changes: readonly Change[],
  { writer, modifiedBy, reader }: CommitContext,
): readonly Comparison[] | undefined {
  const unchanged = [writer, ...changes.map(({ kind, id }) => objectKey(kind, id))]
  const existing = new Set(changes.flatMap((change) => requiredKeys(change, reader)))
  if (unchanged.length + existing.size > comparisonsMax) return undefined
  return [
    ...unchanged.map((key) => ({ key, modifiedBy })),
    ...[...existing].map((key) => ({ key, exists: true }) as const),
  ]
}

/** Returns the keys that must still exist. A deleted key counts as unmodified, so it needs its own comparison. */
function requiredKeys({ kind, id, value }: Change, reader: Reader): readonly string[] {
  if (value === undefined) return []
  const owners =
    kind === 'endpoint' || kind === 'dockerName' ? (['endpoint', 'network'] as const) : []
  const required = isEphemeral(kind)
    ? referencesOf(entryOf(kind, id, value))
    : owners.map((owner) => ({ kind: owner, id }))
  // An object that the same commit creates is not in etcd yet.
  return required.flatMap((reference) =>
    reader.get(reference.kind, reference.id) ? objectKey(reference.kind, reference.id) : [],
  )
}

function withText({ kind, id, value, before }: Change): Written {
  // TypeScript cannot relate the values' type to the kind.
  return { kind, id, value, before, text: value && JSON.stringify(value) } as Written
}

function operationOf({ kind, id, text }: Written, lease: bigint): Operation {
  const key = objectKey(kind, id)
  if (text === undefined) return { delete: key }
  return isEphemeral(kind) ? { put: key, value: text, lease } : { put: key, value: text }
}

/** TypeScript cannot relate the value's type to the kind. */
function entryOf(kind: Kind, id: string, value: unknown): Entry {
  return { kind, id, value } as Entry
}

/** Describes the size of an oversized transaction and its largest object. */
export function describeLargest(changes: readonly Change[]): string {
  const sizes = changes.map(({ value }) => Buffer.byteLength(JSON.stringify(value) ?? ''))
  const sum = sizes.reduce((all, size) => all + size, 0)
  const at = sizes.indexOf(Math.max(...sizes))
  const { kind, id } = changes[at] ?? { kind: 'object', id: '' }
  const inMegabytes = (bytes: number) => `${(bytes / 1e6).toFixed(1)} MB`
  const summary = `the transaction has ${changes.length} objects of ${inMegabytes(sum)}`
  return `${summary}, of which ${kind} ${id} has ${inMegabytes(sizes[at] ?? 0)}: more than etcd accepts in one request`
}

/** Returns whether a change deletes an ephemeral object of `host`. */
export function isLostEphemeral({ kind, value, before }: Change, host: string): boolean {
  if (!isEphemeral(kind) || value !== undefined || before === undefined) return false
  const isAgent = kind === 'hostAlive' || kind === 'hostFormat'
  return isAgent ? before.id === host : 'host' in before && before.host === host
}

/** Restores a deleted object, unless it exists again or references an object that no longer exists. */
export function restore<K extends Kind>(draft: Draft, { kind, id, before }: Change<K>): void {
  if (before === undefined || draft.get(kind, id) !== undefined) return
  const isValid = referencesOf(entryOf(kind, id, before)).every(
    (reference) => draft.get(reference.kind, reference.id) !== undefined,
  )
  if (isValid) draft.put(kind, before)
}
