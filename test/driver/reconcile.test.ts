import test from 'ava'
import { findDifferences } from '../../driver/reconcile/diff.ts'
import { limits } from '../../driver/reconcile/reconciler.ts'
import { describeProblems } from '../../problems/index.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'
import { contents, dockerId, dockerNetwork, hostId } from './agent.ts'
import { first, link, red, startReconciler } from './reconcile-world.ts'

const alive = dockerNetwork(red, '10.1.0.0/24', [first])
/** Docker has moved the container's end of the link back to the host. */
const ended = { attached: false }

test('nothing changes if Docker, the store and the links agree', async (t) => {
  const { store, links, twice, reports } = await startReconciler(t, [alive])
  const before = contents(store)
  await twice()
  t.deepEqual(contents(store), before)
  t.is(links.list().length, 1)
  t.deepEqual(reports(), [])
})

test('an orphaned endpoint and its link are removed in the second pass', async (t) => {
  const gone = [dockerNetwork(red, '10.1.0.0/24')]
  const { store, links, clock, reconciler, reports } = await startReconciler(t, gone, ended)
  await reconciler.pass()
  clock.ms += limits.confirmMs - 1
  await reconciler.pass()
  t.is(store.list('endpoint').length, 1)
  clock.ms += 1
  await reconciler.pass()
  t.deepEqual(contents(store), [`bridge/${red}`, `network/${red}`])
  t.deepEqual(links.list(), [])
  t.deepEqual(reports(), [
    'endpoint 000000020000 (10.1.0.2/24): it no longer exists in Docker; removed',
  ])
})

test('an endpoint that a call has just touched is skipped', async (t) => {
  const gone = [dockerNetwork(red, '10.1.0.0/24')]
  const { store, clock, context, twice } = await startReconciler(t, gone, ended)
  context.recent.touch(first)
  await twice()
  t.is(store.list('endpoint').length, 1)
  clock.ms += 20_000
  await twice()
  t.is(store.list('endpoint').length, 0)
})

test('a skipped endpoint does not wait for the next periodic pass', async (t) => {
  const running = new VirtualClock()
  const settings = { ...ended, running }
  const { store, fake, clock, context, reconciler } = await startReconciler(t, [alive], settings)
  await running.advance(limits.passMs - 5_000)
  fake.networks = [dockerNetwork(red, '10.1.0.0/24')]
  context.recent.touch(first)
  await running.advance(20_000)
  t.is(store.list('endpoint').length, 1)
  clock.ms += 20_000
  await running.advance(limits.problemMs + 2 * limits.confirmMs)
  t.is(store.list('endpoint').length, 0)
  const { passes } = reconciler
  await running.advance(limits.passMs)
  t.true(reconciler.passes - passes <= 1, 'the passes are rare again')
})

test('an endpoint that reappears between passes is not removed', async (t) => {
  const { store, fake, clock, reconciler } = await startReconciler(t, [
    dockerNetwork(red, '10.1.0.0/24'),
  ])
  await reconciler.pass()
  fake.networks = [alive]
  clock.ms += limits.confirmMs
  await reconciler.pass()
  fake.networks = [dockerNetwork(red, '10.1.0.0/24')]
  clock.ms += limits.confirmMs
  await reconciler.pass()
  t.is(store.list('endpoint').length, 1)
})

test('an orphaned network is removed with everything on it', async (t) => {
  const { store, links, twice, reports } = await startReconciler(t, [], ended)
  await twice()
  t.deepEqual(contents(store), [])
  t.deepEqual(links.list(), [])
  t.true(
    reports().includes(
      'network 000000010000 (10.1.0.0/24): it no longer exists in Docker; removed',
    ),
  )
})

test('nothing is removed while Docker is unreachable', async (t) => {
  const { store, links, fake, clock, reconciler, problems } = await startReconciler(t, [])
  links.createVeth({ name: 'mn0123456789a', peerName: 'mp0123456789a', mtu: 1500 })
  await reconciler.pass()
  fake.unreachable = true
  for (let pass = 0; pass < 5; pass++) {
    clock.ms += limits.confirmMs
    await reconciler.pass()
  }
  t.is(store.list('endpoint').length, 1)
  t.is(links.list().length, 3)
  t.deepEqual(describeProblems(await problems()), [
    { code: 'docker-sync-failed', message: 'Docker does not respond' },
  ])
  // A difference from before the outage must persist again.
  fake.unreachable = false
  await reconciler.pass()
  t.is(store.list('endpoint').length, 1)
  t.deepEqual(await problems(), [])
})

