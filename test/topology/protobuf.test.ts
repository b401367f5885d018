/** The conversion of 64-bit integers in etcd messages, and the rejection of malformed messages. */
import test from 'ava'
import { decodeRange, decodeWatch, encodeKeepAlive } from '../../topology/store/etcd/message.ts'
import { encode } from '../../topology/store/etcd/protobuf.ts'
import fc from '../fast-check.ts'

test('cluster ids and revisions are decoded exactly', (t) => {
  fc.assert(
    fc.property(fc.bigInt(0n, 2n ** 64n - 1n), fc.maxSafeNat(), (id, revision) => {
      const header = { clusterId: id.toString(), revision }
      const kvs = [{ key: '/ä', value: '€', modRevision: revision }]
      t.deepEqual(decodeRange(encode('RangeResponse', { header, kvs })), {
        cluster: id.toString(16),
        revision,
        entries: kvs,
        more: false,
      })
    }),
  )
})

test('a lease id is encoded with all 63 bits', (t) => {
  t.is(encodeKeepAlive(2n ** 63n - 2n).toString('hex'), '08feffffffffffffff7f')
})

test('absent fields have their default values', (t) => {
  t.deepEqual(decodeWatch(Buffer.alloc(0)), {
    created: false,
    canceled: false,
    compacted: 0,
    reason: '',
    events: [],
  })
})

test('a truncated or malformed message is rejected', (t) => {
  const message = encode('RangeResponse', { kvs: [{ key: 'a', modRevision: 300, value: 'abc' }] })
  for (let end = 1; end < message.length; end++)
    t.throws(() => decodeRange(message.subarray(0, end)), { code: 'PROTOCOL' }, `${end} bytes`)
  t.throws(() => decodeRange(Buffer.alloc(20, 0xff)), { code: 'PROTOCOL' })
})
