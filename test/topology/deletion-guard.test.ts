/** The guard against mass deletion. */
import test from 'ava'
import { DeletionGuard, limits } from '../../topology/deletion-guard.ts'

const cause = { code: 'store-endpoints-missing' } as const

test('only an unusually large deletion needs confirmation', (t) => {
  const deletionGuard = new DeletionGuard(() => 0)
  t.true(deletionGuard.allows('docker', { gone: 0, all: 0, cause }))
  t.true(deletionGuard.allows('docker', { gone: 2, all: 2, cause }))
  t.true(deletionGuard.allows('docker', { gone: 3, all: 6, cause }))
  t.deepEqual(deletionGuard.problems, [])
  t.false(deletionGuard.allows('docker', { gone: 4, all: 6, cause }))
  t.deepEqual(deletionGuard.problems, [{ ...cause, source: 'docker', gone: 4, all: 6 }])
})

test('a paused deletion is cleared when the objects reappear', (t) => {
  const deletionGuard = new DeletionGuard(() => 0)
  deletionGuard.allows('docker', { gone: 6, all: 6, cause })
  t.true(deletionGuard.allows('docker', { gone: 0, all: 6, cause }))
  t.deepEqual(deletionGuard.problems, [])
})

test('a confirmation covers the reported size, for a limited time', (t) => {
  let now = 0
  const deletionGuard = new DeletionGuard(() => now)
  deletionGuard.allows('docker', { gone: 5, all: 6, cause })
  deletionGuard.allows('store', { gone: 9, all: 9, cause })
  t.deepEqual(deletionGuard.confirm('gateway'), [])
  t.deepEqual(deletionGuard.confirm('docker'), ['docker'])
  t.is(deletionGuard.problems.length, 1)
  t.true(deletionGuard.allows('docker', { gone: 5, all: 6, cause }))
  t.false(deletionGuard.allows('store', { gone: 9, all: 9, cause }))
  t.false(deletionGuard.allows('docker', { gone: 6, all: 6, cause }), 'more than was confirmed')
  t.deepEqual(deletionGuard.confirm(), ['docker', 'store'])
  now = limits.confirmedMs
  t.false(deletionGuard.allows('docker', { gone: 6, all: 6, cause }))
  t.is(deletionGuard.problems.length, 2)
})
