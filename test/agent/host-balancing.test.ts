/** The announcement of a host's datapath. */
import test from 'ava'
import { announceBalancing } from '../../core/host/balancing.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import { scopeOf } from '../runtime/scope.ts'
import { eventually } from '../wait.ts'

test('a host announces its datapath, also after its record was replaced', async (t) => {
  const store = await openMemoryStore()
  announceBalancing(scopeOf(t), store, 'a', () => true)
  for (const balances of [undefined, false]) {
    await store.transact((draft) => draft.put('host', { id: 'a', name: 'a', balances }))
    await eventually(t, () => store.get('host', 'a')?.balances, true)
  }
})
