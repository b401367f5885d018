/** Restoration of a host's ephemeral objects after its lease expired, including after store errors. */
import test from 'ava'
import { StoreError, TopologyError } from '../../topology/error.ts'
import { Overlay } from '../../topology/store/draft.ts'
import { EphemeralRestorer } from '../../topology/store/etcd/ephemeral.ts'
import { Objects } from '../../topology/store/objects.ts'
import type { Change, Draft, Store } from '../../topology/store/store.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'

function gone(id: string, host = 'h1'): Change {
  const before = { id, host }
  return { kind: 'portActive', id, value: undefined, before } as Change
}

/** Creates a store with ports a and b that first throws each of `failures`. */
function world(failures: Error[]) {
  const objects = new Objects()
  for (const id of ['a', 'b'])
    objects.set('port', { id, kind: 'bridge', bridge: 'br', adminUp: true })
  objects.set('host', { id: 'h1', name: 'h1', interfaces: [] })
  const store: Pick<Store, 'transact'> = {
    async transact<T>(work: (draft: Draft) => T) {
      const failure = failures.shift()
      if (failure !== undefined) throw failure
      const draft = new Overlay(objects)
      const value = work(draft)
      objects.apply(draft.changes())
      return { value, revision: 1 }
    },
  }
  const clock = new VirtualClock()
  let taken = 0
  const lease = { lost: () => taken++ }
  const restorer = new EphemeralRestorer(store, { lease, host: 'h1', clock })
  const has = (id: string) => objects.get('portActive', id) !== undefined
  return { restorer, clock, has, taken: () => taken }
}

test('objects are restored unless they belong to another host or to a deleted port', async (t) => {
  const { restorer, clock, has, taken } = world([])
  restorer.handleChanges([gone('a'), gone('b', 'h2'), gone('c')])
  t.true(await clock.until(() => has('a')))
  t.false(has('b') || has('c'))
  t.is(taken(), 1, 'the lease is gone, too')
})

test('restoration is retried after a store error', async (t) => {
  const busy = () => new StoreError('BUSY', 'later')
  const { restorer, clock, has } = world([busy(), new StoreError('UNREACHABLE', 'away'), busy()])
  restorer.handleChanges([gone('a')])
  restorer.handleChanges([gone('b')])
  t.true(await clock.until(() => has('a') && has('b'), 5_000))
})

test('an invalid object does not block the restoration of others', async (t) => {
  const { restorer, clock, has } = world([new TopologyError('CONFLICT', 'taken')])
  restorer.handleChanges([gone('a')])
  await clock.until(() => false, 1_000)
  t.false(has('a'))
  restorer.handleChanges([gone('b')])
  t.true(await clock.until(() => has('b')))
})

test('an object that the host deletes in the meantime is not restored', async (t) => {
  const { restorer, clock, has } = world([new StoreError('BUSY', 'later')])
  restorer.handleChanges([gone('a'), gone('b')])
  t.true(restorer.cancel(['portActive/a', 'portActive/c']))
  t.false(restorer.cancel(['portActive/a']))
  t.true(await clock.until(() => has('b')))
  await clock.until(() => false, 1_000)
  t.false(has('a'))
})

test('restoration stops when the restorer is closed', async (t) => {
  const { restorer, clock, has } = world([new StoreError('BUSY', 'later')])
  restorer.handleChanges([gone('a')])
  restorer.close()
  await clock.until(() => false, 1_000)
  t.false(has('a'))
})

test('an invalid object does not take the others of its transaction with it', async (t) => {
  // The first failure is that of the batch, and the second that of the object a.
  const invalid = () => new TopologyError('CONFLICT', 'taken')
  const { restorer, clock, has } = world([invalid(), invalid()])
  restorer.handleChanges([gone('a'), gone('b')])
  t.true(await clock.until(() => has('b')))
  t.false(has('a'))
})
