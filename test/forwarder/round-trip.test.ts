/** A packet and its answer, traced over hosts. */
import test from 'ava'
import { gateway, mac, machineWorld, plug } from './machine-world.ts'
import { put } from './world.ts'

const ends = 'src=10.2.0.9,dst=10.1.0.5,proto=6,tos=0,ttl=64,frag=no'
const question = (port: number) =>
  `eth(src=${mac(9)},dst=02:00:00:00:e0:02),eth_type(0x0800),ipv4(${ends}),tcp(src=4000,dst=${port})`

test('the port of another host refuses by its own chain, and lets answers out', (t) => {
  const { cluster, machines, client } = machineWorld()
  plug(cluster, 'm', 'red', 'h1')
  const m = machines.add({ port: 'm', mac: mac(1), addresses: ['10.1.0.5'], gateway })
  t.deepEqual(machines.send(client, '10.1.0.5'), ['m'])
  t.deepEqual(machines.send(m, '10.2.0.9'), ['client'])
  const web = {
    ...{ protocol: { is: 6 }, dstPorts: { is: { first: 80, last: 80 } } },
    flow: { is: 'forward' },
  } as const
  cluster.put(
    put('chain', { id: 'to' }),
    put('chain', { id: 'from' }),
    put('rule', {
      id: 'web',
      chain: 'to',
      position: 1,
      condition: web,
      action: { kind: 'accept' },
    }),
    put('rule', { id: 'none', chain: 'to', position: 2, action: { kind: 'drop' } }),
    put('rule', {
      ...{ id: 'answers', chain: 'from', position: 1, action: { kind: 'accept' } },
      condition: { flow: { is: 'return' } },
    }),
    put('rule', { id: 'mute', chain: 'from', position: 2, action: { kind: 'drop' } }),
    put('port', {
      ...{ id: 'm', kind: 'bridge', bridge: 'red', adminUp: true },
      ...{ inboundChain: 'from', outboundChain: 'to' },
    }),
  )
  const { forwarder } = cluster.host('h3')
  const refused = forwarder.traceConversation('client', question(81))
  t.is(refused.there.outcome, 'forward')
  t.like(refused, { receiver: 'm', arrival: { outcome: 'drop' }, back: undefined })
  t.like(refused.arrival, { reasonCode: 'rule-drop', refusedBy: 'none' })

  const { connections } = forwarder.status()
  const answered = forwarder.traceConversation('client', question(80))
  t.like(answered, { receiver: 'm', arrival: { outcome: 'forward' }, back: { outcome: 'forward' } })
  const matched = answered.back?.typedSteps.find(({ code }) => code === 'rule-match')
  t.like(matched, { chain: { id: 'from' }, rule: 'answers', action: 'accept' })
  t.is(forwarder.status().connections, connections, 'nothing of it stays')
})
