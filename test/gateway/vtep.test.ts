/** Tests of the validation of VTEP settings and of the desired content of a switch's tables. */
import test from 'ava'
import type { Store } from '../../topology/store/store.ts'
import { vtepPortId } from '../../topology/vtep.ts'
import { wantedSwitches } from '../../vtep/desired.ts'
import { addStations, bind, change, macOf, tunnelIp, vtepWorld } from './vtep-world.ts'

function wanted(store: Store, hasReplicationMode = true) {
  const vtep = store.get('vtep', 'sw')
  const [red] = vtep ? wantedSwitches(store, vtep, { tunnelIp, hasReplicationMode }) : []
  if (red === undefined) throw new RangeError('the switch is not bound to a bridge')
  return red
}

test('a switch receives the locations of endpoints, and floods to their hosts', async (t) => {
  const store = await vtepWorld()
  await addStations(store, 'h1', 1)
  await addStations(store, 'h2', 2)
  await addStations(store, 'h3', 3, 1, 'blue')
  const { name, port, macs, floodTo } = wanted(store)
  t.deepEqual([name, port.vni, port.tunnel.replication], ['mn-red', 10_000, 'source_node'])
  t.deepEqual(Object.fromEntries(macs), { [macOf(1)]: '192.0.2.1', [macOf(2)]: '192.0.2.2' })
  t.deepEqual(floodTo, ['192.0.2.1', '192.0.2.2'])
  t.deepEqual(wanted(store, false).floodTo, [`192.0.2.${port.tunnel.proxy.slice(1)}`])
})

test('a host outside the zone is served by the proxy', async (t) => {
  const store = await vtepWorld()
  await addStations(store, 'h1', 1)
  await addStations(store, 'h3', 3)
  await change(store, 'zoneMember', 'z_h3')
  t.is(wanted(store).port.tunnel.replication, 'service_node')
  t.is(wanted(store).macs.get(macOf(3)), '192.0.2.1')
})

test('the proxy stays while its agent runs, and a host without an agent still receives floods', async (t) => {
  const store = await vtepWorld()
  await addStations(store, 'h1', 1)
  await store.transact((draft) => draft.put('vtepPort', wanted(store).port))
  await addStations(store, 'h2', 1)
  t.is(wanted(store).port.tunnel.proxy, 'h1')
  await addStations(store, 'h1', 2)
  await store.transact((draft) => draft.delete('hostAlive', 'h1'))
  t.is(wanted(store).port.tunnel.proxy, 'h2')
  t.deepEqual(wanted(store).floodTo, ['192.0.2.1', '192.0.2.2'])
})

test('a bridge has one VNI on all switches, and a port for each while it is bound', async (t) => {
  const store = await vtepWorld()
  const ports = () =>
    store
      .list('vtepPort')
      .map(({ vtep, bridge, vni }) => `${vtep} ${bridge} ${vni}`)
      .sort()
  await bind(store, 'swp2', 7, 'blue')
  await bind(store, 'swp2', 8, 'red')
  await change(store, 'vtep', 'two', { managementIp: '127.0.0.2', zone: 'z' })
  await change(store, 'vtepBinding', 'b', {
    vtep: 'two',
    physicalPort: 'swp1',
    vlan: 0,
    bridge: 'red',
  })
  await change(store, 'vtepBinding', 'swp1.0')
  t.deepEqual(ports(), ['sw blue 10001', 'sw red 10000', 'two red 10000'])
  await change(store, 'vtep', 'sw')
  t.deepEqual(ports(), ['two red 10000'])
  await change(store, 'bridge', 'red')
  t.deepEqual([ports(), store.list('port'), store.list('vtepBinding')], [[], [], []])
})

test('invalid configurations are rejected with a remedy', async (t) => {
  const store = await vtepWorld()
  const rejects = (message: RegExp, work: Promise<void>) => t.throwsAsync(work, { message })
  const port = vtepPortId('sw', 'red')
  const again = { vtep: 'sw', physicalPort: 'swp1', vlan: 0, bridge: 'blue' }
  await rejects(/VLAN 0 of port swp1 is already bound/, change(store, 'vtepBinding', 'b', again))
  await rejects(/bridge green does not exist/, bind(store, 'swp2', 0, 'green'))
  await rejects(
    /already exists/,
    change(store, 'vtep', 'two', { managementIp: '127.0.0.1', zone: 'z' }),
  )
  await rejects(/VXLAN over IPv4/, change(store, 'tunnelZone', 'z', { encapsulation: 'gre' }))
  await rejects(/delete the bindings of the switch first/, change(store, 'port', port))
  await rejects(
    /connects to a switch/,
    change(store, 'binding', port, { host: 'h1', interface: 'eth1' }),
  )
  await change(store, 'bridge', 'blue', { adminUp: true })
  await rejects(
    /needs 1550 .* h1 has an MTU of 1500; .* MTU of 1450/,
    bind(store, 'swp2', 0, 'blue'),
  )
  t.is(store.list('port').length, 1)
})
