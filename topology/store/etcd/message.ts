/** The requests and responses of etcd's v3 API that the store uses: KV, Watch, Lease and Auth. */
import { decode, encode, toHex, toNumber, type WireKeyValue } from './protobuf.ts'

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

/** A precondition of a transaction: a key is unchanged since `modifiedBy`, exists, or has a value beyond a bound. */
export type Comparison =
  | { readonly key: string; readonly modifiedBy: number }
  | { readonly key: string; readonly exists: true }
  | { readonly key: string; readonly above: string }
  | { readonly key: string; readonly below: string }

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

/** Values of the enums Compare.CompareResult, Compare.CompareTarget and Event.EventType. */
const results = { greater: 1, less: 2 } as const
const targets = { create: 1, mod: 2, value: 3 } as const
const deleteEvent = 1

/** Encodes a RangeRequest. */
export function encodeRange({ key, end, limit, revision }: RangeQuery): Buffer {
  return encode('RangeRequest', { key, rangeEnd: end, limit, revision })
}

/** Decodes a RangeResponse. */
export function decodeRange(message: Buffer): RangeResponse {
  const { header, kvs, more } = decode('RangeResponse', message)
  const cluster = toHex(header?.clusterId)
  const revision = toNumber(header?.revision)
  return { cluster, revision, entries: kvs.map(toKeyValue), more }
}

/** Encodes a TxnRequest. If a comparison fails, the transaction reads the compared keys instead. */
export function encodeTxn(
  compare: readonly Comparison[],
  operations: readonly Operation[],
): Buffer {
  return encode('TxnRequest', {
    compare: compare.map(toCompare),
    success: toRequestOps(operations),
    failure: compare.map(({ key }) => ({ requestRange: { key } })),
  })
}

/** Decodes a TxnResponse. */
export function decodeTxn(message: Buffer): TxnResponse {
  const { header, succeeded, responses } = decode('TxnResponse', message)
  const compared = succeeded
    ? []
    : responses.flatMap(({ responseRange }) => responseRange?.kvs ?? [])
  const seen = Math.max(0, ...compared.map(({ modRevision }) => toNumber(modRevision)))
  return { revision: toNumber(header?.revision), succeeded, seen }
}

/** Encodes a CompactionRequest. */
export function encodeCompaction(revision: number): Buffer {
  return encode('CompactionRequest', { revision, physical: true })
}

/** Encodes the WatchRequest that creates a watch. */
export function encodeWatch(key: string, end: string, start: number): Buffer {
  return encode('WatchRequest', { createRequest: { key, rangeEnd: end, startRevision: start } })
}

/** Encodes the WatchRequest for a progress notification. */
export function encodeProgress(): Buffer {
  return encode('WatchRequest', { progressRequest: {} })
}

/** Decodes a WatchResponse. */
export function decodeWatch(message: Buffer): WatchResponse {
  const response = decode('WatchResponse', message)
  return {
    created: response.created,
    canceled: response.canceled,
    compacted: toNumber(response.compactRevision),
    reason: response.cancelReason,
    events: response.events.map(({ type, kv }) => ({
      key: kv.key,
      value: type === deleteEvent ? undefined : kv.value,
      revision: toNumber(kv.modRevision),
    })),
  }
}

/** Encodes a LeaseGrantRequest. */
export function encodeGrant(seconds: number, id: bigint): Buffer {
  return encode('LeaseGrantRequest', { ttl: seconds, id: id.toString() })
}

/** Encodes a LeaseKeepAliveRequest. */
export function encodeKeepAlive(id: bigint): Buffer {
  return encode('LeaseKeepAliveRequest', { id: id.toString() })
}

/** Returns the lease's remaining seconds from a LeaseKeepAliveResponse, or 0 if it has expired. */
export function decodeKeepAlive(message: Buffer): number {
  return toNumber(decode('LeaseKeepAliveResponse', message).ttl)
}

/** Encodes an AuthenticateRequest. */
export function encodeAuthenticate(name: string, password: string): Buffer {
  return encode('AuthenticateRequest', { name, password })
}

/** Returns the token from an AuthenticateResponse. */
export function decodeAuthenticate(message: Buffer): string {
  return decode('AuthenticateResponse', message).token
}

function toKeyValue({ key, value, modRevision }: WireKeyValue): KeyValue {
  return { key, value, modRevision: toNumber(modRevision) }
}

function toCompare(comparison: Comparison): object {
  const { key } = comparison
  if ('exists' in comparison)
    return { key, target: targets.create, result: results.greater, createRevision: 0 }
  if ('above' in comparison)
    return { key, target: targets.value, result: results.greater, value: comparison.above }
  if ('below' in comparison)
    return { key, target: targets.value, result: results.less, value: comparison.below }
  return { key, target: targets.mod, result: results.less, modRevision: comparison.modifiedBy + 1 }
}

/** If the operations do not fit on one level, all but the first two go into nested transactions. */
function toRequestOps(operations: readonly Operation[]): object[] {
  if (operations.length <= levelMax) return operations.map(toRequestOp)
  const requests = operations.slice(0, 2).map(toRequestOp)
  for (let at = 2; at < operations.length; at += levelMax)
    requests.push({ requestTxn: { success: operations.slice(at, at + levelMax).map(toRequestOp) } })
  return requests
}

function toRequestOp(operation: Operation): object {
  if ('delete' in operation) return { requestDeleteRange: { key: operation.delete } }
  const { put: key, value, lease } = operation
  return { requestPut: { key, value, lease: lease?.toString() } }
}
