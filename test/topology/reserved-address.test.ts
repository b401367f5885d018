/** The addresses of VIPs and members, which the allocator skips. */
import test from 'ava'
import { createNetwork } from '../../driver/model/network/network.ts'
import { readNetworkOptions } from '../../driver/model/options/options.ts'
import { cidrsOverlap, formatAddress } from '../../topology/cidr.ts'
import { type AddressRequest, requestAddress, requestPool } from '../../topology/ipam.ts'
import { lowestFree } from '../../topology/lowest-address.ts'
import { labelVipRange } from '../../topology/named-vip.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Draft } from '../../topology/store/store.ts'

function addNetwork(draft: Draft, id: string): void {
  const subnets = [{ subnet: '10.1.0.0/28', gateway: '10.1.0.1/28' }]
  const options = readNetworkOptions({})
  createNetwork(draft, {
    id,
    options,
    subnets,
    subnets6: [],
    host: [],
    hostId: 'h',
    newId: () => id,
  })
}

/** Returns a network whose load balancer has the VIP .2, the address member .3, and a stopped member at .5. */
async function start() {
  const store = await openMemoryStore()
  const { value: pool } = await store.transact((draft) => {
    draft.put('host', { id: 'h', name: 'h' })
    addNetwork(draft, 'shop')
    draft.put('loadBalancer', { id: 'lb', router: 'shop', adminUp: true })
    draft.put('balancerPool', { id: 'web', loadBalancer: 'lb', adminUp: true })
    const common = { pool: 'web', port: 80, adminUp: true }
    const vip = { loadBalancer: 'lb', protocol: 'tcp', persistence: 'none' } as const
    draft.put('vip', { ...common, ...vip, id: 'v', name: 'http', address: '10.1.0.2' })
    draft.put('poolMember', { ...common, id: 'a', weight: 1, address: '10.1.0.3' })
    const stopped = { container: 'web2', unready: 'stopped' } as const
    draft.put('poolMember', { ...common, ...stopped, id: 'b', weight: 1, address: '10.1.0.5' })
    const pool = requestPool(draft, { space: 'local', subnet: '10.1.0.0/28' })
    requestAddress(draft, pool.id, { gateway: true })
    return pool
  })
  const take = async (request: AddressRequest = {}) =>
    (await store.transact((draft) => requestAddress(draft, pool.id, request))).value
  return { store, pool, take }
}

test('next fit skips VIPs and members, and counts them when the pool is full', async (t) => {
  const { take } = await start()
  t.deepEqual([await take(), await take()], ['10.1.0.4', '10.1.0.6'])
  for (let last = 7; last < 15; last++) await take()
  await t.throwsAsync(take(), { message: /in use \(3 by VIPs or members of load balancers\);/ })
})

test('first fit starts after the reserved addresses, and returns to one that is no longer reserved', async (t) => {
  const { store, pool, take } = await start()
  const lowest = () => formatAddress({ bits: 32, value: lowestFree(store, pool) })
  for (const expected of ['10.1.0.4', '10.1.0.6', '10.1.0.7']) {
    t.is(lowest(), expected)
    t.is(await take({ lowest: lowestFree(store, pool) }), expected)
  }
  await store.transact((draft) => draft.delete('poolMember', 'a'))
  t.is(lowest(), '10.1.0.3')
})

test("a request may name a member's address, but not a VIP's", async (t) => {
  const { store, take } = await start()
  t.is(await take({ address: '10.1.0.3' }), '10.1.0.3')
  const message = 'address 10.1.0.2 belongs to VIP http; choose another address, or delete the VIP'
  await t.throwsAsync(take({ address: '10.1.0.2' }), { message })
  await store.transact((draft) => addNetwork(draft, 'tenant'))
  t.is(await take({ address: '10.1.0.2' }), '10.1.0.2', 'the request may be for the other tenant')
})

test('only a load balancer that has or awaits the network reserves addresses', async (t) => {
  const { store, take } = await start()
  const balancer = { id: 'lb', adminUp: true }
  const awaitedNetwork = { host: 'h', name: 'shop' }
  await store.transact((draft) => draft.put('loadBalancer', { ...balancer, awaitedNetwork }))
  t.is(await take(), '10.1.0.4')
  await store.transact((draft) => draft.put('loadBalancer', balancer))
  t.is(await take(), '10.1.0.5')
})

test("no automatic subnet is in the range of the label's VIPs, even when the default ranges are full", async (t) => {
  const store = await openMemoryStore()
  const choose = (avoid: string[]) =>
    store.transact((draft) => requestPool(draft, { space: 'local', host: 'h', avoid }))
  for (const avoid of [[], ['172.0.0.0/8']])
    t.false(cidrsOverlap((await choose(avoid)).value.subnet, labelVipRange))
  await t.throwsAsync(choose(['0.0.0.0/1', '128.0.0.0/2']), { message: /no default subnet/ })
})
