/** Docker engines on several hosts that share a store, a network and its address pool. */
import test from 'ava'
import { removeHost } from '../../cluster/hosts/removal.ts'
import { createNetwork, deleteNetwork } from '../../driver/model/network/network.ts'
import { readNetworkOptions } from '../../driver/model/options/options.ts'
import { ipamCalls } from '../../driver/plugin/ipam-driver.ts'
import { networkCalls } from '../../driver/plugin/network-driver.ts'
import { findDifferences } from '../../driver/reconcile/diff.ts'
import { releaseAddress, requestAddress, requestPool } from '../../topology/ipam.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Store } from '../../topology/store/store.ts'
import { contextOn, dockerId, endpointBody, networkBody } from './agent.ts'

const subnet = '10.7.0.0/24'

async function shared(): Promise<Store> {
  const store = await openMemoryStore()
  await store.transact((draft) => {
    for (const host of ['h1', 'h2']) {
      draft.put('host', { id: host, name: host })
      const pool = requestPool(draft, { space: 'local', subnet })
      requestAddress(draft, pool.id, { address: '10.7.0.1', gateway: true, host })
      requestAddress(draft, pool.id, { host })
      createNetwork(draft, {
        id: `net-${host}`,
        options: readNetworkOptions({ 'org.midonet.bridge': 'red' }),
        subnets: [{ subnet, gateway: '10.7.0.1/24' }],
        subnets6: [],
        host: [],
        hostId: host,
        newId: () => `id-${host}`,
      })
    }
  })
  return store
}

test('the same network on two engines is one bridge with one gateway', async (t) => {
  const store = await shared()
  const [one, two] = store.list('network')
  t.is(one?.bridge, two?.bridge)
  t.is(one?.routerPort, two?.routerPort)
  t.deepEqual(
    store.list('address').map(({ address, host }) => [address, host]),
    [
      ['10.7.0.1', 'h2'],
      ['10.7.0.2', 'h1'],
      ['10.7.0.3', 'h2'],
    ],
  )
  t.is(store.get('pool', 'local_10.7.0.0-24')?.references, 2)
})

test('the default MTU of a network fits the tunnels', async (t) => {
  const store = await shared()
  t.is(store.get('network', 'net-h1')?.mtu, 1500)
  await store.transact((draft) => {
    const interfaces = [{ name: 'eth0', mtu: 1500, up: true, addresses: ['192.0.2.1/24'] }]
    draft.put('host', { id: 'h1', name: 'h1', interfaces })
    draft.put('tunnelZone', { id: 'z', encapsulation: 'vxlan' })
    draft.put('zoneMember', { id: 'z_h1', zone: 'z', host: 'h1', address: '192.0.2.1' })
    const options = readNetworkOptions({})
    const plan = { options, subnets: [], subnets6: [], host: [], newId: () => 'new' }
    createNetwork(draft, { ...plan, id: 'later' })
  })
  t.is(store.get('network', 'later')?.mtu, 1450)
})

test('reconciling a host does not affect the objects of another host', async (t) => {
  const store = await shared()
  const snapshot = { store, links: [], docker: [], host: 'h2', driver: 'midonet' }
  const found = findDifferences(snapshot).map(({ kind, id }) => `${kind} ${id}`)
  t.deepEqual(found, ['network net-h2'])
})

test('the gateway stays until the last network is deleted', async (t) => {
  const store = await shared()
  await store.transact((draft) => deleteNetwork(draft, 'net-h1'))
  t.truthy(store.get('port', 'net-h1:router'))
  t.is(store.get('network', 'net-h2')?.routerPort, 'net-h1:router')
  await store.transact((draft) => deleteNetwork(draft, 'net-h2'))
  t.deepEqual([store.list('port'), store.list('bridge'), store.list('router')], [[], [], []])
})

test('an automatically chosen gateway is the same on all hosts', async (t) => {
  const store = await openMemoryStore()
  await store.transact((draft) => {
    for (const host of ['h1', 'h2']) {
      draft.put('host', { id: host, name: host })
      const pool = requestPool(draft, { space: 'local', subnet })
      t.is(requestAddress(draft, pool.id, { gateway: true, host }), '10.7.0.1')
    }
    t.is(requestAddress(draft, 'local_10.7.0.0-24', { host: 'h2' }), '10.7.0.2')
  })
})

