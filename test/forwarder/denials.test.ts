/** Recording of denied traffic: source, destination, rule and packet count. A scan costs no more than one flow. */
import test from 'ava'
import { TrafficReports } from '../../core/worker/traffic-reports.ts'
import { type Denial, limits } from '../../forwarder/observe/denials.ts'
import type { RuleAction } from '../../topology/model.ts'
import { frame } from '../packet/frame.ts'
import { FakeSensor } from './fake-sensor.ts'
import { keyOf, put, World, type WorldOptions } from './world.ts'

const mac = (n: number): string => `02:00:00:00:00:0${n}`

/** Builds a bridge with ports 1, 2 and 3. Port 2 accepts only TCP port 80. */
function world(observes = false, options: WorldOptions = {}): World {
  const world = new World(options)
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
      ...{ id: 'replies', chain: 'to', position: 1, action: accept },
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

function udp(from: number, to: number, port: number, srcPort: number): Uint8Array {
  const ends = `src=10.0.0.${from},dst=10.0.0.${to},proto=17,tos=0,ttl=64,frag=no`
  return frame(
    `eth(src=${mac(from)},dst=${mac(to)}),eth_type(0x0800),ipv4(${ends}),udp(src=${srcPort},dst=${port})`,
  )
}

/** Returns the denials that are reported within two seconds. */
function reported(world: World): readonly Denial[] {
  const all: Denial[] = []
  for (let round = 0; round < 4; round++) {
    world.wait(500)
    all.push(...world.forwarder.takeDenials())
  }
  return all
}

function sum(denials: readonly Denial[]): number {
  return denials.reduce((total, { packets }) => total + packets, 0)
}

test('a query gets the denials that wait for the next report', (t) => {
  const here = world()
  const ports: number[] = []
  const reports = new TrafficReports(
    here.forwarder,
    { hasSensor: false, epoch: 1 },
    ({ denials }) => ports.push(...denials.map(({ port }) => port)),
  )
  for (const port of [81, 82]) {
    here.send('i1', tcp(1, 2, port))
    reports.flush()
  }
  t.deepEqual(ports, [81])
  reports.read(undefined)
  t.deepEqual(ports, [81, 82])
})

test('a denied connection is reported with its rule, and each attempt is counted', (t) => {
  const here = world()
  for (let n = 0; n < 5; n++) t.deepEqual(here.send('i1', tcp(1, 2, 22, 4000 + n)), [])
  t.is(here.send('i1', tcp(1, 2, 80)).length, 1)
  const denials = reported(here)
  t.is(sum(denials), 5)
  const [first] = denials
  t.like(first, { from: 'p1', src: '10.0.0.1', dst: '10.0.0.2', protocol: 6, port: 22, by: 'none' })
  t.false(first?.isObserved)
  t.is(reported(here).length, 0, 'there is no report without new denials')
})

test('a request that both ports deny is reported with the rule of its sender', (t) => {
  const here = world()
  here.put(
    put('chain', { id: 'closed' }),
    put('rule', {
      ...{ id: 'own-replies', chain: 'closed', position: 1, action: { kind: 'accept' } },
      condition: { flow: { is: 'return' } },
    }),
    put('rule', { id: 'first', chain: 'closed', position: 2, action: { kind: 'drop' } }),
    put('port', {
      ...{ id: 'p1', kind: 'bridge', bridge: 'b', adminUp: true, inboundChain: 'closed' },
      stations: [{ mac: mac(1), addresses: ['10.0.0.1'] }],
    }),
  )
  t.deepEqual(here.send('i1', tcp(1, 2, 22)), [])
  t.like(reported(here), [{ by: 'first' }])
})

for (const [name, flags] of Object.entries({ reset: 0x04, SYN: 0x02, FIN: 0x01 }))
  test(`a ${name} without ACK that passes as a reply does not hide later denials`, (t) => {
    const here = world()
    t.is(here.send('i2', tcp(2, 1, 443, 40_000)).length, 1)
    t.is(here.send('i1', tcp(1, 2, 40_000, 443, flags)).length, 1)
    for (const srcPort of [5000, 5001]) t.deepEqual(here.send('i1', tcp(1, 2, 40_001, srcPort)), [])
    const denials = reported(here)
    t.like(denials[0], { src: '10.0.0.1', dst: '10.0.0.2', port: 40_001 })
    t.is(sum(denials), 2)
  })

test('each denied client has a separate flow, so that the datapath counts per client', (t) => {
  const here = world()
  here.send('i1', tcp(1, 2, 22))
  here.send('i3', tcp(3, 2, 22))
  const { upcalls } = here.datapath.counters()
  for (let n = 0; n < 100; n++) here.send('i1', tcp(1, 2, 22, 5000 + n))
  t.is(here.datapath.counters().upcalls, upcalls, 'the agent sees none of them')
  const counts = new Map<string, number>()
  for (const { src, packets } of reported(here)) counts.set(src, (counts.get(src) ?? 0) + packets)
  t.deepEqual(
    [...counts],
    [
      ['10.0.0.1', 101],
      ['10.0.0.3', 1],
    ],
  )
})

test('a port scan is reported as one denial and soon needs only a few flows', (t) => {
  const here = world()
  for (let port = 1000; port < 3000; port++) here.send('i1', tcp(1, 2, port))
  const denials = reported(here)
  t.is(sum(denials), 2000)
  t.true(denials.length <= 2 * (limits.perPort + 1), `${denials.length} lines`)
  t.true(denials.some(({ src, port, packets }) => src === '' && port === 0 && packets > 1900))
  here.send('i3', tcp(3, 2, 22))
  t.true(
    reported(here).some(({ src }) => src === '10.0.0.3'),
    'other denials are still reported',
  )
})

test('floods, ARP and undeliverable frames are not denials', (t) => {
  const here = world()
  const ends = 'src=10.0.0.1,dst=224.0.0.251,proto=17,tos=0,ttl=1,frag=no'
  const mdns = `eth(src=${mac(1)},dst=01:00:5e:00:00:fb),eth_type(0x0800),ipv4(${ends}),udp(src=5353,dst=5353)`
  here.send('i1', frame(mdns))
  t.deepEqual(reported(here), [])
})

test('a group in observe mode passes traffic and reports it', (t) => {
  const here = world(true)
  t.is(here.send('i1', tcp(1, 2, 22)).length, 1)
  t.is(here.send('i1', tcp(1, 2, 22, 4001)).length, 1)
  t.is(here.send('i1', tcp(1, 2, 80)).length, 1)
  const denials = reported(here)
  t.is(sum(denials), 2)
  t.like(denials[0], { isObserved: true, port: 22, by: 'none' })
  // The group would not deny replies to the member's requests.
  here.send('i2', tcp(2, 1, 443, 7000))
  t.is(here.send('i1', tcp(1, 2, 7000, 443, 0x12)).length, 1)
  t.deepEqual(reported(here), [])
  here.put(put('chain', { id: 'group' }))
  t.is(here.send('i1', tcp(1, 2, 22, 4002)).length, 0, 'the group now denies the packet')
})

for (const hasReplyFlow of [true, false])
  test(`an observed UDP request is counted once, ${hasReplyFlow ? 'with' : 'without'} a flow for earlier replies`, (t) => {
    const sensor = new FakeSensor()
    const here = world(true, { between: (datapath) => Object.assign(datapath, { sensor }) })
    if (hasReplyFlow) {
      here.send('i2', udp(2, 1, 53, 7000))
      t.is(here.send('i1', udp(1, 2, 7000, 53)).length, 1)
    }
    const request = udp(1, 2, 81, 4000)
    const first = keyOf(request, here.datapath.ports().find(({ name }) => name === 'i1')?.number)
    for (const packets of [1, 2]) {
      t.is(here.send('i1', request).length, 1)
      sensor.see('request', first)
      if (packets > 1) sensor.changed.push('request')
      t.like(reported(here), [{ isObserved: true, src: '10.0.0.1', port: 81, packets: 1 }])
    }
  })

test('a group in observe mode does not override a drop rule of another group', (t) => {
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

test('a denied datagram is counted if another flow takes it from the counting one', (t) => {
  const sensor = new FakeSensor()
  const here = world(false, { between: (datapath) => Object.assign(datapath, { sensor }) })
  const request = udp(1, 2, 81, 4000)
  const key = keyOf(request, here.datapath.ports().find(({ name }) => name === 'i1')?.number)
  here.send('i1', request)
  for (const _ of [1, 2]) {
    sensor.see('request', key)
    sensor.changed.push('request')
    t.is(sum(reported(here)), 1)
  }
})

test('denied connections are still counted after a change of the rules', (t) => {
  const here = world(false, { guard: true })
  for (const position of [20, 21]) {
    here.send('i1', tcp(1, 2, 22))
    t.is(sum(reported(here)), 1)
    here.put(put('rule', { id: 'unreached', chain: 'to', position, action: { kind: 'drop' } }))
    while (here.forwarder.prepare());
  }
})

test('a new agent continues counting from the installed flows', (t) => {
  const here = world()
  here.send('i1', tcp(1, 2, 22))
  t.is(sum(reported(here)), 1)
  here.restart(() => {
    for (let n = 0; n < 3; n++) here.send('i1', tcp(1, 2, 22, 4100 + n))
  })
  for (let n = 0; n < 4; n++) here.send('i1', tcp(1, 2, 22, 4200 + n))
  const denials = reported(here)
  t.is(sum(denials), 4, 'packets between the two agents are not counted')
  t.like(denials, [{ src: '10.0.0.1', dst: '10.0.0.2', protocol: 6, port: 22 }])
})

test('a new agent does not take a wide flow for one connection, although it has both addresses', (t) => {
  const here = world()
  const condition = { src: { is: '10.0.0.1/32' }, dst: { is: '10.0.0.2/32' } }
  here.put(
    put('rule', { id: 'pair', chain: 'group', position: 0, condition, action: { kind: 'drop' } }),
  )
  for (let n = 0; n <= limits.perPort; n++) here.send('i1', tcp(1, 2, 1000 + n))
  here.restart()
  const { upcalls } = here.datapath.counters()
  here.send('i1', tcp(1, 2, 22))
  t.is(here.datapath.counters().upcalls, upcalls)
  t.like(reported(here), [{ src: '', dst: '', protocol: 0, port: 0, by: 'pair', packets: 1 }])
})
