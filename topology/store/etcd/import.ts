/**
 * Import of a topology of any size into an empty etcd, in bounded transactions that agents see only when all
 * are complete:
 *
 *   validate in memory ─▶ set the import marker ─▶ write objects in batches ─▶ remove the marker
 *
 * Agents do not read the store while the marker exists (follow.ts), and then read a snapshot. An interrupted
 * import leaves its marker, and the next import first removes the leftovers. Each batch is conditional on
 * this import's marker. Predictable rejections are detected before the marker is set, and other failures are
 * rolled back.
 */
import { randomUUID } from 'node:crypto'
import { StoreError } from '../../error.ts'
import { type Kind, kinds } from '../../model.ts'
import { isEphemeral } from '../../schema/host.ts'
import { objectKey, objectPrefix } from '../leveldb.ts'
import { openMemoryStore } from '../memory.ts'
import { importText } from '../transfer.ts'
import type { EtcdCalls } from './client.ts'
import { never } from './commit.ts'
import { importKey, importMark } from './follow.ts'
import { headKey } from './history.ts'
import type { Comparison, Operation } from './message.ts'

const limits = {
  /** Operations and bytes per transaction. etcd accepts 1.5 MiB by default. */
  batch: 1_000,
  batchBytes: 1_000_000,
  /** The number of keys per range request. */
  page: 1_000,
  /** The number of attempts per transaction. */
  tries: 5,
} as const

type Put = Extract<Operation, { readonly put: string }>

/**
 * Imports an exported topology, and returns the number of objects.
 * @throws StoreError NOT_EMPTY, FORMAT, NO_SPACE, UNREACHABLE, TOO_LARGE for an oversized object, or CONFLICT
 * if another import or an agent has written in the meantime; TopologyError, before anything is written, if
 * the topology is invalid
 */
export async function importToEtcd(client: EtcdCalls, text: string): Promise<number> {
  const puts = await operationsOf(text)
  const batches = batchesOf(puts)
  await checkLargest(client, batches)
  const guard = await begin(client)
  try {
    for (const batch of batches) await commit(client, guard, batch)
  } catch (error) {
    if (!(error instanceof StoreError) || error.code !== 'UNREACHABLE')
      await rollBack(client, guard, puts).catch(() => {})
    throw error
  }
  await commit(client, guard, finalOperations())
  return puts.length
}

/** Returns the operations that end an import: they remove the marker and notify agents through the head key. */
function finalOperations(): readonly Operation[] {
  return [{ delete: importKey }, { put: headKey, value: randomUUID() }]
}

/** Splits the writes into batches that etcd accepts. An oversized object gets a separate batch. */
function batchesOf(puts: readonly Put[]): readonly (readonly Put[])[] {
  const batches: Put[][] = []
  let bytes = 0
  for (const put of puts) {
    const last = batches.at(-1)
    bytes += sizeOf(put)
    if (last !== undefined && last.length < limits.batch && bytes <= limits.batchBytes) {
      last.push(put)
      continue
    }
    batches.push([put])
    bytes = sizeOf(put)
  }
  return batches
}

function sizeOf({ put, value }: Put): number {
  return put.length + Buffer.byteLength(value)
}

/** Checks with a dry run that etcd accepts the largest batch. */
async function checkLargest(client: EtcdCalls, batches: readonly (readonly Put[])[]) {
  const sizes = batches.map((batch) => batch.reduce((sum, put) => sum + sizeOf(put), 0))
  const largest = batches[sizes.indexOf(Math.max(...sizes))] ?? []
  try {
    await client.txn([never], largest)
  } catch (error) {
    if (!(error instanceof StoreError) || error.code !== 'TOO_LARGE') throw error
    const [name] = largest.toSorted((a, b) => sizeOf(b) - sizeOf(a))
    const message =
      `${name?.put.slice(objectPrefix.length)} is more than etcd accepts in one request; split it up, or ` +
      'raise --max-request-bytes'
    throw new StoreError('TOO_LARGE', `${message} (${error.message})`, { cause: error })
  }
}

