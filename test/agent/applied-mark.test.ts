/** Tests of the applied revision that the main thread and the worker share. */
import test from 'ava'
import { AppliedMark } from '../../core/worker/applied-mark.ts'

/** Returns the marks of the main thread and the worker. */
function bothSides(): readonly [AppliedMark, AppliedMark] {
  const main = new AppliedMark()
  return [main, new AppliedMark(main.memory)]
}

test('the main thread reads the applied revision, and the worker sends no needless notification', (t) => {
  const [main, worker] = bothSides()
  t.is(main.applied, -1)
  t.is(main.awaited, 2 ** 63)
  t.false(worker.reach(7))
  t.is(main.applied, 7)
})

test('the worker notifies when it reaches the awaited revision, and not earlier', (t) => {
  const [main, worker] = bothSides()
  main.setAwaited(3)
  t.is(worker.awaited, 3)
  t.false(worker.reach(2))
  t.true(worker.reach(3))
  t.true(worker.reach(4))
  main.setAwaited(undefined)
  t.false(worker.reach(5))
})

test('revision 0 of an empty store can be awaited', (t) => {
  const [main, worker] = bothSides()
  main.setAwaited(0)
  t.true(worker.reach(0))
})
