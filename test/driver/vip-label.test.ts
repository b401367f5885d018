/** The pools of the VIP label over time, and beside agents and load balancers that were there before. */
import test from 'ava'
import { limits } from '../../driver/balance/membership.ts'
import { attachBalancers } from '../../driver/model/network/balancer.ts'
import { deleteNetwork } from '../../driver/model/network/network.ts'
import { hostId } from './agent.ts'
import { ContainerWorld } from './container-world.ts'

const labels = { vip: 'api', 'org.midonet.vip.publish': '80:8080' }
const conditionsOf = ({ store }: ContainerWorld) =>
  store.list('poolMember').map(({ unready = 'ready' }) => unready)
const vipOf = ({ store }: ContainerWorld) => store.list('vip')[0]

test('a member is stored in Join, and serves once its container runs', async (t) => {
  const world = await ContainerWorld.start(t)
  await world.create('web', { labels })
  await world.joinAll('web')
  await world.clock.advance(5_000)
  t.deepEqual(conditionsOf(world), ['starting'])
  t.deepEqual(vipOf(world)?.published, [{ hostPort: 80, port: 8080 }])
  world.finishStart('web')
  await world.clock.advance(100)
  t.deepEqual(conditionsOf(world), ['ready'])
  const { revision } = world.store
  await world.startAgent()
  await world.clock.advance(120_000)
  t.is(world.store.revision, revision, 'a settled member is not written again')
})

test('a container that Join cannot identify becomes a member when Docker responds', async (t) => {
  const world = await ContainerWorld.start(t, { hasFiles: false })
  await world.create('web', { labels })
  world.fake.hang()
  await world.start('web')
  t.deepEqual(conditionsOf(world), [])
  await world.respond()
  t.deepEqual(conditionsOf(world), ['ready'])
})

test('a drain outlasts the agent, and ends after the stop timeout', async (t) => {
  const world = await ContainerWorld.start(t)
  await world.run('web', { labels })
  await world.clock.advance(100)
  world.signal('web', 15)
  await world.clock.advance(0)
  t.deepEqual(conditionsOf(world), ['stopping'])
  await world.startAgent()
  await world.clock.advance(9_000)
  t.deepEqual(conditionsOf(world), ['stopping'])
  await world.clock.advance(3_000)
  t.deepEqual(conditionsOf(world), ['ready'])
})

test('an empty pool is unpublished at once, and deleted later with its load balancer', async (t) => {
  const world = await ContainerWorld.start(t)
  await world.run('web', { labels })
  const { address } = vipOf(world) ?? {}
  await world.stop('web')
  t.like(vipOf(world), { address, published: undefined })
  await world.clock.advance(limits.emptyMs - 1_000)
  t.is(vipOf(world)?.address, address)
  await world.clock.advance(2_000)
  t.deepEqual([world.store.list('vip'), world.store.list('loadBalancer')], [[], []])
  await world.start('web')
  t.is(vipOf(world)?.address, address)
})

test('the empty pools are bounded', async (t) => {
  const world = await ContainerWorld.start(t)
  for (let at = 0; at < limits.emptyPools + 3; at++) {
    await world.run(`job${at}`, { labels: { vip: `job${at}` } })
    await world.remove(`job${at}`)
  }
  const names = world.store.list('balancerPool').map(({ label }) => label?.name)
  t.is(names.length, limits.emptyPools)
  t.false(names.includes('job0'))
})

test('a running agent of the latest release is named in the refusal', async (t) => {
  const world = await ContainerWorld.start(t)
  await world.store.transact((draft) => {
    draft.put('host', { id: 'old', name: 'h2' })
    draft.put('hostAlive', { id: 'old', since: new Date().toISOString() })
  })
  await t.throwsAsync(world.run('web', { labels }), {
    message: /label org.midonet.vip .*version 0.3.0 on host h2 cannot read; upgrade all hosts/,
  })
  t.deepEqual(world.store.list('balancerPool'), [])
  const follow = world.store.transact((draft) => {
    draft.put('loadBalancer', { id: 'lb', adminUp: true })
    draft.put('balancerPool', { id: 'p', loadBalancer: 'lb', adminUp: true })
    const member = { pool: 'p', address: '10.1.0.2', port: 80, weight: 1, adminUp: true }
    draft.put('poolMember', { id: 'm', ...member, container: 'web' })
  })
  await t.throwsAsync(follow, { message: /on host h2 .*until then write address 10.1.0.2/ })
})

test("a user's load balancer that waits for the network takes the label's pools over", async (t) => {
  const world = await ContainerWorld.start(t)
  await world.run('web', { labels })
  const awaitedNetwork = { host: hostId, name: 'red' }
  await world.store.transact((draft) =>
    draft.put('loadBalancer', { id: 'own', awaitedNetwork, adminUp: true }),
  )
  const { network = '' } = world.endpointOf('web') ?? {}
  await attachBalancers(world.store, hostId, new Map([[network, 'red']]))
  await world.clock.advance(1_000)
  t.deepEqual(world.store.list('loadBalancer'), [{ id: 'own', router: network, adminUp: true }])
  t.is(vipOf(world)?.loadBalancer, 'own')
  t.deepEqual(conditionsOf(world), ['ready'])
})

test('a member follows a container of a CNI runtime, which Docker does not list', async (t) => {
  const world = await ContainerWorld.start(t)
  await world.run('pod')
  const original = world.endpointOf('pod')
  if (original === undefined) return t.fail()
  const cni = { container: 'pod', interface: 'eth0', netns: '/run/netns/pod', addresses: [] }
  world.fake.containers = []
  world.fake.emit({ type: 'any' })
  await world.store.transact((draft) => {
    draft.put('endpoint', { ...original, cni })
    draft.put('dockerName', { id: original.id, host: hostId, names: ['pod'] })
    draft.put('loadBalancer', { id: 'lb', router: original.network, adminUp: true })
    draft.put('balancerPool', { id: 'p', loadBalancer: 'lb', adminUp: true })
    const member = { pool: 'p', address: '10.1.0.200', port: 80, weight: 1, adminUp: true }
    draft.put('poolMember', { id: 'm', ...member, container: 'pod', unready: 'stopped' })
  })
  await world.clock.advance(2_000)
  t.like(world.store.get('poolMember', 'm'), { endpoint: original.id, unready: undefined })
})

test("a user's pool in a generated load balancer outlives the network", async (t) => {
  const world = await ContainerWorld.start(t)
  await world.run('web', { labels })
  const { loadBalancer = '' } = vipOf(world) ?? {}
  const { network = '' } = world.endpointOf('web') ?? {}
  const own = { id: 'own', loadBalancer, adminUp: true }
  await world.store.transact((draft) => draft.put('balancerPool', own))
  await world.store.transact((draft) => deleteNetwork(draft, network))
  t.deepEqual(world.store.list('balancerPool'), [own])
})
