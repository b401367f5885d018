import test from 'ava'
import { HeldRemovals, limits } from '../../topology/deletion-guard.ts'

const cause = { code: 'store-endpoints-missing' } as const

test('an unusual share waits for a word, a usual one does not', (t) => {
  const held = new HeldRemovals(() => 0)
  t.true(held.allows('docker', { gone: 0, all: 0, cause }))
  t.true(held.allows('docker', { gone: 2, all: 2, cause }))
  t.true(held.allows('docker', { gone: 3, all: 6, cause }))
  t.deepEqual(held.problems, [])
  t.false(held.allows('docker', { gone: 4, all: 6, cause }))
  t.deepEqual(held.problems, [{ ...cause, source: 'docker', gone: 4, all: 6 }])
})

test('what shows up again ends the wait', (t) => {
  const held = new HeldRemovals(() => 0)
  held.allows('docker', { gone: 6, all: 6, cause })
  t.true(held.allows('docker', { gone: 0, all: 6, cause }))
  t.deepEqual(held.problems, [])
})

test('a confirmation covers the reported size, for a limited time', (t) => {
  let now = 0
  const held = new HeldRemovals(() => now)
  held.allows('docker', { gone: 5, all: 6, cause })
  held.allows('store', { gone: 9, all: 9, cause })
  t.deepEqual(held.confirm('gateway'), [])
  t.deepEqual(held.confirm('docker'), ['docker'])
  t.is(held.problems.length, 1)
  t.true(held.allows('docker', { gone: 5, all: 6, cause }))
  t.false(held.allows('store', { gone: 9, all: 9, cause }))
  t.false(held.allows('docker', { gone: 6, all: 6, cause }), 'more than was confirmed')
  t.deepEqual(held.confirm(), ['docker', 'store'])
  now = limits.confirmedMs
  t.false(held.allows('docker', { gone: 6, all: 6, cause }))
  t.is(held.problems.length, 2)
})
