/** Traces of a request and its reply across hosts. */
import test from 'ava'
import { gateway, mac, plug, vmWorld } from './vm-world.ts'
import { put } from './world.ts'

const ends = 'src=10.2.0.9,dst=10.1.0.5,proto=6,tos=0,ttl=64,frag=no'
const request = (port: number) =>
  `eth(src=${mac(9)},dst=02:00:00:00:e0:02),eth_type(0x0800),ipv4(${ends}),tcp(src=4000,dst=${port})`

test("a round-trip trace applies a remote port's chain to the request and accepts the reply", (t) => {
  const { cluster, vms, client } = vmWorld()
  plug(cluster, 'm', 'red', 'h1')
  const m = vms.add({ port: 'm', mac: mac(1), addresses: ['10.1.0.5'], gateway })
  t.deepEqual(vms.send(client, '10.1.0.5'), ['m'])
  t.deepEqual(vms.send(m, '10.2.0.9'), ['client'])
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
      ...{ id: 'replies', chain: 'from', position: 1, action: { kind: 'accept' } },
      condition: { flow: { is: 'return' } },
    }),
    put('rule', { id: 'mute', chain: 'from', position: 2, action: { kind: 'drop' } }),
    put('port', {
      ...{ id: 'm', kind: 'bridge', bridge: 'red', adminUp: true },
      ...{ inboundChain: 'from', outboundChain: 'to' },
    }),
  )
  const { forwarder } = cluster.host('h3')
  const denied = forwarder.traceRoundTrip('client', request(81))
  t.is(denied.there.outcome, 'forward')
  t.like(denied, { receiver: 'm', arrival: { outcome: 'drop' }, back: undefined })
  t.like(denied.arrival, { reasonCode: 'rule-drop', refusedBy: 'none' })

  const { connections } = forwarder.status()
  const accepted = forwarder.traceRoundTrip('client', request(80))
  t.like(accepted, { receiver: 'm', arrival: { outcome: 'forward' }, back: { outcome: 'forward' } })
  const matched = accepted.back?.typedSteps.find(({ code }) => code === 'rule-match')
  t.like(matched, { chain: { id: 'from' }, rule: 'replies', action: 'accept' })
  t.is(forwarder.status().connections, connections, 'the trace leaves no connection behind')
})
