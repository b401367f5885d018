/** The hosts that build an uplink for a router, and the link addresses of uplinks on several hosts. */
import test from 'ava'
import { desiredState } from '../../gateway/host/desired.ts'
import { toCidr } from '../../gateway/uplink/link.ts'
import { needsPlan, planUplinks } from '../../gateway/uplink/uplink.ts'
import type { Draft, Store } from '../../topology/store/store.ts'
import { host, openTopology, putEndpoint, putNetwork, putVip } from './topology.ts'

const other = 'host2'

function openHosts(work: (draft: Draft) => void): Promise<Store> {
  return openTopology((draft) => {
    for (const id of [other, 'host3']) draft.put('host', { id, name: id })
    draft.put('router', { id: 'edge', adminUp: true })
    work(draft)
  })
}

/** Applies a change, lets both hosts plan, and returns the routers of the local host's uplinks. */
async function routersAfter(store: Store, work: (draft: Draft) => void = () => {}) {
  await store.transact(work)
  for (const id of [other, host]) await store.transact((draft) => planUplinks(draft, id, []))
  return store
    .list('uplink')
    .flatMap((uplink) => (uplink.host === host ? uplink.router : []))
    .sort()
}

test("a host builds no uplink for another host's network, and routes a subnet that only that host repeats", async (t) => {
  const store = await openHosts((draft) => {
    putNetwork(draft, 'red', 'r1', '10.1.0.0/24', { host })
    putNetwork(draft, 'blue', 'r2', '10.1.0.0/24', { host: other })
    putNetwork(draft, 'green', 't1', '10.2.0.0/24', { host: other, provider: 'edge' })
  })
  t.deepEqual(await routersAfter(store), ['r1'])
  t.deepEqual(desiredState(store, host).uplinks[0]?.subnets, [
    { subnet: '10.1.0.0/24', gateway: '10.1.0.1' },
  ])
  t.false(needsPlan(store, host) || needsPlan(store, 'host3'))
})

test('a Swarm network has uplinks on the hosts of its tasks, and on all hosts while it publishes a port', async (t) => {
  const store = await openHosts((draft) =>
    putNetwork(draft, 'red', 'r1', '10.1.0.0/24', { swarm: true }),
  )
  t.deepEqual(await routersAfter(store), [])
  t.deepEqual(
    await routersAfter(store, (draft) => putEndpoint(draft, 'a', 'red', '10.1.0.5/24', [])),
    ['r1'],
  )
  t.deepEqual(await routersAfter(store, (draft) => draft.delete('endpoint', 'a')), [])
  t.deepEqual(
    await routersAfter(store, (draft) => putVip(draft, 'r1', [{ hostPort: 80, port: 80 }])),
    ['r1'],
  )
  t.is(store.list('uplink').length, 2)
  t.deepEqual(await routersAfter(store, (draft) => putVip(draft, 'r1', undefined)), [])
})

test('a Swarm tenant with a unique subnet stays routed while it has no tasks', async (t) => {
  const start = (draft: Draft) => putEndpoint(draft, 'a', 'red', '10.1.0.5/24', [])
  const store = await openHosts((draft) =>
    putNetwork(draft, 'red', 't1', '10.1.0.0/24', { swarm: true, provider: 'edge' }),
  )
  t.deepEqual(await routersAfter(store, start), ['edge', 't1'])
  t.deepEqual(await routersAfter(store, (draft) => draft.delete('endpoint', 'a')), ['t1'])
  t.deepEqual(await routersAfter(store, start), ['edge', 't1'])
})

test("a port that is bound to a host gives it an uplink, and a user's route keeps that uplink", async (t) => {
  const store = await openHosts((draft) => {
    putNetwork(draft, 'red', 'r1', '10.1.0.0/24', { host: other })
    draft.put('port', { id: 'vm', kind: 'bridge', bridge: 'red', adminUp: true })
    draft.put('binding', { id: 'vm', host, interface: 'tap0' })
  })
  t.deepEqual(await routersAfter(store), ['r1'])
  const port = store.list('uplink').find((uplink) => uplink.host === host)?.id
  const unbind = (draft: Draft) => {
    draft.put('route', {
      id: 'pinned',
      router: 'r1',
      src: '0.0.0.0/0',
      dst: '198.51.100.0/24',
      action: 'port',
      port,
      weight: 1,
    })
    draft.delete('binding', 'vm')
  }
  t.deepEqual(await routersAfter(store, unbind), ['r1'])
  t.deepEqual(await routersAfter(store, (draft) => draft.delete('route', 'pinned')), [])
})

/** The prefixes that leave only 169.254.4.0/29 of the pool, which is two link subnets. */
const taken = ['128.0/17', '64.0/18', '32.0/19', '16.0/20', '8.0/21', '6.0/23', '5.0/24']
  .concat(['4.128/25', '4.64/26', '4.32/27', '4.16/28', '4.8/29'])
  .map((rest) => toCidr(`169.254.${rest}`))

/** Two hosts with a shared router and a private router each. */
function putFourUplinks(draft: Draft): void {
  putNetwork(draft, 'shop', 'r0', '10.7.0.0/24', { host })
  const shop = draft.get('network', 'shop')
  if (shop !== undefined) draft.put('network', { ...shop, id: 'shop2', host: other })
  for (const id of [host, other]) planUplinks(draft, id, taken)
  putNetwork(draft, 'red', 'r1', '10.1.0.0/24', { host })
  putNetwork(draft, 'blue', 'r2', '10.2.0.0/24', { host: other })
  for (const id of [host, other]) planUplinks(draft, id, taken)
}

test('uplinks share a link subnet if they share neither host nor router', async (t) => {
  const store = await openHosts(putFourUplinks)
  const uplinks = store.list('uplink')
  for (const key of ['host', 'router'] as const)
    t.is(new Set(uplinks.map((uplink) => `${uplink[key]} ${uplink.hostAddress}`)).size, 4, key)
  const described = desiredState(store, host).uplinks
  const [shared, own] = ['r0', 'r1'].map((name) => described.find(({ router }) => router === name))
  // The shared router would send its replies to the private router's clients to the other host.
  t.true(
    shared?.hairpin.some(
      (subnet) => toCidr(subnet).address + 1 === toCidr(own?.hostCidr ?? '').address,
    ),
  )
})
