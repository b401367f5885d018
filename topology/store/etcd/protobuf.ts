/**
 * The Protocol Buffers schema of etcd's v3 API, reduced to the fields that the store uses.
 *
 * Field numbers come from etcd's rpc.proto and kv.proto. Keys and values are `bytes` there. They are declared
 * as `string` here, which has the same wire format, because the store writes only text.
 */

import protobuf from 'protobufjs'
import { StoreError } from '../../error.ts'

const schema = `
  syntax = "proto3";

  message ResponseHeader { uint64 cluster_id = 1; int64 revision = 3; }
  message KeyValue { string key = 1; int64 mod_revision = 3; string value = 5; }

  message RangeRequest { string key = 1; string range_end = 2; int64 limit = 3; int64 revision = 4; }
  message RangeResponse { ResponseHeader header = 1; repeated KeyValue kvs = 2; bool more = 3; }
  message PutRequest { string key = 1; string value = 2; int64 lease = 3; }
  message DeleteRangeRequest { string key = 1; }
  message CompactionRequest { int64 revision = 1; bool physical = 2; }

  message Compare {
    int32 result = 1;
    int32 target = 2;
    string key = 3;
    oneof target_union { int64 create_revision = 5; int64 mod_revision = 6; string value = 7; }
  }
  message RequestOp {
    RangeRequest request_range = 1;
    PutRequest request_put = 2;
    DeleteRangeRequest request_delete_range = 3;
    TxnRequest request_txn = 4;
  }
  message ResponseOp { RangeResponse response_range = 1; }
  message TxnRequest { repeated Compare compare = 1; repeated RequestOp success = 2; repeated RequestOp failure = 3; }
  message TxnResponse { ResponseHeader header = 1; bool succeeded = 2; repeated ResponseOp responses = 3; }

  message WatchCreateRequest { string key = 1; string range_end = 2; int64 start_revision = 3; }
  message WatchProgressRequest {}
  message WatchRequest { WatchCreateRequest create_request = 1; WatchProgressRequest progress_request = 3; }
  message Event { int32 type = 1; KeyValue kv = 2; }
  message WatchResponse {
    ResponseHeader header = 1;
    bool created = 3;
    bool canceled = 4;
    int64 compact_revision = 5;
    string cancel_reason = 6;
    repeated Event events = 11;
  }

  message LeaseGrantRequest { int64 ttl = 1; int64 id = 2; }
  message LeaseKeepAliveRequest { int64 id = 1; }
  message LeaseKeepAliveResponse { int64 ttl = 3; }

  message AuthenticateRequest { string name = 1; string password = 2; }
  message AuthenticateResponse { string token = 2; }
`

/** A decoded 64-bit integer, as two 32-bit halves. */
export type Int64 = protobuf.Long

/** A decoded KeyValue message. */
export interface WireKeyValue {
  readonly key: string
  readonly modRevision: Int64
  readonly value: string
}

type Header = { readonly clusterId: Int64; readonly revision: Int64 } | null

/** The decoded responses. An absent message is null, and an absent scalar has its default value. */
interface Responses {
  RangeResponse: { header: Header; kvs: WireKeyValue[]; more: boolean }
  TxnResponse: {
    header: Header
    succeeded: boolean
    responses: { responseRange: Responses['RangeResponse'] | null }[]
  }
  WatchResponse: {
    created: boolean
    canceled: boolean
    compactRevision: Int64
    cancelReason: string
    events: { type: number; kv: WireKeyValue }[]
  }
  LeaseKeepAliveResponse: { ttl: Int64 }
  AuthenticateResponse: { token: string }
}

const { root } = protobuf.parse(schema)

const types = new Map(root.nestedArray.map(({ name }) => [name, root.lookupType(name)]))
const typeOf = (name: string) => types.get(name) ?? root.lookupType(name)

/** Encodes a message. Field names are in camel case, and an integer above 2^53 must be a decimal string. */
export function encode(name: string, fields: object): Buffer {
  const bytes = typeOf(name).encode(fields).finish()
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length)
}

/** Decodes a response. @throws StoreError code `PROTOCOL` if it is malformed */
export function decode<N extends keyof Responses>(name: N, bytes: Buffer): Responses[N] {
  try {
    const message: object = typeOf(name).decode(bytes)
    return message as Responses[N]
  } catch (cause) {
    const message = 'etcd sent an invalid response; check that the server is etcd 3.4 or later'
    throw new StoreError('PROTOCOL', message, { cause })
  }
}

/** Converts an int64 to a number. Revisions stay far below 2^53. */
export function toNumber(value: Int64 | undefined): number {
  return value === undefined ? 0 : value.high * 2 ** 32 + (value.low >>> 0)
}

/** Formats a uint64 in hexadecimal, without leading zeros. */
export function toHex(value: Int64 | undefined): string {
  const { high = 0, low = 0 } = value ?? {}
  return ((BigInt(high >>> 0) << 32n) | BigInt(low >>> 0)).toString(16)
}
