/** What was refused is remembered: who, to whom, by what, how often; a scan costs no more than a flow. */
import test from 'ava'
import { limits, type Refusal } from '../../forwarder/observe/denials.ts'
import type { RuleAction } from '../../topology/model.ts'
import { frame } from '../packet/frame.ts'
import { put, World } from './world.ts'

const mac = (n: number): string => `02:00:00:00:00:0${n}`

/** Ports 1, 2 and 3 of one bridge; port 2 takes TCP to port 80 only. */
function world(observes = false): World {
  const world = new World()
  const accept: RuleAction = { kind: 'accept' }
  const web = { protocol: { is: 6 }, dstPorts: { is: { first: 80, last: 80 } } }
  world.put(
    put('bridge', { id: 'b', adminUp: true }),
    put('chain', { id: 'to' }),
    put('chain', { id: 'from' }),
    put('chain', { id: 'group', ...(observes && { observes }) }),
    put('rule', {
      ...{ id: 'known', chain: 'from', position: 1, action: accept },
      condition: { flow: { is: 'return' } },
    }),
    put('rule', {
      ...{ id: 'answers', chain: 'to', position: 1, action: accept },
      condition: { flow: { is: 'return' } },
    }),
    put('rule', {
      ...{ id: 'jump', chain: 'to', position: 2, action: { kind: 'jump', chain: 'group' } },
    }),
    put('rule', { id: 'none', chain: 'to', position: 3, action: { kind: 'drop' } }),
    put('rule', { id: 'web', chain: 'group', position: 1, condition: web, action: accept }),
    ...[1, 2, 3].flatMap((n) => [
      put('port', {
        ...{ id: `p${n}`, kind: 'bridge', bridge: 'b', adminUp: true },
        stations: [{ mac: mac(n), addresses: [`10.0.0.${n}`] }],
        ...(n === 2 && { outboundChain: 'to', inboundChain: 'from' }),
      }),
      put('binding', { id: `p${n}`, host: 'host-1', interface: `i${n}` }),
    ]),
  )
  return world
}

function tcp(from: number, to: number, port: number, srcPort = 4000, flags = 0x02): Uint8Array {
  const ends = `src=10.0.0.${from},dst=10.0.0.${to},proto=6,tos=0,ttl=64,frag=no`
  return frame(
    `eth(src=${mac(from)},dst=${mac(to)}),eth_type(0x0800),ipv4(${ends}),tcp(src=${srcPort},dst=${port}),tcp_flags(${flags})`,
  )
}

/** What is told within two seconds. */
function told(world: World): readonly Refusal[] {
  const all: Refusal[] = []
  for (let round = 0; round < 4; round++) {
    world.wait(500)
    all.push(...world.forwarder.takeRefusals())
  }
  return all
}

function sum(refusals: readonly Refusal[]): number {
  return refusals.reduce((total, { packets }) => total + packets, 0)
}

test('a refused connection is told with its rule, and each attempt counts', (t) => {
  const here = world()
  for (let n = 0; n < 5; n++) t.deepEqual(here.send('i1', tcp(1, 2, 22, 4000 + n)), [])
  t.is(here.send('i1', tcp(1, 2, 80)).length, 1)
  const refusals = told(here)
  t.is(sum(refusals), 5)
  const [first] = refusals
  t.like(first, { from: 'p1', src: '10.0.0.1', dst: '10.0.0.2', protocol: 6, port: 22, by: 'none' })
  t.false(first?.isObserved)
  t.is(told(here).length, 0, 'nothing new, nothing told')
})

test('a refused client has a flow of its own, so that the datapath counts for it alone', (t) => {
  const here = world()
  here.send('i1', tcp(1, 2, 22))
  here.send('i3', tcp(3, 2, 22))
  const { upcalls } = here.datapath.counters()
  for (let n = 0; n < 100; n++) here.send('i1', tcp(1, 2, 22, 5000 + n))
  t.is(here.datapath.counters().upcalls, upcalls, 'the agent sees none of them')
  const counts = new Map<string, number>()
  for (const { src, packets } of told(here)) counts.set(src, (counts.get(src) ?? 0) + packets)
  t.deepEqual(
    [...counts],
    [
      ['10.0.0.1', 101],
      ['10.0.0.3', 1],
    ],
  )
})

test('a scan of all ports is told as one, and soon goes by few flows', (t) => {
  const here = world()
  for (let port = 1000; port < 3000; port++) here.send('i1', tcp(1, 2, port))
  const refusals = told(here)
  t.is(sum(refusals), 2000)
  t.true(refusals.length <= 2 * (limits.perPort + 1), `${refusals.length} lines`)
  t.true(refusals.some(({ src, port, packets }) => src === '' && port === 0 && packets > 1900))
  here.send('i3', tcp(3, 2, 22))
  t.true(
    told(here).some(({ src }) => src === '10.0.0.3'),
    'others are told all the same',
  )
})

test('floods, ARP and frames that go nowhere are nothing that was refused', (t) => {
  const here = world()
  const ends = 'src=10.0.0.1,dst=224.0.0.251,proto=17,tos=0,ttl=1,frag=no'
  const mdns = `eth(src=${mac(1)},dst=01:00:5e:00:00:fb),eth_type(0x0800),ipv4(${ends}),udp(src=5353,dst=5353)`
  here.send('i1', frame(mdns))
  t.deepEqual(told(here), [])
})

test('what a group only observes passes, and is told', (t) => {
  const here = world(true)
  t.is(here.send('i1', tcp(1, 2, 22)).length, 1)
  t.is(here.send('i1', tcp(1, 2, 22, 4001)).length, 1)
  t.is(here.send('i1', tcp(1, 2, 80)).length, 1)
  const refusals = told(here)
  t.is(sum(refusals), 2)
  t.like(refusals[0], { isObserved: true, port: 22, by: 'none' })
  // Answers to what the member asks are not what the group would refuse.
  here.send('i2', tcp(2, 1, 443, 7000))
  t.is(here.send('i1', tcp(1, 2, 7000, 443, 0x12)).length, 1)
  t.deepEqual(told(here), [])
  here.put(put('chain', { id: 'group' }))
  t.is(here.send('i1', tcp(1, 2, 22, 4002)).length, 0, 'from now on it refuses')
})

test('a group that observes opens nothing that another one closes by a rule of its own', (t) => {
  const here = world(true)
  here.put(
    put('rule', { id: 'none', chain: 'to', position: 9, action: { kind: 'drop' } }),
    put('rule', { id: 'and', chain: 'to', position: 3, action: { kind: 'jump', chain: 'other' } }),
    put('chain', { id: 'other' }),
    put('rule', { id: 'closed', chain: 'other', position: 1, action: { kind: 'drop' } }),
  )
  t.deepEqual(here.send('i1', tcp(1, 2, 22)), [])
  t.is(here.send('i1', tcp(1, 2, 80)).length, 1)
})

test('a new agent goes on counting by the flows it finds', (t) => {
  const here = world()
  here.send('i1', tcp(1, 2, 22))
  t.is(sum(told(here)), 1)
  here.restart(() => {
    for (let n = 0; n < 3; n++) here.send('i1', tcp(1, 2, 22, 4100 + n))
  })
  for (let n = 0; n < 4; n++) here.send('i1', tcp(1, 2, 22, 4200 + n))
  t.is(sum(told(here)), 4, 'those of the time between are lost')
})
