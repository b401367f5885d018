/** Tests of tenant routers behind a provider router. */
import test from 'ava'
import { desiredState } from '../../gateway/host/desired.ts'
import { needsPlan, planUplinks } from '../../gateway/uplink/uplink.ts'
import type { Store } from '../../topology/store/store.ts'
import { tenantLink } from '../../topology/uplink.ts'
import { deleteNetwork, host, openTopology, publish, putEndpoint, putNetwork } from './topology.ts'

const plan = (store: Store) => store.transact((draft) => planUplinks(draft, host, []))

/** Creates two tenants with the same subnet behind one provider. */
async function openTenants(): Promise<Store> {
  const store = await openTopology((draft) => {
    draft.put('router', { id: 'edge', adminUp: true })
    putNetwork(draft, 'red', 'r1', '10.1.0.0/24', { provider: 'edge' })
    putNetwork(draft, 'blue', 'r2', '10.1.0.0/24', { provider: 'edge', mtu: 1400 })
    putEndpoint(draft, 'a', 'red', '10.1.0.5/24', [publish('tcp 8080 80')])
    putEndpoint(draft, 'b', 'blue', '10.1.0.5/24', [publish('tcp 8081 80')])
  })
  await plan(store)
  return store
}

test('tenants are linked to the provider, and only the provider has an uplink', async (t) => {
  const store = await openTenants()
  t.deepEqual(
    store.list('uplink').map(({ router }) => router),
    ['edge'],
  )
  const defaults = store.list('route').map(({ router, port }) => [router, port])
  const [uplink] = store.list('uplink')
  t.deepEqual(
    new Map(defaults.map(([router, port]) => [router, port])),
    new Map([
      ['edge', uplink?.id],
      ['r1', tenantLink('r1').id],
      ['r2', tenantLink('r2').id],
    ]),
  )
  const port = store.get('port', tenantLink('r2').id)
  t.like(port, { kind: 'router', router: 'r2', mtu: 1400, peer: tenantLink('r2').peer })
  t.like(store.get('port', tenantLink('r2').peer), { router: 'edge', mtu: 1400 })
  t.false(needsPlan(store, host))
  t.deepEqual(desiredState(store, host).uplinks[0]?.subnets, [], 'no tenant subnet is routed')
})

test('a published port is forwarded through both routers', async (t) => {
  const store = await openTenants()
  const [uplink] = store.list('uplink')
  const at = (chain: string) => store.list('rule').filter((rule) => rule.chain === chain)
  const first = at(`${uplink?.id}-published`).find(({ id }) => id.endsWith('tcp-8080'))
  const [second] = at(`${tenantLink('r1').id}-published`)
  t.like(second, { action: { targets: [{ first: '10.1.0.5', ports: { first: 80, last: 80 } }] } })
  const port = store.get('port', tenantLink('r1').id)
  const inside = port?.kind === 'router' ? port.addresses[0]?.split('/')[0] : undefined
  t.like(first, {
    action: { targets: [{ first: inside, ports: second?.condition?.dstPorts?.is }] },
  })
  t.deepEqual(
    desiredState(store, host).portMappings.map(({ hostPort, port: to }) => [hostPort, to]),
    [
      [8080, 8080],
      [8081, 8081],
    ],
  )
})

test('the link is removed with the last network that uses it', async (t) => {
  const store = await openTenants()
  await store.transact((draft) => {
    draft.delete('endpoint', 'a')
    deleteNetwork(draft, 'red')
  })
  t.true(needsPlan(store, host))
  await plan(store)
  t.is(store.get('port', tenantLink('r1').id), undefined)
  t.is(store.get('port', tenantLink('r1').peer), undefined)
  t.deepEqual(
    store.list('rule').filter(({ id }) => id.startsWith(tenantLink('r1').id)),
    [],
  )
  t.false(needsPlan(store, host))
})

/** Creates a tenant with a unique subnet. */
async function openLoneTenant(): Promise<Store> {
  const store = await openTopology((draft) => {
    draft.put('router', { id: 'edge', adminUp: true })
    putNetwork(draft, 'red', 'r1', '10.1.0.0/24', { provider: 'edge' })
  })
  await plan(store)
  return store
}

/** Returns the ports of a router's default routes. */
const defaultPorts = (store: Store, router: string) =>
  store
    .list('route')
    .filter((route) => route.router === router && route.dst === '0.0.0.0/0')
    .map(({ port }) => port)

