/** Objects that are missing from a listing but may still carry traffic. */

import test from 'ava'
import { ipamCalls } from '../../driver/plugin/ipam-driver.ts'
import { networkCalls } from '../../driver/plugin/network-driver.ts'
import { limits } from '../../driver/reconcile/reconciler.ts'
import { formatProblem } from '../../problems/index.ts'
import type { Store } from '../../topology/store/store.ts'
import { contents, dockerId, dockerNetwork, endpointBody, networkBody, portsBody } from './agent.ts'
import { first, link, red, startReconciler } from './reconcile-world.ts'

const published = { protocol: 'tcp', hostAddress: '0.0.0.0', hostPort: 8080, port: 80 } as const
const alive = dockerNetwork(red, '10.1.0.0/24', [first])

/** Adds networks without endpoints on the subnets 10.N.0.0/24. */
async function addNetworks(store: Store, numbers: readonly number[]): Promise<void> {
  await store.transact((draft) => {
    const network = draft.get('network', red)
    if (network === undefined) return
    for (const number of numbers) {
      const id = dockerId(number)
      draft.put('bridge', { id, adminUp: true })
      const subnets = [{ subnet: `10.${number}.0.0/24` }]
      draft.put('network', { ...network, id, bridge: id, subnets })
    }
  })
}

test('objects with an attached container are deleted only after the grace period', async (t) => {
  const { store, links, twice, later, reports, problems } = await startReconciler(t, [])
  const before = contents(store)
  await twice()
  t.deepEqual(contents(store), before)
  t.deepEqual((await problems()).map(formatProblem), [
    'endpoint 000000020000 (10.1.0.2/24): it no longer exists in Docker, but it may still be in use; ' +
      'it will be deleted in 3 min unless it reappears',
    'network 000000010000 (10.1.0.0/24): it no longer exists in Docker, but it may still be in use; ' +
      'it will be deleted in 3 min unless it reappears',
  ])
  await later()
  t.deepEqual([contents(store), links.list(), await problems()], [[], [], []])
  t.is(reports().length, 2)
})

test('an object that reappears in Docker is restored, and its grace period restarts', async (t) => {
  const { store, fake, clock, reconciler, twice, problems } = await startReconciler(t, [])
  await twice()
  clock.ms += limits.gracePeriodMs - 1_000
  fake.networks = [alive]
  await reconciler.pass()
  t.deepEqual(await problems(), [])
  fake.networks = []
  clock.ms += limits.confirmMs
  await twice()
  t.is(store.list('endpoint').length, 1)
  t.is((await problems()).length, 2)
})

test('a different engine is not reconciled with until an operator confirms it', async (t) => {
  const world = await startReconciler(t, [alive])
  const { store, fake, deletionGuard, twice, later } = world
  const before = contents(store)
  await twice()
  fake.engine = { id: 'engine-2', swarm: 'none' }
  fake.networks = []
  await later()
  t.deepEqual(contents(store), before)
  t.deepEqual(deletionGuard.problems, [
    { code: 'docker-engine-changed', source: 'docker', networks: 1, endpoints: 1, gone: 2, all: 2 },
  ])
  deletionGuard.confirm('docker')
  await later()
  t.deepEqual([contents(store), deletionGuard.problems], [[], []])
})

test('an engine with a new id is recognized by its networks', async (t) => {
  const { store, fake, deletionGuard, known, twice } = await startReconciler(t, [alive])
  await twice()
  fake.engine = { id: 'engine-2', swarm: 'none' }
  await twice()
  t.deepEqual([deletionGuard.problems, known.is('engine-2')], [[], true])
  t.is(store.list('endpoint').length, 1)
})

test('nothing is deleted without confirmation if Docker lacks most objects', async (t) => {
  const { store, fake, deletionGuard, twice, later } = await startReconciler(t, [])
  await addNetworks(store, [5, 6, 7])
  const before = contents(store)
  fake.networks = [dockerNetwork(dockerId(5), '10.1.0.0/24')]
  await twice()
  await later()
  t.deepEqual(contents(store), before)
  t.like(deletionGuard.problems, [
    {
      code: 'docker-objects-missing',
      counts: [
        { type: 'networks', gone: 3, all: 4 },
        { type: 'endpoints', gone: 1, all: 1 },
      ],
    },
  ])
  deletionGuard.confirm()
  await twice()
  t.deepEqual(contents(store), [`bridge/${dockerId(5)}`, `network/${dockerId(5)}`])
})

test('a pool goes with its network if the links show that its containers are gone', async (t) => {
  for (const attached of [false, true]) {
    const other = { ...dockerNetwork(dockerId(9), '10.9.0.0/24'), driver: 'bridge' }
    const { store, twice } = await startReconciler(t, [other], { attached })
    await store.transact((draft) => {
      draft.put('pool', { id: 'p', space: 's', subnet: '10.1.0.0/24', references: 1 })
      draft.put('address', { id: 'p_10.1.0.2', pool: 'p', address: '10.1.0.2', gateway: false })
    })
    await twice()
    t.deepEqual(
      [store.list('network').length, store.list('pool').length],
      attached ? [1, 1] : [0, 0],
    )
  }
})

