/** The tests that every store engine must pass. store.test.ts runs them on each engine. */
import type { ExecutionContext } from 'ava'
import { InvalidObjectError, StoreError, TopologyError } from '../../topology/error.ts'
import type { Bridge } from '../../topology/model.ts'
import type { ChangeBatch, Draft, Store } from '../../topology/store/store.ts'
import { bridgePort, putNetwork } from './fixture.ts'

/** A test that runs on an empty store. */
export interface StoreCase {
  readonly title: string
  readonly run: (t: ExecutionContext, store: Store) => Promise<void>
}

const waitingMax = 1024

function bridge(id: string, over: Partial<Bridge> = {}): Bridge {
  return { id, adminUp: true, ...over }
}

function watched(store: Store): ChangeBatch[] {
  const batches: ChangeBatch[] = []
  store.watch((batch) => batches.push(batch))
  return batches
}

const readsAndWrites: readonly StoreCase[] = [
  {
    title: 'a transaction returns its result, and its writes are readable afterwards',
    async run(t, store) {
      const done = await store.transact((draft) => {
        draft.put('bridge', bridge('a', { name: 'red' }))
        return 'done'
      })
      t.deepEqual(done, { value: 'done', revision: 1 })
      t.deepEqual(store.get('bridge', 'a'), bridge('a', { name: 'red' }))
      t.is(store.revision, 1)
    },
  },
  {
    title: 'a dry run validates a transaction and commits nothing',
    async run(t, store) {
      await store.check((draft) => draft.put('bridge', bridge('a')))
      const dangling = bridge('b', { inboundChain: 'absent' })
      await t.throwsAsync(
        store.check((draft) => draft.put('bridge', dangling)),
        { code: 'MISSING_REFERENCE' },
      )
      await store.transact((draft) => draft.put('bridge', bridge('c')))
      t.deepEqual([store.list('bridge'), store.revision], [[bridge('c')], 1])
    },
  },
  {
    title: 'objects are listed by id, regardless of insertion order',
    async run(t, store) {
      for (const id of ['m', 'z', 'a', 'B', 'k']) {
        await store.transact((draft) => draft.put('bridge', bridge(id)))
      }
      await store.transact((draft) => draft.delete('bridge', 'k'))
      t.deepEqual(
        store.list('bridge').map(({ id }) => id),
        ['B', 'a', 'm', 'z'],
      )
    },
  },
  {
    title: 'a draft overlays its writes on the stored objects',
    async run(t, store) {
      await store.transact((draft) => {
        draft.put('bridge', bridge('a'))
        draft.put('bridge', bridge('b'))
      })
      const { value } = await store.transact((draft) => {
        draft.delete('bridge', 'a')
        draft.put('bridge', bridge('c'))
        draft.put('bridge', bridge('b', { adminUp: false }))
        t.is(store.get('bridge', 'c'), undefined)
        return [draft.get('bridge', 'a'), draft.list('bridge')] as const
      })
      t.deepEqual(value, [undefined, [bridge('b', { adminUp: false }), bridge('c')]])
      t.deepEqual(store.list('bridge'), value[1])
    },
  },
  {
    title: 'a transaction that changes nothing does not commit',
    async run(t, store) {
      await store.transact((draft) => draft.put('bridge', bridge('a')))
      const batches = watched(store)
      await store.transact((draft) => draft.put('bridge', bridge('a')))
      await store.transact((draft) => draft.delete('bridge', 'none'))
      t.is(store.revision, 1)
      t.deepEqual(batches, [])
    },
  },
  {
    title: 'returned objects and lists are immutable',
    async run(t, store) {
      const given = bridgePort('p', { stations: [{ mac: '02:00:00:00:00:0a', addresses: [] }] })
      await store.transact((draft) => {
        draft.put('bridge', bridge('br'))
        draft.put('port', given)
      })
      const port = store.get('port', 'p')
      t.true(Object.isFrozen(port))
      t.true(port?.kind === 'bridge' && Object.isFrozen(port.stations?.[0]?.addresses))
      t.true(Object.isFrozen(store.list('port')))
      t.false(Object.isFrozen(given))
    },
  },
]

const refusals: readonly StoreCase[] = [
  {
    title: 'a transaction that throws changes nothing',
    async run(t, store) {
      const batches = watched(store)
      const reason = new StoreError('TEST', 'stop')
      const refused = store.transact((draft) => {
        draft.put('bridge', bridge('a'))
        throw reason
      })
      t.is(await t.throwsAsync(refused), reason)
      t.is(store.get('bridge', 'a'), undefined)
      t.is(store.revision, 0)
      t.deepEqual(batches, [])
    },
  },
  {
    title: 'a transaction that fails validation changes nothing',
    async run(t, store) {
      const refused = store.transact((draft) => {
        draft.put('bridge', bridge('a'))
        draft.put('port', bridgePort('p', { bridge: 'none' }))
      })
      const error = await t.throwsAsync(refused, { instanceOf: TopologyError })
      t.is(error?.code, 'MISSING_REFERENCE')
      t.is(store.get('bridge', 'a'), undefined)
    },
  },
  {
    title: 'an object that does not match its schema is rejected with the name of the field',
    async run(t, store) {
      const refused = store.transact((draft) =>
        draft.put('port', bridgePort('p', { stations: [{ mac: 'x', addresses: [] }] })),
      )
      const error = await t.throwsAsync(refused, { instanceOf: InvalidObjectError })
      t.is(error?.field, 'stations.0.mac')
      t.regex(error?.message ?? '', /^port: stations\.0\.mac: must be a unicast MAC address/)
    },
  },
  {
    title: 'a draft cannot be written after its transaction',
    async run(t, store) {
      let kept: Draft | undefined
      await store.transact((draft) => {
        kept = draft
      })
      t.throws(() => kept?.put('bridge', bridge('late')), {
        message: /only while its transaction runs/,
      })
    },
  },
  {
    title: 'a closed store rejects transactions, and can be closed twice',
    async run(t, store) {
      await store.close()
      await store.close()
      await t.throwsAsync(
        store.transact(() => {}),
        { code: 'CLOSED' },
      )
    },
  },
]