test('a tenant with a unique subnet is routed without NAT', async (t) => {
  const store = await openLoneTenant()
  t.false(needsPlan(store, host))
  await store.transact((draft) =>
    putEndpoint(draft, 'a', 'red', '10.1.0.5/24', [publish('tcp 8080 80')]),
  )
  await plan(store)
  t.false(needsPlan(store, host))
  const { uplinks, portMappings } = desiredState(store, host)
  const own = uplinks.find(({ router }) => router === 'r1')
  t.deepEqual(own?.subnets, [{ subnet: '10.1.0.0/24', gateway: '10.1.0.1' }])
  t.deepEqual(defaultPorts(store, 'r1'), [own?.id])
  t.like(portMappings, [{ interface: own?.interface, address: '10.1.0.5', port: 80 }])

  // The tenant keeps its uplink when another tenant with the same subnet appears. The new tenant uses the
  // provider.
  await store.transact((draft) => {
    putNetwork(draft, 'blue', 'r2', '10.1.0.0/24', { provider: 'edge' })
    putEndpoint(draft, 'b', 'blue', '10.1.0.5/24', [publish('tcp 8081 80')])
  })
  await plan(store)
  t.false(needsPlan(store, host))
  t.deepEqual(defaultPorts(store, 'r1'), [own?.id])
  t.deepEqual(defaultPorts(store, 'r2'), [tenantLink('r2').id])
  t.is(desiredState(store, host).portMappings.find(({ port }) => port === 80)?.address, '10.1.0.5')
})

test('a tenant uses its provider for egress if the provider has additional routes', async (t) => {
  const store = await openLoneTenant()
  await store.transact((draft) =>
    draft.put('port', {
      id: 'isp',
      kind: 'router',
      router: 'edge',
      adminUp: true,
      mac: '02:00:00:00:09:01',
      addresses: ['192.0.2.9/24'],
    }),
  )
  t.true(needsPlan(store, host))
  await plan(store)
  t.false(needsPlan(store, host))
  t.deepEqual(defaultPorts(store, 'r1'), [tenantLink('r1').id])
  t.is(desiredState(store, host).uplinks.length, 2, 'the tenant keeps its uplink')
})

test('a provider that is down blocks the egress of its tenants', async (t) => {
  const store = await openLoneTenant()
  await store.transact((draft) => draft.put('router', { id: 'edge', adminUp: false }))
  await plan(store)
  t.deepEqual(defaultPorts(store, 'r1'), [tenantLink('r1').id])
})

test('a tenant behind its provider stays there until it has no containers', async (t) => {
  const store = await openTenants()
  await store.transact((draft) => {
    draft.delete('endpoint', 'b')
    deleteNetwork(draft, 'blue')
  })
  await plan(store)
  t.deepEqual(defaultPorts(store, 'r1'), [tenantLink('r1').id])
  await store.transact((draft) => draft.delete('endpoint', 'a'))
  t.true(needsPlan(store, host))
  await plan(store)
  t.deepEqual(
    defaultPorts(store, 'r1'),
    store.list('uplink').flatMap(({ id, router }) => (router === 'r1' ? [id] : [])),
  )
})

test('a routed container is masqueraded toward a tenant that has the same subnet', async (t) => {
  const store = await openTenants()
  const masqueraded = () => {
    const edge = desiredState(store, host).uplinks.find(({ router }) => router === 'edge')
    return edge?.hairpin.filter((subnet) => subnet.startsWith('10.'))
  }
  t.deepEqual(masqueraded(), [], 'external clients are not masqueraded')
  await store.transact((draft) => {
    putNetwork(draft, 'green', 'r3', '10.1.0.0/24')
    putNetwork(draft, 'other', 'r4', '10.2.0.0/24')
    putEndpoint(draft, 'c', 'green', '10.1.0.9/24', [])
  })
  await plan(store)
  t.deepEqual(masqueraded(), ['10.1.0.0/24'])
  // A second router with that subnet puts it behind NAT, but the running container stays routed.
  await store.transact((draft) => putNetwork(draft, 'twin', 'r5', '10.1.0.0/24'))
  await plan(store)
  t.deepEqual(masqueraded(), ['10.1.0.9/32'])
})
