/** The failure of a store watcher that no loop guards. */
import test from 'ava'
import { requestAddress, requestPool } from '../../topology/ipam.ts'
import { lowestFree } from '../../topology/lowest-address.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Change } from '../../topology/store/store.ts'
import { Watchers } from '../../topology/store/transaction.ts'

test('a failed watcher is logged, and the index of free addresses recovers from its failure', async (t) => {
  const printed: unknown[][] = []
  const print = console.error
  console.error = (...words) => void printed.push(words)
  t.teardown(() => {
    console.error = print
  })
  const store = await openMemoryStore()
  const watchers = new Watchers()
  store.watch = (listener) => watchers.add(listener)
  const { value: pool } = await store.transact((draft) =>
    requestPool(draft, { space: 'local', subnet: '10.1.0.0/24' }),
  )
  const first = lowestFree(store, pool)
  await store.transact((draft) => requestAddress(draft, pool.id, { lowest: first }))
  t.is(lowestFree(store, pool), first + 1n)
  await store.transact((draft) => {
    for (const { id } of draft.list('address')) draft.delete('address', id)
  })
  const failure = new Error('the change is unreadable')
  const broken = {
    get kind(): never {
      throw failure
    },
  }
  watchers.notify({ revision: 3, changes: [broken as unknown as Change] })
  t.deepEqual(printed, [[`midonet: a watcher of the store failed on revision 3: ${failure.stack}`]])
  t.is(lowestFree(store, pool), first)
})
