/** The uplinks of networks that have no egress, but that their host can reach. */

import test from 'ava'
import { gatewayModeKeys } from '../../topology/host-access.ts'
import { FakeHost } from './fake.ts'
import { openGateway } from './start.ts'
import { deleteNetwork, host, openTopology, putNetwork } from './topology.ts'

const reachable = { host, internal: true, options: { [gatewayModeKeys[4]]: 'nat' } }

test('an internal subnet is routed only while nothing else uses it, and never forces NAT', async (t) => {
  const machine = new FakeHost()
  machine.links.createVeth({ name: 'lan0', peerName: 'lan1', mtu: 1500 })
  machine.links.setRoute({ dst: '10.3.0.0/24', interface: 'lan0', gateway: '192.0.2.9' })
  const store = await openTopology((draft) => {
    putNetwork(draft, 'db', 'r1', '10.1.0.0/24', reachable)
    putNetwork(draft, 'released', 'r2', '10.2.0.0/24', { host, internal: true })
    putNetwork(draft, 'lan', 'r3', '10.3.0.0/24', reachable)
  })
  const gateway = openGateway(t, { store, hostId: host, ...machine.access })
  const routed = async () => {
    await gateway.settled(store.revision)
    const { uplinks } = gateway.ruleInputs().state
    return machine.links.routes().flatMap(({ dst, interface: name }) => {
      const uplink = uplinks.find((uplink) => uplink.interface === name)
      return uplink === undefined ? [] : `${dst} ${uplink.router}`
    })
  }
  t.deepEqual(await routed(), ['10.1.0.0/24 r1'])
  t.deepEqual(await gateway.problems(), [])
  t.false(store.list('route').some(({ dst }) => dst === '0.0.0.0/0'))
  await store.transact((draft) => putNetwork(draft, 'web', 'r4', '10.1.0.0/24', { host }))
  t.deepEqual(await routed(), ['10.1.0.0/24 r4'])
  await store.transact((draft) => deleteNetwork(draft, 'web'))
  t.deepEqual(await routed(), ['10.1.0.0/24 r1'])
  await store.transact((draft) => {
    for (const id of ['db', 'lan']) deleteNetwork(draft, id)
  })
  t.deepEqual(await routed(), [])
  t.deepEqual(store.list('uplink'), [])
})
