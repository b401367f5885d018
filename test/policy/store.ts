/** A store for the tests of policies. */
import { openMemoryStore } from '../../topology/store/memory.ts'

/** Returns a store with the host `h1` and the network `n`, whose subnet is 10.1.0.0/24. */
export async function storeWithNetwork() {
  const store = await openMemoryStore()
  await store.transact((draft) => {
    draft.put('host', { id: 'h1', name: 'h1' })
    draft.put('bridge', { id: 'n', adminUp: true })
    const subnets = [{ subnet: '10.1.0.0/24', gateway: '10.1.0.1/24' }]
    const settings = {
      internal: false,
      ownsBridge: true,
      gatewayMode: 'virtual',
      mtu: 1500,
    } as const
    draft.put('network', { id: 'n', bridge: 'n', ...settings, options: {}, subnets, subnets6: [] })
  })
  return store
}