test('a pool with allocated addresses gets a grace period', async (t) => {
  const { store, twice, later, problems } = await startReconciler(t, [alive])
  await store.transact((draft) => {
    draft.put('pool', { id: 'p', space: 's', subnet: '10.6.0.0/24', references: 1 })
    draft.put('address', { id: 'p_10.6.0.2', pool: 'p', address: '10.6.0.2', gateway: false })
  })
  await twice()
  t.is(store.list('address').length, 1)
  t.regex(
    (await problems()).map(formatProblem).join(),
    /^pool 10.6.0.0\/24: no Docker network uses it, but/,
  )
  await later()
  t.deepEqual([store.list('pool'), store.list('address')], [[], []])
})

test('Swarm pools are reconciled only with an engine that lists all Swarm networks', async (t) => {
  const { store, fake, twice, later } = await startReconciler(t, [alive])
  await store.transact((draft) => {
    draft.put('pool', { id: 'p', space: 'midonet-global', subnet: '10.6.0.0/24', references: 1 })
  })
  fake.engine = { id: 'engine-1', swarm: 'own' }
  await later()
  t.is(store.list('pool').length, 1)
  fake.engine = { id: 'engine-1', swarm: 'all' }
  await twice()
  t.is(store.list('pool').length, 0)
})

test('an address pending deletion is reallocated on request or when the pool is full', async (t) => {
  const lacking = { ...dockerNetwork(red, '10.1.0.0/24'), ipamDriver: 'midonet' }
  const { store, context, twice, problems } = await startReconciler(t, [lacking])
  const put = (address: string) =>
    store.transact((draft) => {
      const pool = {
        id: 'p',
        space: 's',
        subnet: '10.1.0.0/24',
        range: '10.1.0.0/30',
        references: 1,
      }
      draft.put('pool', pool)
      draft.put('address', { id: `p_${address}`, pool: 'p', address, gateway: false })
    })
  await put('10.1.0.2')
  await put('10.1.0.3')
  await twice()
  t.deepEqual(
    store.list('address').map(({ address }) => address),
    ['10.1.0.2'],
    'the unused address is free again',
  )
  t.is((await problems()).length, 2)
  const allocate = async (Address?: string) =>
    ipamCalls['IpamDriver.RequestAddress']?.(context, { PoolID: 'p', Address, Options: {} })
  const given = async () => [await allocate(), await allocate(), await allocate()]
  t.deepEqual(
    (await given())
      .map((response) => response && 'Address' in response && response.Address)
      .toSorted(),
    ['10.1.0.1/24', '10.1.0.2/24', '10.1.0.3/24'],
  )
  await t.throwsAsync(allocate(), { message: /in use/ })
})

test('a container that appears only in the container list keeps its endpoint', async (t) => {
  const forgetful = { ...alive, endpoints: [] }
  const { store, fake, twice, later, problems } = await startReconciler(t, [forgetful])
  const endpoints = [{ id: first, network: red, networkName: 'red', addresses: ['10.1.0.2'] }]
  fake.containers = [{ id: 'c', name: 'web', labels: {}, image: 'image', endpoints }]
  await later()
  t.deepEqual([store.list('endpoint').length, await problems()], [1, []])
  fake.containers = []
  await twice()
  t.is((await problems()).length, 1)
})

test('a full pool reallocates a single address that is pending deletion', async (t) => {
  const ofBridge = {
    ...dockerNetwork(dockerId(9), '10.9.0.0/24'),
    driver: 'bridge',
    ipamDriver: 'midonet',
  }
  const { store, context, twice } = await startReconciler(t, [alive, ofBridge])
  const all = ['10.9.0.1', '10.9.0.2', '10.9.0.3']
  await store.transact((draft) => {
    const subnet = '10.9.0.0/24'
    draft.put('pool', { id: 'p', space: 's', subnet, range: '10.9.0.0/30', references: 1 })
    for (const address of all)
      draft.put('address', { id: `p_${address}`, pool: 'p', address, gateway: false })
  })
  await twice()
  const call = ipamCalls['IpamDriver.RequestAddress']
  const response = await call?.(context, { PoolID: 'p', Options: {} })
  t.true(response !== undefined && 'Address' in response)
  const left = store.list('address').filter(({ host }) => host === undefined)
  t.deepEqual([store.list('address').length, left.length], [3, 2])
})

test('running containers keep their links if the store loses its endpoints', async (t) => {
  const { store, links, later } = await startReconciler(t, [alive])
  await store.transact((draft) => {
    for (const kind of ['binding', 'endpoint', 'port'] as const) draft.delete(kind, first)
  })
  await later()
  t.not(links.find(link), undefined)
})