/** Rolls back a failed import, so that agents do not wait for it. */
async function rollBack(client: EtcdCalls, guard: readonly Comparison[], puts: readonly Put[]) {
  for (let at = 0; at < puts.length; at += limits.batch) {
    const batch = puts.slice(at, at + limits.batch)
    await commit(
      client,
      guard,
      batch.map(({ put }) => ({ delete: put })),
    )
  }
  await commit(client, guard, finalOperations())
}

/** Validates an export in memory, and returns the writes for its objects. */
async function operationsOf(text: string): Promise<readonly Put[]> {
  const store = await openMemoryStore()
  try {
    await importText(store, text)
    return kinds.flatMap((kind) =>
      store
        .list(kind)
        .map((value) => ({ put: objectKey(kind, value.id), value: JSON.stringify(value) })),
    )
  } finally {
    await store.close()
  }
}

/** Sets the marker and removes leftovers of an earlier import. Returns the comparisons that guard each batch. */
async function begin(client: EtcdCalls): Promise<readonly Comparison[]> {
  const [head] = (await client.range({ key: headKey })).entries
  const [marker] = (await client.range({ key: importKey })).entries
  const existing = await durableKeys(client)
  if (marker === undefined && existing.length > 0)
    throw new StoreError(
      'NOT_EMPTY',
      `the target already has objects (${existing[0]}); import into an empty store`,
    )
  const { succeeded, revision } = await client.txn(
    [
      { key: headKey, modifiedBy: head?.modRevision ?? 0 },
      { key: importKey, modifiedBy: marker?.modRevision ?? 0 },
    ],
    // Writing the head key makes agents' pending transactions fail.
    [importMark(), { put: headKey, value: randomUUID() }],
  )
  if (!succeeded) throw takenOver()
  const guard: readonly Comparison[] = [
    { key: importKey, modifiedBy: revision },
    { key: importKey, exists: true },
  ]
  for (let at = 0; at < existing.length; at += limits.batch)
    await commit(
      client,
      guard,
      existing.slice(at, at + limits.batch).map((key) => ({ delete: key })),
    )
  return guard
}

/** Commits a batch. Batches are idempotent, so a request with an unknown outcome is sent again. */
async function commit(
  client: EtcdCalls,
  guard: readonly Comparison[],
  operations: readonly Operation[],
): Promise<void> {
  const isLast = operations.some(
    (operation) => 'delete' in operation && operation.delete === importKey,
  )
  for (let tries = 1; ; tries++) {
    try {
      if ((await client.txn(guard, operations)).succeeded) return
      const { entries } = await client.range({ key: importKey })
      // If the last batch is retried, a missing marker means that the earlier attempt succeeded.
      if (isLast && tries > 1 && entries.length === 0) return
      throw takenOver()
    } catch (error) {
      const isLost = error instanceof StoreError && error.code === 'UNREACHABLE'
      if (!isLost || tries === limits.tries) throw error
    }
  }
}

/** Returns the keys of all durable objects. */
async function durableKeys(client: EtcdCalls): Promise<readonly string[]> {
  const found: string[] = []
  const end = `${objectPrefix.slice(0, -1)}0`
  for (let key: string = objectPrefix; ; ) {
    const { entries, more } = await client.range({ key, end, limit: limits.page })
    found.push(...entries.map((entry) => entry.key).filter(isDurable))
    const last = entries.at(-1)
    if (!more || last === undefined) return found
    key = `${last.key}\0`
  }
}

function isDurable(key: string): boolean {
  const name = key.slice(objectPrefix.length).split('/')[0]
  const kind: Kind | undefined = kinds.find((kind) => kind === name)
  return kind !== undefined && !isEphemeral(kind)
}

function takenOver(): StoreError {
  const message = 'another import or an agent has changed the store; check the store and try again'
  return new StoreError('CONFLICT', message)
}
