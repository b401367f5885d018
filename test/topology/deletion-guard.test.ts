/** The guard against mass deletion. */
import test from 'ava'
import { DeletionGuard, limits } from '../../topology/deletion-guard.ts'

const cause = { code: 'store-endpoints-missing' } as const

test('only an unusually large deletion needs confirmation', (t) => {
  const held = new DeletionGuard(() => 0)
  t.true(held.allows('docker', { gone: 0, all: 0, cause }))
  t.true(held.allows('docker', { gone: 2, all: 2, cause }))
  t.true(held.allows('docker', { gone: 3, all: 6, cause }))
  t.deepEqual(held.problems, [])
  t.false(held.allows('docker', { gone: 4, all: 6, cause }))
  t.deepEqual(held.problems, [{ ...cause, source: 'docker', gone: 4, all: 6 }])
})

test('a paused deletion is cleared when the objects reappear', (t) => {
  const held = new DeletionGuard(() => 0)
  held.allows('docker', { gone: 6, all: 6, cause })
  t.true(held.allows('docker', { gone: 0, all: 6, cause }))
  t.deepEqual(held.problems, [])
})

test('a confirmation covers the reported size, for a limited time', (t) => {
  let now = 0
  const held = new DeletionGuard(() => now)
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
