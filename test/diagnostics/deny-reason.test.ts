/** Tests of the deny reasons that name a topology object. */
import test from 'ava'
import { openMemoryStore } from '../../topology/store/memory.ts'
import { denyReasonText, findDenyReason } from '../../trace/deny-reason.ts'

test('a VIP without healthy members is explained by the name of its pool', async (t) => {
  const store = await openMemoryStore()
  t.teardown(() => store.close())
  await store.transact((draft) => {
    const common = { loadBalancer: 'lb', adminUp: true }
    draft.put('loadBalancer', { id: 'lb', adminUp: true })
    draft.put('balancerPool', { id: 'pool', name: 'web', ...common })
    const place = { address: '10.9.0.1', port: 80, protocol: 'tcp' } as const
    draft.put('vip', { id: 'vip', pool: 'pool', persistence: 'none', ...place, ...common })
  })
  const cause = findDenyReason(store, 'no-healthy-member', 'vip')
  t.is(denyReasonText(cause, new Map()), 'no healthy member in pool web')
})
