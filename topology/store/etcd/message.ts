/**
 * The messages of etcd's v3 API that the store uses, field numbers from the API's documentation:
 * KV (Range, Txn, Compact), Watch, Lease and Auth.
 */
import { lastField, MessageWriter, readFields, toNumber } from './protobuf.ts'

/** A key with its value and the revision of its last change. */
export interface KeyValue {
  readonly key: string
  readonly value: string
  readonly modRevision: number
}

/** A read of one key, or of the keys from `key` up to `end`. The default is the current revision. */
export interface RangeQuery {
  readonly key: string
  readonly end?: string | undefined
  readonly limit?: number
  readonly revision?: number
}

/** The result of a read. `more` is true if the limit truncated it. */
export interface RangeResponse {
  readonly cluster: string
  readonly revision: number
  readonly entries: readonly KeyValue[]
  readonly more: boolean
}

/** A precondition of a transaction: a key is unchanged since revision `modifiedBy`, or it exists. */
export type Comparison =
  | { readonly key: string; readonly modifiedBy: number }
  | { readonly key: string; readonly exists: true }

/** A write of a transaction. */
export type Operation =
  | { readonly put: string; readonly value: string; readonly lease?: bigint | undefined }
  | { readonly delete: string }

/** The result of a transaction. */
export interface TxnResponse {
  readonly revision: number
  readonly succeeded: boolean
  /** After a failed comparison, the latest revision of the compared keys. */
  readonly seen: number
}

/** A change of one key. */
export interface WatchEvent {
  readonly key: string
  /** Undefined when the key was deleted. */
  readonly value: string | undefined
  readonly revision: number
}

/** A message of a watch stream. `compacted` is nonzero if the start revision is no longer available. */
export interface WatchResponse {
  readonly created: boolean
  readonly canceled: boolean
  readonly compacted: number
  readonly reason: string
  readonly events: readonly WatchEvent[]
}

/** etcd's default limit on operations or comparisons (--max-txn-ops). Nested levels count against it. */
const serverMax = 128
/** The maximum number of operations on one level of a transaction. */
const levelMax = 60

/** The maximum number of objects that a transaction can write. */
export const operationsMax = levelMax * (levelMax - 1)
/** The maximum number of comparisons, which leaves room for a nested level of operations. */
export const comparisonsMax = serverMax - levelMax

/** Encodes a RangeRequest. */
export function encodeRange({ key, end, limit, revision }: RangeQuery): Buffer {
  return new MessageWriter()
    .bytes(1, key)
    .bytes(2, end)
    .number(3, limit)
    .number(4, revision)
    .finish()
}

/** Decodes a RangeResponse. */
export function decodeRange(message: Buffer): RangeResponse {
  const entries: KeyValue[] = []
  let more = false
  for (const { number, value, bytes } of readFields(message)) {
    if (number === 2) entries.push(decodeEntry(bytes))
    if (number === 3) more = value !== 0n
  }
  return { ...decodeHeader(message), entries, more }
}

/** Encodes a TxnRequest. Operations that do not fit on one level go into nested transactions. */
export function encodeTxn(
  compare: readonly Comparison[],
  operations: readonly Operation[],
): Buffer {
  return writeTxn(compare, operations).finish()
}

function writeTxn(compare: readonly Comparison[], operations: readonly Operation[]): MessageWriter {
  const writer = new MessageWriter()
  for (const one of compare) writer.message(1, encodeComparison(one))
  const [direct, nested] =
    operations.length <= levelMax ? [operations, []] : [operations.slice(0, 1), operations.slice(1)]
  for (const one of direct) writer.message(2, writeOperation(one))
  for (let at = 0; at < nested.length; at += levelMax) {
    const inner = writeTxn([], nested.slice(at, at + levelMax))
    writer.message(2, new MessageWriter().message(4, inner))
  }
  for (const { key } of compare)
    writer.message(3, new MessageWriter().message(1, encodeRange({ key })))
  return writer
}

/** Decodes a TxnResponse. */
export function decodeTxn(message: Buffer): TxnResponse {
  const succeeded = toNumber(lastField(message, 2)) !== 0
  let seen = 0
  if (!succeeded)
    for (const { number, bytes } of readFields(message)) {
      const range = number === 3 ? lastField(bytes, 1) : undefined
      for (const entry of range === undefined ? [] : decodeRange(range.bytes).entries)
        seen = Math.max(seen, entry.modRevision)
    }
  return { revision: decodeHeader(message).revision, succeeded, seen }
}