const watching: readonly StoreCase[] = [
  {
    title: 'a watcher receives each commit once, in order, with the previous values',
    async run(t, store) {
      await store.transact((draft) => draft.put('bridge', bridge('a')))
      const batches = watched(store)
      await Promise.all([
        store.transact((draft) => draft.put('bridge', bridge('a', { adminUp: false }))),
        store.transact((draft) => draft.put('bridge', bridge('b'))),
        store.transact((draft) => draft.delete('bridge', 'a')),
      ])
      const kind = 'bridge'
      const down = bridge('a', { adminUp: false })
      t.deepEqual(batches, [
        { revision: 2, changes: [{ kind, id: 'a', value: down, before: bridge('a') }] },
        { revision: 3, changes: [{ kind, id: 'b', value: bridge('b'), before: undefined }] },
        { revision: 4, changes: [{ kind, id: 'a', value: undefined, before: down }] },
      ])
    },
  },
  {
    title: 'a watcher reads the store as it was after the commit that it receives',
    async run(t, store) {
      const seen: (readonly [number, number])[] = []
      store.watch(() => seen.push([store.revision, store.list('bridge').length]))
      await Promise.all(
        ['a', 'b', 'c'].map((id) => store.transact((draft) => draft.put('bridge', bridge(id)))),
      )
      t.deepEqual(seen, [
        [1, 1],
        [2, 2],
        [3, 3],
      ])
    },
  },
  {
    title: 'a watcher that throws affects neither the commit nor other watchers',
    async run(t, store) {
      store.watch(() => {
        throw new StoreError('TEST', 'a broken watcher')
      })
      const batches = watched(store)
      await store.transact((draft) => draft.put('bridge', bridge('a')))
      await store.transact((draft) => draft.put('bridge', bridge('b')))
      t.deepEqual(
        batches.map(({ revision }) => revision),
        [1, 2],
      )
    },
  },
  {
    title: 'a stopped watcher receives nothing, even if another watcher stopped it',
    async run(t, store) {
      const received: string[] = []
      let stopSecond = () => {}
      const stopFirst = store.watch(() => {
        received.push('first')
        stopSecond()
      })
      stopSecond = store.watch(() => received.push('second'))
      await store.transact((draft) => draft.put('bridge', bridge('a')))
      stopFirst()
      await store.transact((draft) => draft.put('bridge', bridge('b')))
      t.deepEqual(received, ['first'])
    },
  },
  {
    title: 'a transaction that a watcher starts is delivered after the current commit',
    async run(t, store) {
      const received: number[] = []
      let follow: Promise<unknown> = Promise.resolve()
      store.watch(({ revision }) => {
        received.push(revision)
        if (revision > 1) return
        follow = store.transact((draft) => draft.put('bridge', bridge('b')))
      })
      await store.transact((draft) => draft.put('bridge', bridge('a')))
      await follow
      t.deepEqual(received, [1, 2])
    },
  },
]

const concurrency: readonly StoreCase[] = [
  {
    title: '100 concurrent increments are all applied',
    async run(t, store) {
      await store.transact((draft) => draft.put('host', { id: 'h', name: '0' }))
      const done = await Promise.all(
        Array.from({ length: 100 }, () =>
          store.transact((draft) => {
            const next = Number(draft.get('host', 'h')?.name) + 1
            draft.put('host', { id: 'h', name: String(next) })
            return next
          }),
        ),
      )
      const numbers = Array.from({ length: 100 }, (_, index) => index + 1)
      t.deepEqual(
        done.map(({ value }) => value),
        numbers,
      )
      t.deepEqual(
        done.map(({ revision }) => revision),
        numbers.map((number) => number + 1),
      )
      t.is(store.get('host', 'h')?.name, '100')
    },
  },
  {
    title: 'one of several conflicting transactions succeeds, and unrelated ones are unaffected',
    async run(t, store) {
      const settled = await Promise.allSettled(
        Array.from({ length: 20 }, (_, index) =>
          store.transact((draft) => {
            draft.put('bridge', bridge(`b${index}`, { name: index % 2 ? 'same' : `n${index}` }))
          }),
        ),
      )
      const refused = settled.filter(({ status }) => status === 'rejected')
      t.is(refused.length, 9)
      t.is(store.list('bridge').length, 11)
      t.is(store.revision, 11)
    },
  },
  {
    title: 'transactions beyond the queue limit are rejected, and queued ones are committed',
    async run(t, store) {
      const settled = await Promise.allSettled(
        Array.from({ length: waitingMax + 10 }, (_, index) =>
          store.transact((draft) => draft.put('bridge', bridge(`b${index}`))),
        ),
      )
      const reasons = settled.flatMap((result) =>
        result.status === 'rejected' ? [result.reason] : [],
      )
      t.is(reasons.length, 10)
      t.true(reasons.every((reason) => reason instanceof StoreError && reason.code === 'BUSY'))
      t.is(store.list('bridge').length, waitingMax)
    },
  },
  {
    title: 'closing waits for queued transactions',
    async run(t, store) {
      const asked = store.transact(putNetwork)
      await store.close()
      t.is((await asked).revision, 1)
    },
  },
]

/** All tests of the suite. */
export const storeCases: readonly StoreCase[] = [
  ...readsAndWrites,
  ...refusals,
  ...watching,
  ...concurrency,
]