test('a gateway stays allocated while a network on any host uses it', async (t) => {
  for (const order of [
    ['h1', 'h2'],
    ['h2', 'h1'],
  ] as const) {
    const store = await shared()
    const gateway = () => store.get('address', 'local_10.7.0.0-24_10.7.0.1')
    for (const host of order) {
      t.truthy(gateway(), `${host} has it`)
      await store.transact((draft) => {
        deleteNetwork(draft, `net-${host}`)
        releaseAddress(draft, 'local_10.7.0.0-24', '10.7.0.1', host)
      })
    }
    t.is(gateway(), undefined)
  }
})

test('a host cannot release a gateway that another host has just requested', async (t) => {
  const store = await shared()
  await store.transact((draft) => {
    requestAddress(draft, 'local_10.7.0.0-24', { gateway: true, host: 'h3' })
    for (const host of ['h1', 'h2']) {
      deleteNetwork(draft, `net-${host}`)
      releaseAddress(draft, 'local_10.7.0.0-24', '10.7.0.1', host)
    }
  })
  t.is(store.get('address', 'local_10.7.0.0-24_10.7.0.1')?.host, 'h3')
})

test('a gateway shared by two networks on a host stays allocated until both are deleted', async (t) => {
  const store = await shared()
  const gateway = () => store.get('address', 'local_10.7.0.0-24_10.7.0.1')
  await store.transact((draft) => {
    // The other host requested it last, so this host shares it.
    requestAddress(draft, 'local_10.7.0.0-24', { gateway: true, host: 'h1' })
    createNetwork(draft, {
      id: 'second',
      options: readNetworkOptions({ 'org.midonet.bridge': 'second' }),
      subnets: [{ subnet, gateway: '10.7.0.1/24' }],
      subnets6: [],
      host: [],
      hostId: 'h1',
      newId: () => 'id-second',
    })
    deleteNetwork(draft, 'net-h2')
    releaseAddress(draft, 'local_10.7.0.0-24', '10.7.0.1', 'h2')
    deleteNetwork(draft, 'net-h1')
    releaseAddress(draft, 'local_10.7.0.0-24', '10.7.0.1', 'h1')
  })
  t.truthy(gateway())
  await store.transact((draft) => {
    deleteNetwork(draft, 'second')
    releaseAddress(draft, 'local_10.7.0.0-24', '10.7.0.1', 'h1')
  })
  t.is(gateway(), undefined)
})

test('an address is not allocated while another host has missed the deletion of its endpoint', async (t) => {
  const store = await openMemoryStore()
  const calls = { ...ipamCalls, ...networkCalls }
  const contexts = ['h1', 'h2'].map((host) => contextOn(store, host))
  const call = async (at: number, name: string, body: object) =>
    Object(await calls[name]?.(contexts[at] ?? t.fail(), body))
  const PoolID = 'midonet-local_10.7.0.0-24'
  const request = async (at: number, Address = '') =>
    (await call(at, 'IpamDriver.RequestAddress', { PoolID, Address, Options: null })).Address
  const options = { 'org.midonet.bridge': 'red' }
  for (const [at, { host }] of contexts.entries()) {
    await store.transact((draft) => {
      draft.put('host', { id: host, name: host })
      const { id } = requestPool(draft, { space: 'midonet-local', subnet })
      requestAddress(draft, id, { address: '10.7.0.1', gateway: true, host })
    })
    const network = { id: dockerId(at), subnet, gateway: '10.7.0.1/24', options }
    await call(at, 'NetworkDriver.CreateNetwork', networkBody(network))
  }
  const create = (at: number, address: string) =>
    call(at, 'NetworkDriver.CreateEndpoint', endpointBody(dockerId(at), dockerId(10 + at), address))
  await create(0, await request(0, '10.7.0.2'))
  // The agent was late for DeleteEndpoint, but not for this call.
  await call(0, 'IpamDriver.ReleaseAddress', { PoolID, Address: '10.7.0.2' })
  const address = await request(1)
  t.is(address, '10.7.0.3/24')
  await create(1, address)
  t.is(await request(0, '10.7.0.2'), '10.7.0.2/24')
})

test('a removed host does not release its reference to a pool a second time', async (t) => {
  const store = await shared()
  const PoolID = 'local_10.7.0.0-24'
  await store.transact((draft) => {
    draft.put('host', { id: 'h3', name: 'h3' })
    requestPool(draft, { space: 'local', subnet })
  })
  await removeHost(store, 'h2', { force: true })
  t.is(store.get('pool', PoolID)?.references, 2)
  await ipamCalls['IpamDriver.ReleasePool']?.(contextOn(store, 'h2'), { PoolID })
  t.is(store.get('pool', PoolID)?.references, 2)
})