/** Encodes a CompactionRequest. */
export function encodeCompaction(revision: number): Buffer {
  return new MessageWriter().number(1, revision).number(2, true).finish()
}

/** Encodes the WatchRequest that creates a watch. */
export function encodeWatch(key: string, end: string, start: number): Buffer {
  const create = new MessageWriter().bytes(1, key).bytes(2, end).number(3, start)
  return new MessageWriter().message(1, create.finish()).finish()
}

/** Encodes the WatchRequest for a progress notification. */
export function encodeProgress(): Buffer {
  return new MessageWriter().message(3, '').finish()
}

/** Decodes a WatchResponse. */
export function decodeWatch(message: Buffer): WatchResponse {
  const response = { created: false, canceled: false, compacted: 0, reason: '' }
  const events: WatchEvent[] = []
  for (const field of readFields(message)) {
    if (field.number === 3) response.created = field.value !== 0n
    if (field.number === 4) response.canceled = field.value !== 0n
    if (field.number === 5) response.compacted = toNumber(field)
    if (field.number === 6) response.reason = field.bytes.toString()
    if (field.number === 11) events.push(decodeEvent(field.bytes))
  }
  return { ...response, events }
}

/** Encodes a LeaseGrantRequest. */
export function encodeGrant(seconds: number, id: bigint): Buffer {
  return new MessageWriter().number(1, seconds).number(2, id).finish()
}

/** Encodes a LeaseKeepAliveRequest. */
export function encodeKeepAlive(id: bigint): Buffer {
  return new MessageWriter().number(1, id).finish()
}

/** Returns the lease's remaining seconds from a LeaseKeepAliveResponse, or 0 if it has expired. */
export function decodeKeepAlive(message: Buffer): number {
  return toNumber(lastField(message, 3))
}

/** Encodes an AuthenticateRequest. */
export function encodeAuthenticate(name: string, password: string): Buffer {
  return new MessageWriter().bytes(1, name).bytes(2, password).finish()
}

/** Returns the token from an AuthenticateResponse. */
export function decodeAuthenticate(message: Buffer): string {
  return lastField(message, 2)?.bytes.toString() ?? ''
}

function decodeHeader(message: Buffer): { readonly cluster: string; readonly revision: number } {
  const header = lastField(message, 1)?.bytes ?? Buffer.alloc(0)
  const cluster = (lastField(header, 1)?.value ?? 0n).toString(16)
  return { cluster, revision: toNumber(lastField(header, 3)) }
}

function decodeEntry(message: Buffer): KeyValue {
  let [key, value, modRevision] = ['', '', 0]
  for (const field of readFields(message)) {
    if (field.number === 1) key = field.bytes.toString()
    if (field.number === 3) modRevision = toNumber(field)
    if (field.number === 5) value = field.bytes.toString()
  }
  return { key, value, modRevision }
}

function decodeEvent(message: Buffer): WatchEvent {
  let isDelete = false
  let entry: KeyValue = { key: '', value: '', modRevision: 0 }
  for (const field of readFields(message)) {
    if (field.number === 1) isDelete = field.value === 1n
    if (field.number === 2) entry = decodeEntry(field.bytes)
  }
  const { key, value, modRevision } = entry
  return { key, value: isDelete ? undefined : value, revision: modRevision }
}

function encodeComparison(comparison: Comparison): Buffer {
  const [greater, less, create, mod] = [1, 2, 1, 2]
  const writer = new MessageWriter()
  if ('exists' in comparison)
    return writer.number(1, greater).number(2, create).bytes(3, comparison.key).finish()
  return writer
    .number(1, less)
    .number(2, mod)
    .bytes(3, comparison.key)
    .number(6, comparison.modifiedBy + 1)
    .finish()
}

function writeOperation(operation: Operation): MessageWriter {
  if ('delete' in operation)
    return new MessageWriter().message(3, new MessageWriter().bytes(1, operation.delete))
  const put = new MessageWriter().bytes(1, operation.put).bytes(2, operation.value)
  return new MessageWriter().message(2, put.number(3, operation.lease))
}
