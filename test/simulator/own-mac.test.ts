/** The topology follows an endpoint whose interface changes its MAC address. */
import test from 'ava'
import { changeMac } from '../../driver/model/endpoint/endpoint.ts'
import { formatMac } from '../../packet/address.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import { host, put, World } from '../forwarder/world.ts'
import { frame } from '../packet/frame.ts'
import { endpoint, putNetwork } from '../topology/fixture.ts'

const [a, b, changed] = ['02:00:00:00:00:0a', '02:00:00:00:00:0b', '02:aa:00:00:00:07'] as const
const broadcast = 'ff:ff:ff:ff:ff:ff'

function worldOfTwo(): World {
  const world = new World()
  world.put(put('bridge', { id: 'red', adminUp: true }))
  for (const [id, mac, address] of [
    ['a', a, '10.1.0.2'],
    ['b', b, '10.1.0.3'],
  ] as const)
    world.put(
      put('port', {
        ...{ id, kind: 'bridge', bridge: 'red', adminUp: true },
        stations: [{ mac, addresses: [address] }],
      }),
      put('binding', { id, host, interface: `if-${id}` }),
    )
  return world
}

/** Sends a neighbour request from an interface. Returns the resulting topology updates. */
function solicit(world: World, from: string, mac: string, sender: string, target: string) {
  const ips = `sip=${sender},tip=${target},op=1,sha=${mac},tha=00:00:00:00:00:00`
  world.send(from, frame(`eth(src=${mac},dst=${broadcast}),eth_type(0x0806),arp(${ips})`))
  return world.forwarder.takeSharedUpdates().flatMap((update) => {
    if (update.kind !== 'changedMac') return []
    const { port, from: old, to } = update.value
    return [`${port} ${formatMac(old)} ${formatMac(to)}`]
  })
}

test('a neighbour request from a new MAC address updates the endpoint', (t) => {
  const world = worldOfTwo()
  t.deepEqual(solicit(world, 'if-a', a, '10.1.0.2', '10.1.0.3'), [])
  t.deepEqual(solicit(world, 'if-a', changed, '10.1.0.2', '10.1.0.3'), [`a ${a} ${changed}`])
  t.deepEqual(
    solicit(world, 'if-a', changed, '10.1.0.2', '10.1.0.2'),
    [`a ${a} ${changed}`],
    'an announcement updates it too',
  )
})

test("an endpoint cannot take another endpoint's IP or MAC address", (t) => {
  const world = worldOfTwo()
  t.deepEqual(solicit(world, 'if-b', changed, '10.1.0.2', '10.1.0.3'), [])
  t.deepEqual(solicit(world, 'if-b', a, '10.1.0.3', '10.1.0.2'), [])
})

test('an endpoint gets the new MAC address unless security groups pin the original', async (t) => {
  const store = await openMemoryStore()
  await store.transact(putNetwork)
  const macs = () => {
    const port = store.get('port', 'web')
    const [station] = port?.kind === 'bridge' ? (port.stations ?? []) : []
    return [store.get('endpoint', 'web')?.mac, station?.mac]
  }
  await store.transact((draft) => changeMac(draft, 'web', a, changed))
  t.deepEqual(macs(), [changed, changed])
  await store.transact((draft) => {
    draft.put('endpoint', endpoint('web', { mac: changed, securityGroups: ['db'] }))
    changeMac(draft, 'web', changed, a)
  })
  t.deepEqual(macs(), [changed, changed])
})