test('only unused links with MidoNet names are removed', async (t) => {
  const { store, links, twice, reports } = await startReconciler(t, [alive])
  await store.transact((draft) => {
    draft.put('router', { id: 'r', adminUp: true })
    const mac = '02:00:00:00:00:01'
    const addresses = ['169.254.1.2/30']
    draft.put('port', { id: 'up', kind: 'router', router: 'r', adminUp: true, mac, addresses })
    draft.put('binding', { id: 'up', host: hostId, interface: 'mn0000000000b' })
  })
  links.createVeth({ name: 'mn0000000000b', peerName: 'mu0000000000b', mtu: 1500 })
  links.createVeth({ name: 'mn0123456789a', peerName: 'eth7', mtu: 1500 })
  links.createVeth({ name: 'veth0', peerName: 'mp0123456789a', mtu: 1500 })
  links.createVeth({ name: 'mnemonic', peerName: 'veth1', mtu: 1500 })
  await twice()
  t.deepEqual(
    links
      .list()
      .map(({ name }) => name)
      .sort(),
    ['mn0000000000b', link, 'mnemonic', 'mu0000000000b', 'veth1'],
  )
  t.is(reports().length, 2)
})

test('addresses and pools that no Docker network uses are released', async (t) => {
  const pooled = {
    ...alive,
    driver: 'bridge',
    ipamDriver: 'midonet:latest',
    subnets: ['10.5.0.0/24'],
    reserved: ['10.5.0.1', '10.5.0.9'],
    endpoints: [{ id: dockerId(7), container: 'c7', addresses: ['10.5.0.2'] }],
  }
  const { store, twice, later, reports } = await startReconciler(t, [alive, pooled])
  await store.transact((draft) => {
    const put = (pool: string, address: string, gateway = false) =>
      draft.put('address', { id: `${pool}_${address}`, pool, address, gateway })
    draft.put('pool', { id: 'p5', space: 's', subnet: '10.5.0.0/24', references: 1 })
    draft.put('pool', { id: 'p6', space: 's', subnet: '10.6.0.0/24', references: 1 })
    put('p5', '10.5.0.1', true)
    put('p5', '10.5.0.2')
    put('p5', '10.5.0.3')
    put('p5', '10.5.0.9')
    put('p6', '10.6.0.1', true)
  })
  await twice()
  t.is(store.list('address').length, 4, 'a container of another driver may use the address')
  await later()
  t.deepEqual(
    store.list('address').map(({ address }) => address),
    ['10.5.0.1', '10.5.0.2', '10.5.0.9'],
  )
  t.deepEqual(
    store.list('pool').map(({ id }) => id),
    ['p5'],
  )
  t.deepEqual(reports(), [
    'pool 10.6.0.0/24: no Docker network uses it; removed',
    'address 10.5.0.3 of pool 10.5.0.0/24: no Docker endpoint uses it; removed',
  ])
})

test('endpoints of other hosts are ignored', async (t) => {
  const { store, links } = await startReconciler(t, [])
  const found = findDifferences({
    store,
    links: links.list(),
    docker: [dockerNetwork(red, '10.1.0.0/24')],
    host: 'host-2',
    driver: 'midonet',
  })
  t.deepEqual(
    found.map(({ kind }) => kind),
    ['link'],
  )
})

test('a pass follows an event and inspects only its network, and a full pass follows without one', async (t) => {
  const running = new VirtualClock()
  const other = {
    ...dockerNetwork(dockerId(5), '10.5.0.0/24'),
    driver: 'bridge',
    ipamDriver: 'midonet',
  }
  const { fake, reconciler } = await startReconciler(t, [alive, other], { running })
  await running.advance(10_000)
  const { passes } = reconciler
  for (const _ of [1, 2]) fake.emit({ type: 'network', id: red })
  await running.advance(limits.eventMs)
  t.deepEqual([reconciler.passes - passes, fake.unchanged], [1, [other.id]])
  await running.advance(limits.passMs)
  t.deepEqual([reconciler.passes - passes, fake.unchanged], [2, []])
})

test('a network that cannot be inspected loses nothing, and the others are still repaired', async (t) => {
  const broken = {
    ...dockerNetwork(red, '10.1.0.0/24'),
    ipamDriver: 'midonet',
    failure: 'error 500',
  }
  const { store, links, later, reports, problems } = await startReconciler(t, [broken], ended)
  await store.transact((draft) => {
    draft.put('pool', { id: 'p1', space: 's', subnet: '10.1.0.0/24', references: 1 })
    draft.put('address', { id: 'p1_10.1.0.2', pool: 'p1', address: '10.1.0.2', gateway: false })
    draft.put('pool', { id: 'p6', space: 's', subnet: '10.6.0.0/24', references: 1 })
  })
  // A container of the network has this link, but the store has lost its endpoint.
  links.createVeth({ name: 'mn0123456789a', peerName: 'mp0123456789a', mtu: 1500 })
  links.take('mp0123456789a')
  await later()
  t.deepEqual(reports(), ['pool 10.6.0.0/24: no Docker network uses it; removed'])
  t.deepEqual(await problems(), [
    { code: 'docker-inspection-failed', object: `network ${broken.name}`, reason: 'error 500' },
  ])
})
