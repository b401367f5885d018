/** Tests of the underlay address, the default tunnel zone and the host list. */

import test, { type ExecutionContext } from 'ava'
import { formatHosts } from '../../cli/midonet/host-list.ts'
import { followHost, type HostRecordDependencies } from '../../core/host/host.ts'
import { isUnderlay, joinDefaultZone, underlayAddress } from '../../core/host/underlay.ts'
import type { HostEvent, Link } from '../../datapath/link.ts'
import { Emitter } from '../../runtime/emitter.ts'
import type { Host } from '../../topology/model.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import { codesOf, scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'

const host: Host = {
  id: 'h1',
  name: 'one',
  interfaces: [
    { name: 'eth0', mtu: 1500, up: true, addresses: ['192.0.2.7/24', '2001:db8::7/64'] },
    { name: 'eth1', mtu: 9000, up: true, addresses: ['198.51.100.7/25'] },
  ],
}

test('an underlay is an address or a network of either family', (t) => {
  for (const text of ['192.0.2.7', '192.0.2.0/24', '2001:db8::7', '2001:db8::/64'])
    t.true(isUnderlay(text), text)
  for (const text of ['', 'eth0', '192.0.2.0/33', '2001:db8::/129', '192.0.2'])
    t.false(isUnderlay(text))
})

test('the underlay address is the configured address, or the first one in the configured network', (t) => {
  t.is(underlayAddress(host, '192.0.2.0/24'), '192.0.2.7')
  t.is(underlayAddress(host, '198.51.100.7'), '198.51.100.7')
  t.is(underlayAddress(host, '2001:db8::/32'), '2001:db8::7')
  t.is(underlayAddress(host, '203.0.113.0/24'), undefined)
  t.is(underlayAddress({ id: 'h2', name: 'two' }, '192.0.2.0/24'), undefined)
})

test('a host joins the default zone, updates its address, and reports why it cannot join', async (t) => {
  const store = await openMemoryStore()
  const join = (underlay: string) =>
    store.transact((draft) => {
      draft.put('host', host)
      return joinDefaultZone(draft, host, underlay)
    })
  t.is((await join('192.0.2.0/24')).value, undefined)
  t.is(store.get('tunnelZone', 'default')?.encapsulation, 'vxlan')
  t.is(store.get('zoneMember', 'default_h1')?.address, '192.0.2.7')
  const { revision } = store
  await join('192.0.2.0/24')
  t.deepEqual(store.get('zoneMember', 'default_h1')?.address, '192.0.2.7')
  t.is((await join('198.51.100.0/24')).value, undefined)
  t.is(store.get('zoneMember', 'default_h1')?.address, '198.51.100.7')
  t.regex(String((await join('203.0.113.0/24')).value), /no interface has an address in 203/)
  t.true(store.revision > revision)
  await store.transact((draft) => draft.put('tunnelZone', { id: 'default', encapsulation: 'gre' }))
  t.regex(String((await join('2001:db8::/32')).value), /GRE, which requires IPv4/)
})

/** Follows the host h1, whose interface eth0 gets its addresses from `setAddress`. */
async function follow(t: ExecutionContext) {
  const store = await openMemoryStore()
  const clock = new VirtualClock()
  const scope = scopeOf(t, { clock })
  const events = new Emitter<readonly HostEvent[]>()
  let cidrs: readonly string[] = []
  const links: HostRecordDependencies['links'] = {
    list: () => [{ name: 'eth0', mtu: 1500, up: true, mac: '' } as Link],
    addresses: () => cidrs.map((cidr) => ({ interface: 'eth0', cidr })),
    addresses6: () => [],
    watch: (listener) => events.watch(listener),
  }
  await followHost(scope, { store, hostId: 'h1', links, underlay: '192.0.2.0/24' })
  const setAddress = (cidr: string) => {
    cidrs = [cidr]
    events.emit([{ kind: 'address', interface: 'eth0', cidr, isRemoved: false }])
    return clock.advance(5_000)
  }
  const zoneAddress = () => store.get('zoneMember', 'default_h1')?.address
  return { store, scope, clock, setAddress, zoneAddress }
}

test('an underlay address that appears after the start is registered', async (t) => {
  const { store, setAddress, zoneAddress } = await follow(t)
  t.deepEqual([store.get('host', 'h1')?.id, zoneAddress()], ['h1', undefined])
  await setAddress('192.0.2.7/24')
  t.is(zoneAddress(), '192.0.2.7')
  const { revision } = store
  await setAddress('192.0.2.7/24')
  t.is(store.revision, revision, 'an unchanged record is not written again')
})

test('a host record that cannot be written is a problem until it is', async (t) => {
  const { store, scope, setAddress, zoneAddress } = await follow(t)
  const { transact } = store
  store.transact = () => Promise.reject(new Error('the write fails'))
  await setAddress('192.0.2.7/24')
  t.deepEqual(await codesOf(scope), ['task-failed'])
  store.transact = transact
  await scope.health.check()
  t.deepEqual([await codesOf(scope), zoneAddress()], [[], '192.0.2.7'])
})

test('hosts are listed with their state, ports and zones', (t) => {
  const text = formatHosts({
    hosts: [host, { id: 'h2', name: 'another' }],
    zones: [{ id: 'default', name: 'default', encapsulation: 'vxlan' }],
    members: [{ id: 'default_h1', zone: 'default', host: 'h1', address: '192.0.2.7' }],
    bindings: [{ id: 'p', host: 'h1', interface: 'eth9' }],
    alive: new Set(['h1']),
  })
  t.is(
    text,
    [
      'HOST  NAME     AGENT  PORTS  TUNNEL ZONES',
      'h2    another  down   0      -',
      'h1    one      alive  1      default 192.0.2.7',
    ].join('\n'),
  )
})

test('a host restores the records that a copy has written, and reports a lasting contest', async (t) => {
  const { store, scope, clock, setAddress, zoneAddress } = await follow(t)
  await setAddress('192.0.2.7/24')
  const own = store.get('host', 'h1')
  for (const codes of [[], [], ['host-id-shared']]) {
    await store.transact((draft) => {
      draft.put('host', { id: 'h1', name: 'copy' })
      draft.put('zoneMember', {
        id: 'default_h1',
        zone: 'default',
        host: 'h1',
        address: '192.0.2.8',
      })
      draft.put('hostAlive', { id: 'h1', since: new Date(0).toISOString() })
    })
    await clock.advance(5_000)
    t.deepEqual(
      [store.get('host', 'h1'), zoneAddress(), await codesOf(scope)],
      [own, '192.0.2.7', codes],
    )
  }
  await clock.advance(60_000)
  t.deepEqual(await codesOf(scope), [])
})
