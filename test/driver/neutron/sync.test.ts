/** Late, duplicate and lost Neutron updates, and concurrent changes to the topology. */

import test from 'ava'
import { findUnboundNetworks } from '../../../neutron/physical.ts'
import { collectStatusReport } from '../../../neutron/status-report.ts'
import { formatProblem } from '../../../problems/index.ts'
import { operationsMax } from '../../../topology/store/etcd/message.ts'
import { given, gone, network, openGroup, openSync, port } from './world.ts'

const red = (revision_number: number, mtu: number) =>
  given('networks', 'red', { revision_number, mtu })

test('an earlier revision is ignored unless it was read after the comparison', async (t) => {
  const { store, sync, apply } = await openSync()
  await apply(red(5, 1400), red(5, 1410), red(4, 1300))
  t.is(store.get('bridge', 'red')?.mtu, 1410)
  const [difference] = sync.compare({ networks: { red: 4 } })
  await apply({ ...red(4, 1300), ...difference })
  t.is(store.get('bridge', 'red')?.mtu, 1300)
  await apply(red(6, 1500), { ...red(4, 1300), ...difference })
  t.is(store.get('bridge', 'red')?.mtu, 1500)
})

test('a late update does not restore a deleted object, whose record expires later', async (t) => {
  let nowMs = 0
  const { store, sync, apply } = await openSync(() => nowMs)
  await apply(red(1, 1400), gone('networks', 'red'), red(2, 1400))
  await sync.verify()
  t.deepEqual([store.list('bridge').length, store.list('neutron').length], [0, 1])
  nowMs += 11 * 60_000
  await sync.verify()
  t.deepEqual(store.list('neutron'), [])
})

test('a comparison deletes nothing, and requests no deletions if the list lacks most objects', async (t) => {
  const { store, deletionGuard, sync, apply } = await openSync()
  await apply(...network('red', '10.1.0'), port(1, 'red', '10.1.0.11'))
  const empty = { networks: {}, subnets: {}, ports: {} }
  t.deepEqual(sync.compare(empty), [])
  t.deepEqual(deletionGuard.problems, [
    { code: 'openstack-objects-missing', source: 'neutron', gone: 3, all: 3 },
  ])
  deletionGuard.confirm('neutron')
  t.deepEqual(
    sync.compare(empty).map(({ resource }) => resource),
    ['ports', 'subnets', 'networks'],
  )
  t.truthy(store.get('port', 'p1'))
})

test('a rejected object is reported and does not block other objects', async (t) => {
  const { store, sync, health, apply } = await openSync()
  await apply(red(1, 1400))
  await store.transact((draft) =>
    draft.put('port', { id: 'own', kind: 'bridge', bridge: 'red', adminUp: true }),
  )
  const rejected = await sync.apply([
    gone('networks', 'red'),
    port(1, 'blue', 'no address'),
    ...network('blue', '10.2.0'),
  ])
  t.regex(rejected.p1 ?? '', /fixed_ips\.0\.ip_address/)
  t.like(await health.problems(), [
    { code: 'openstack-object-rejected', object: 'networks:red', more: 1 },
  ])
  t.regex((await health.problems()).map(formatProblem).join(), /in use by port own/)
  t.truthy(store.get('dhcpSubnet', 'blue'))
  await store.transact((draft) => draft.delete('port', 'own'))
  await apply(gone('networks', 'red'), port(1, 'blue', '10.2.0.5'))
  t.deepEqual(await health.problems(), [])
})

test('an invalid DHCP option and an unbound physical network are reported', async (t) => {
  const { store, health, apply } = await openSync()
  const extra_dhcp_opts = ['mtu', 'bootfile-name'].map((opt_name) => ({ opt_name, opt_value: 'x' }))
  await apply(
    ...network('red', '10.1.0', { 'provider:physical_network': 'lan' }),
    port(1, 'red', '10.1.0.11', { extra_dhcp_opts }),
  )
  t.deepEqual(store.list('dhcpHost')[0]?.options, [{ option: 'bootfile-name', value: 'x' }])
  t.regex((await health.problems()).map(formatProblem).join(), /ports:p1: DHCP option "mtu"/)
  t.deepEqual(findUnboundNetworks(store), [{ code: 'physical-network-unbound', network: 'lan' }])
})

test("manual changes are reverted and reported, except a router's AS number", async (t) => {
  const { store, sync, health, apply } = await openSync()
  await apply(openGroup, given('routers', 'edge'))
  const rules = store.list('rule')
  await store.transact((draft) => {
    draft.delete('rule', 'open:ingress-1')
    draft.put('router', { id: 'edge', adminUp: false, asn: 64512 })
  })
  await sync.verify()
  t.deepEqual(store.list('rule'), rules)
  t.like(store.get('router', 'edge'), { adminUp: true, asn: 64512 })
  t.regex(health.repairs[0]?.what ?? '', /security_groups:open \(and 1 more\) was out of sync/)
})

test('a network that arrives after its ports is written within the transaction limit of etcd', async (t) => {
  const { store, apply } = await openSync()
  await apply(
    openGroup,
    ...Array.from({ length: 1_300 }, (_, n) => port(n, 'red', `10.1.${n >> 8}.${n & 255}`)),
  )
  store.watch(({ changes }) => t.true(changes.length <= operationsMax))
  await apply(red(1, 1400))
  t.is(store.list('port').length, 1_300)
})

test("a status is reported while it differs in Neutron, except for another driver's port", async (t) => {
  const { store, apply } = await openSync()
  const status = 'ACTIVE'
  await apply(
    red(1, 1400),
    port(1, 'red', '10.1.0.11', { status }),
    port(2, 'red', '10.1.0.12', { status, 'binding:vif_type': 'hw_veb' }),
  )
  t.deepEqual(collectStatusReport(store).statuses, [
    { resource: 'ports', id: 'p1', status: 'DOWN' },
  ])
  await store.transact((draft) => {
    draft.put('host', { id: 'h1', name: 'h1' })
    draft.put('binding', { id: 'p1', host: 'h1', interface: 'tap1' })
    draft.put('portActive', { id: 'p1', host: 'h1' })
  })
  t.deepEqual(collectStatusReport(store).statuses, [])
})

test('a route whose next hop is a floating IP of the same router does not block the sync', async (t) => {
  const { store, apply } = await openSync()
  const floating = (id: string, floating_ip_address: string) =>
    given('floatingips', id, { floating_network_id: 'out', floating_ip_address, router_id: 'r' })
  const routes = [{ destination: '10.9.0.0/24', nexthop: '10.0.0.7' }]
  await apply(
    ...network('out', '10.0.0'),
    port(1, 'out', '10.0.0.2', { device_owner: 'network:router_gateway', device_id: 'r' }),
    given('routers', 'r', { gw_port_id: 'p1', routes }),
  )
  t.is(store.list('route').length, 2)
  await apply(floating('f1', '10.0.0.7'), floating('f2', '10.0.0.1'))
  t.deepEqual(store.list('route'), [])
})
