import test from 'ava'
import { expiryMs, WorkerLease } from '../../../neutron/worker-lease.ts'
import { openMemoryStore } from '../../../topology/store/memory.ts'

test('one worker holds the lease until it stops renewing, and then its term is over', async (t) => {
  const store = await openMemoryStore()
  await store.transact((draft) => {
    for (const id of ['h1', 'h2']) draft.put('host', { id, name: id })
  })
  let nowMs = 0
  // The clocks of the two agents differ by a day.
  const one = new WorkerLease(store, 'h1', () => nowMs)
  const two = new WorkerLease(store, 'h2', () => nowMs + 86_400_000)
  const term = await one.acquire('a')
  t.truthy(term)
  for (let round = 0; round < 5; round++) {
    t.is(await two.acquire('b'), null)
    nowMs += expiryMs - 1
    t.is(await two.acquire('b'), null)
    t.is(await one.acquire('a'), term)
  }
  t.is(await two.acquire('b'), null)
  nowMs += expiryMs
  t.truthy(await two.acquire('b'))
  t.is(await one.acquire('a'), null)
  nowMs += expiryMs
  t.false([null, term].includes(await one.acquire('a')))
})
