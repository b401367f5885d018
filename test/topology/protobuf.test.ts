/** The Protocol Buffers writer and reader. */
import test from 'ava'
import { MessageWriter, readFields } from '../../topology/store/etcd/protobuf.ts'
import fc from '../fast-check.ts'

/** Random 64-bit values, and values around the boundaries of varint lengths. */
const number = fc.oneof(
  fc.bigInt(1n, (1n << 64n) - 1n),
  fc
    .tuple(fc.integer({ min: 1, max: 9 }), fc.integer({ min: -1, max: 1 }))
    .map(([bytes, by]) => (1n << BigInt(7 * bytes)) + BigInt(by)),
)

test('values of any size survive encoding and decoding', (t) => {
  fc.assert(
    fc.property(fc.array(fc.tuple(fc.integer({ min: 1, max: 5000 }), number)), (all) => {
      const writer = new MessageWriter()
      for (const [field, value] of all) writer.number(field, value).bytes(field + 1, `${value}`)
      const read = [...readFields(writer.finish())]
      t.deepEqual(
        read.map(({ number, value, bytes }) => [number, value || bytes.toString()]),
        all.flatMap(([field, value]) => [
          [field, value],
          [field + 1, `${value}`],
        ]),
      )
    }),
  )
})

test('a nested writer gives the same bytes as a finished message', (t) => {
  const size = fc.constantFrom(0, 1, 60, 125, 126, 127, 128, 16_380, 16_383, 16_384)
  fc.assert(
    fc.property(size, fc.string({ unit: 'binary', maxLength: 3 }), (count, end) => {
      const inner = new MessageWriter().bytes(1, 'x'.repeat(count) + end)
      const outer = new MessageWriter().message(16, inner).number(2, 7).finish()
      t.deepEqual(outer, new MessageWriter().message(16, inner.finish()).number(2, 7).finish())
      t.deepEqual([...readFields(outer)][0]?.bytes, inner.finish())
    }),
  )
})

test('a message that is truncated within a field is rejected', (t) => {
  const whole = new MessageWriter()
    .number(3, (1n << 63n) + 5n)
    .bytes(300, 'abc')
    .finish()
  const ends = [0, 11, whole.length]
  for (let end = 0; end <= whole.length; end++) {
    const read = () => [...readFields(whole.subarray(0, end))]
    if (ends.includes(end)) t.notThrows(read)
    else t.throws(read, { code: 'PROTOCOL' }, `${end}`)
  }
  t.throws(() => [...readFields(Buffer.alloc(20, 0xff))], { code: 'PROTOCOL' })
})
