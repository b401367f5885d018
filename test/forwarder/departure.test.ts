/** The tracked connections of a container whose port is unbound. */
import test from 'ava'
import { frame } from '../packet/frame.ts'
import { host, put, World } from './world.ts'

const mac = (n: number) => `02:00:00:00:00:0${n}`
const endpoint = { id: 'p1', network: 'n', host, mac: mac(1), publications: [] }
const bindingOf = (n: number) => put('binding', { id: `p${n}`, host, interface: `i${n}` })

function datagram(from: number, to: number): Uint8Array {
  const ip = `src=10.0.0.${from},dst=10.0.0.${to},proto=17,tos=0,ttl=64,frag=no`
  const ethernet = `eth(src=${mac(from)},dst=${mac(to)}),eth_type(0x0800)`
  return frame(`${ethernet},ipv4(${ip}),udp(src=400${from},dst=400${to})`)
}

/** Builds a bridge whose first container accepts only replies, and has opened one connection. */
function hostWithConnection() {
  const world = new World()
  const portOf = (n: number) => {
    const stations = [{ mac: mac(n), addresses: [`10.0.0.${n}`] }]
    return { id: `p${n}`, kind: 'bridge', bridge: 'b', adminUp: true, stations } as const
  }
  const rule = (id: string, chain: string, is: 'forward' | 'return') =>
    put('rule', { id, chain, position: 1, condition: { flow: { is } }, action: { kind: 'accept' } })
  world.put(
    put('bridge', { id: 'b', adminUp: true }),
    put('chain', { id: 'egress' }),
    put('chain', { id: 'ingress' }),
    rule('requests', 'egress', 'forward'),
    rule('replies', 'ingress', 'return'),
    put('rule', { id: 'rest', chain: 'ingress', position: 2, action: { kind: 'drop' } }),
    put('port', { ...portOf(1), inboundChain: 'egress', outboundChain: 'ingress' }),
    put('port', portOf(2)),
    put('endpoint', { ...endpoint, interface: 'i1' }),
    bindingOf(1),
    bindingOf(2),
  )
  world.restart()
  world.send('i1', datagram(1, 2))
  return { world, getsReply: () => world.send('i2', datagram(2, 1)).length === 1 }
}

test('the connections of a container that has left are removed without a migration', (t) => {
  const { world, getsReply } = hostWithConnection()
  t.true(getsReply())
  t.is(world.datapath.connections?.count(), 1)
  const unbinding = world.topology.remove('binding', 'p1')
  const batch = world.topology.put(put('endpoint', endpoint))
  world.forwarder.apply({ ...batch, changes: [...unbinding.changes, ...batch.changes] })
  t.is(world.forwarder.topology.state.size, 0)
  t.is(world.datapath.connections?.count(), 0)

  world.put(put('endpoint', { ...endpoint, interface: 'i1' }), bindingOf(1))
  t.false(getsReply())
  world.send('i1', datagram(1, 2))
  t.true(getsReply())
})

test('the connections of a running container survive the repair of its binding', (t) => {
  const { world, getsReply } = hostWithConnection()
  world.remove('binding', 'p1')
  world.put(bindingOf(1))
  t.true(getsReply())
})
