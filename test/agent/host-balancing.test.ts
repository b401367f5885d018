/** The announcement of a host's datapath, which agents of earlier versions must never have to read. */
import test from 'ava'
import { changedRecord } from '../../core/host/balancing.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Draft } from '../../topology/store/store.ts'

test('a host announces its datapath only while all hosts are upgraded', async (t) => {
  const store = await openMemoryStore()
  const since = '2026-01-01T00:00:00Z'
  const start = (id: string, format: number) => (draft: Draft) => {
    draft.put('host', { id, name: id })
    draft.put('hostAlive', { id, since })
    draft.put('hostFormat', { id, since, format })
  }
  const stop = (draft: Draft) => draft.delete('hostAlive', 'b')
  for (const [name, event, expected] of [
    ['a single host', start('a', 9), undefined],
    ['an earlier version joins', start('b', 8), undefined],
    ['it stops', stop, undefined],
    ['it is upgraded', start('b', 9), true],
    [
      'it announces',
      (draft: Draft) => draft.put('host', { id: 'b', name: 'b', balances: true }),
      true,
    ],
    ['it stops again', stop, true],
    ['it is rolled back', start('b', 8), undefined],
  ] as const) {
    await store.transact(event)
    const record = changedRecord(store, 'a', true)
    if (record !== undefined) await store.transact((draft) => draft.put('host', record))
    t.is(store.get('host', 'a')?.balances, expected, name)
  }
})