test('links unknown to Docker are not deleted if the store lacks most of them', async (t) => {
  const { links, deletionGuard, later } = await startReconciler(t, [alive])
  for (const number of [1, 2, 3, 4]) {
    links.createVeth({
      name: `mn0123456789${number}`,
      peerName: `mp0123456789${number}`,
      mtu: 1500,
    })
    links.take(`mp0123456789${number}`)
  }
  await later()
  t.is(links.list().length, 5)
  t.deepEqual(deletionGuard.problems, [
    { code: 'store-endpoints-missing', source: 'links', gone: 4, all: 5 },
  ])
  deletionGuard.confirm('links')
  await later()
  t.is(links.list().length, 1)
})

test('only an engine that lists all Swarm networks frees or restores a Swarm network', async (t) => {
  const { store, fake, twice } = await startReconciler(t, [alive])
  const id = 'p7ldgz1at1oycs1qk0sx22gy7'
  await store.transact((draft) => {
    const network = draft.get('network', red)
    if (network !== undefined) draft.put('network', { ...network, id, swarm: true, freed: true })
    draft.put('host', { id: 'other', name: 'other' })
    const endpoint = draft.get('endpoint', first)
    draft.put('port', { id: 'far', kind: 'bridge', bridge: red, adminUp: true })
    if (endpoint !== undefined)
      draft.put('endpoint', { ...endpoint, id: 'far', network: id, host: 'other' })
  })
  const has = [alive, { ...dockerNetwork(id, '10.1.0.0/24'), swarm: true }]
  fake.networks = has
  fake.engine = { id: 'engine-1', swarm: 'own' }
  await twice()
  t.true(store.get('network', id)?.freed)
  fake.engine = { id: 'engine-1', swarm: 'all' }
  await twice()
  t.is(store.get('network', id)?.freed, undefined)
  fake.networks = [alive]
  for (const swarm of ['own', 'none'] as const) {
    fake.engine = { id: 'engine-1', swarm }
    await twice()
    t.is(store.get('network', id)?.freed, undefined, swarm)
  }
  fake.engine = { id: 'engine-1', swarm: 'all' }
  await twice()
  t.true(store.get('network', id)?.freed)
  t.is(store.get('endpoint', 'far')?.host, 'other')
})

test('a new use of a subnet or port takes precedence over a pending deletion', async (t) => {
  const others = [5, 6, 7]
  const has = others.map((number) => dockerNetwork(dockerId(number), `10.${number}.0.0/24`))
  const { store, links, context, twice } = await startReconciler(t, has)
  await addNetworks(store, others)
  const [id, container] = [dockerId(8), dockerId(9)]
  await store.transact((draft) => {
    const endpoint = draft.get('endpoint', first)
    if (endpoint !== undefined) draft.put('endpoint', { ...endpoint, publications: [published] })
    const pool = 's_10.1.0.0-24'
    draft.put('pool', { id: pool, space: 's', subnet: '10.1.0.0/24', references: 1 })
    draft.put('address', { id: `${pool}_10.1.0.9`, pool, address: '10.1.0.9', gateway: false })
  })
  await twice()
  const call = async (name: string, body: object) =>
    ({ ...networkCalls, ...ipamCalls })[name]?.(context, JSON.parse(JSON.stringify(body)))
  const create = (subnet: string) =>
    call('NetworkDriver.CreateNetwork', networkBody({ id, subnet }))
  await create('10.2.0.0/24')
  await call('NetworkDriver.CreateEndpoint', endpointBody(id, container, '10.2.0.2/24'))
  await call('NetworkDriver.ProgramExternalConnectivity', portsBody(id, container, [[8080, 80]]))
  t.deepEqual(store.get('endpoint', first)?.publications, [])
  t.truthy(store.get('network', red), 'its subnet is not needed')
  await call('NetworkDriver.DeleteNetwork', { NetworkID: id })
  await create('10.1.0.0/25')
  t.is(store.get('network', red), undefined)
  t.deepEqual(links.list(), [])
  const request = { AddressSpace: 's', Pool: '10.1.0.0/24', Options: {} }
  await call('IpamDriver.RequestPool', request)
  t.deepEqual(store.list('address'), [])
  await call('IpamDriver.RequestPool', request)
  t.deepEqual(
    store.list('pool').map(({ references }) => references),
    [2],
    'the network that was just created is not pending deletion',
  )
})

test('a previously listed network is inspected individually, even if it uses only the IPAM driver', async (t) => {
  const bridge = {
    ...dockerNetwork(dockerId(4), '10.4.0.0/24'),
    driver: 'bridge',
    ipamDriver: 'midonet',
  }
  const { fake, reconciler } = await startReconciler(t, [alive, bridge])
  await reconciler.pass()
  t.deepEqual(fake.expected, [red])
  await reconciler.pass()
  t.deepEqual(fake.expected, [red, bridge.id])
})
