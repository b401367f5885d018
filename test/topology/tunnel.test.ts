/** Tunnel zones, the allocation of tunnel keys, and the overlay MTU. */
import test from 'ava'
import { TopologyError } from '../../topology/error.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Draft, Store } from '../../topology/store/store.ts'
import { bindPort, clusterMtu, overlayMtu } from '../../topology/tunnel.ts'
import { bridgePort } from './fixture.ts'

async function open(): Promise<Store> {
  const store = await openMemoryStore()
  await store.transact((draft) => {
    putHost(draft, 'h1', '192.0.2.1/24', 1500)
    putHost(draft, 'h2', '192.0.2.2/24', 9000)
    draft.put('tunnelZone', { id: 'z', name: 'rack', encapsulation: 'vxlan' })
    draft.put('zoneMember', { id: 'z_h1', zone: 'z', host: 'h1', address: '192.0.2.1' })
    draft.put('bridge', { id: 'br', adminUp: true })
  })
  return store
}

function putHost(draft: Draft, id: string, address: string, mtu: number): void {
  const interfaces = [{ name: 'eth0', mtu, up: true, addresses: [address] }]
  draft.put('host', { id, name: id, interfaces })
}

test('ports get unique tunnel keys, even within one transaction', async (t) => {
  const store = await open()
  await store.transact((draft) => {
    for (let n = 0; n < 500; n++) {
      draft.put('port', bridgePort(`p${n}`))
      bindPort(draft, { id: `p${n}`, host: 'h1', interface: `if${n}` })
    }
  })
  const keys = store.list('binding').map(({ tunnelKey }) => tunnelKey)
  t.is(new Set(keys).size, 500)
  t.true(keys.every((key) => key !== undefined && key >= 1 && key <= 0xff_fffe))
})

test('a port keeps its key when it moves to another host', async (t) => {
  const store = await open()
  await store.transact((draft) => draft.put('port', bridgePort('p')))
  const at = (host: string) =>
    store.transact((draft) => bindPort(draft, { id: 'p', host, interface: 'if0' }))
  const { value: before } = await at('h1')
  const { value: after } = await at('h2')
  t.is(after.tunnelKey, before.tunnelKey)
  t.is(store.get('binding', 'p')?.host, 'h2')
})

test('a duplicate tunnel key is rejected', async (t) => {
  const store = await open()
  const refused = store.transact((draft) => {
    for (const id of ['p', 'q']) {
      draft.put('port', bridgePort(id))
      draft.put('binding', { id, host: 'h1', interface: id, tunnelKey: 7 })
    }
  })
  await t.throwsAsync(refused, {
    instanceOf: TopologyError,
    message: /tunnel key 7 belongs to another port/,
  })
})

test('invalid zones and members are rejected with a remedy', async (t) => {
  const store = await open()
  const refuse = async (work: (draft: Draft) => void, message: RegExp) =>
    t.throwsAsync(store.transact(work), { instanceOf: TopologyError, message })
  const member = (over: object) => (draft: Draft) =>
    draft.put('zoneMember', { id: 'z_h2', zone: 'z', host: 'h2', address: '192.0.2.2', ...over })
  await refuse(member({ address: '192.0.2.1' }), /belongs to another host in zone z/)
  await refuse(member({ address: '127.0.0.1' }), /is not a valid host address/)
  await refuse(member({ address: 'fd00::2' }), /different address family/)
  await refuse(member({ id: 'x' }), /the id must be z_h2/)
  await refuse(member({ zone: 'none', id: 'none_h2' }), /tunnelZone none does not exist/)
  await refuse(
    (draft) => draft.put('tunnelZone', { id: 'g', encapsulation: 'gre', udpPort: 1 }),
    /GRE has no UDP port/,
  )
  await refuse((draft) => draft.delete('tunnelZone', 'z'), /in use by zoneMember z_h1/)
})

test('GRE is rejected on an IPv6 underlay', async (t) => {
  const store = await open()
  const refuse = async (work: (draft: Draft) => void) =>
    t.throwsAsync(store.transact(work), {
      instanceOf: TopologyError,
      message: /GRE supports only IPv4, so use vxlan or geneve/,
    })
  const member = { id: 'g_h1', zone: 'g', host: 'h1', address: 'fd00::1' }
  await store.transact((draft) => draft.put('tunnelZone', { id: 'g', encapsulation: 'gre' }))
  await refuse((draft) => draft.put('zoneMember', member))
  await store.transact((draft) => {
    draft.put('tunnelZone', { id: 'g', encapsulation: 'geneve' })
    draft.put('zoneMember', member)
  })
  await refuse((draft) => draft.put('tunnelZone', { id: 'g', encapsulation: 'gre' }))
})

test('the overlay MTU is the smallest underlay MTU minus the encapsulation overhead', async (t) => {
  const store = await open()
  t.is(overlayMtu(store, 'h1'), 1450)
  t.is(overlayMtu(store, 'h2'), undefined)
  await store.transact((draft) =>
    draft.put('zoneMember', { id: 'z_h2', zone: 'z', host: 'h2', address: '192.0.2.2' }),
  )
  t.is(overlayMtu(store, 'h2'), 8950)
  t.is(clusterMtu(store), 1450)
  await store.transact((draft) => draft.put('tunnelZone', { id: 'z', encapsulation: 'gre' }))
  t.is(overlayMtu(store, 'h1'), 1458)
})

test('ephemeral objects do not prevent deletions', async (t) => {
  const store = await open()
  await store.transact((draft) => {
    draft.put('host', { id: 'h3', name: 'three' })
    draft.put('hostAlive', { id: 'h3', since: '2020-01-01T00:00:00Z' })
  })
  await store.transact((draft) => draft.delete('host', 'h3'))
  t.is(store.get('host', 'h3'), undefined)
})
