/** The queue of the worker's writes, when the store is down or rejects one item. */
import test from 'ava'
import { WriteQueue } from '../../core/worker/write-queue.ts'
import { Scope } from '../../runtime/scope.ts'
import { StoreError } from '../../topology/error.ts'
import { codesOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'

test('an item that the store rejects is reported and repeated, and blocks no other', async (t) => {
  const clock = new VirtualClock()
  const scope = new Scope({ clock })
  const written: string[] = []
  let failure: Error | undefined = new StoreError('UNREACHABLE', 'down')
  const queue = new WriteQueue<string>(scope, {
    name: 'test',
    async write(items) {
      if (failure instanceof StoreError || (failure && items.includes('bad'))) throw failure
      written.push(...items)
    },
  })
  for (const item of ['first', 'bad', 'last']) queue.add(item, item)
  await clock.advance(1_000)
  t.deepEqual(written, [])
  failure = new RangeError('invalid')
  await clock.advance(1_000)
  t.deepEqual([written, await codesOf(scope)], [['first', 'last'], ['task-failed']])
  failure = undefined
  await clock.advance(1_000)
  t.deepEqual([written, await codesOf(scope)], [['first', 'last', 'bad'], []])
})
