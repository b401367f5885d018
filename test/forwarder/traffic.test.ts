/** The bounds of the record of traffic that ports share. */
import test from 'ava'
import { limits as denialLimits } from '../../forwarder/observe/denials.ts'
import { limits as lastUpcallLimits } from '../../forwarder/observe/last-upcalls.ts'
import { limits } from '../../forwarder/observe/traffic.ts'
import { jobNetworkName } from '../../names/job.ts'
import { tpDst } from '../../packet/key-fields.ts'
import { frame } from '../packet/frame.ts'
import { FakeSensor } from './fake-sensor.ts'
import { keyOf, put, World } from './world.ts'

const mac = (n: number) => `02:00:00:00:00:${n.toString(16).padStart(2, '0')}`

function packet(from: number, to: number, protocol: number, transport: string): Uint8Array {
  const ends = `src=10.0.0.${from},dst=10.0.0.${to},proto=${protocol},tos=0,ttl=64,frag=no`
  return frame(`eth(src=${mac(from)},dst=${mac(to)}),eth_type(0x0800),ipv4(${ends}),${transport}`)
}

const syn = (from: number, port: number) =>
  packet(from, 1, 6, `tcp(src=4000,dst=${port}),tcp_flags(2)`)

function container(n: number, id = `p${n}`, policy: object = { egress: [] }) {
  const stations = [{ mac: mac(n), addresses: [`10.0.0.${n}`] }]
  const endpoint = {
    id,
    network: 'n',
    host: 'host-1',
    mac: mac(n),
    publications: [],
    policy,
  }
  return [
    put('port', { id, kind: 'bridge', bridge: 'b', adminUp: true, stations, inboundChain: 'list' }),
    put('binding', { id, host: 'host-1', interface: `i${n}` }),
    put('endpoint', endpoint),
  ]
}

/** Builds a bridge whose containers may connect to the ports below 10,000. */
function hostOf(containers = 3) {
  const sensor = new FakeSensor()
  const world = new World({ between: (datapath) => Object.assign(datapath, { sensor }) })
  const condition = { protocol: { is: 6 }, dstPorts: { is: { first: 10_000, last: 65_535 } } }
  world.put(
    put('bridge', { id: 'b', adminUp: true }),
    put('chain', { id: 'list' }),
    put('rule', { id: 'high', chain: 'list', position: 1, condition, action: { kind: 'drop' } }),
    ...Array.from({ length: containers }, (_, at) => container(at + 1)).flat(),
  )
  world.restart()
  const { traffic } = world.forwarder
  const vportOf = (n: number) => world.datapath.ports().find(({ name }) => name === `i${n}`)?.number
  const see = (from: number, port: number, more = {}) =>
    sensor.see(`${from} ${port}`, keyOf(syn(from, port), vportOf(from)), more)
  const seeUdp = (from: number, to: number, src: number, dst: number) => {
    const key = keyOf(packet(from, to, 17, `udp(src=${src},dst=${dst})`), vportOf(from))
    sensor.see(`udp ${from} ${dst}`, key)
  }
  /** Returns the server ports of the UDP connections that the running forwarder has reported. */
  const udpPorts = () => {
    while (world.forwarder.traffic.step(true));
    const routes = world.forwarder.traffic.take(true).flatMap(({ route }) => route ?? [])
    return routes.flatMap(({ sent }) => (sent.protocol === 17 ? sent.dstPort : []))
  }
  const routes = new Map()
  const egressOf = (port: string) =>
    traffic.take(true).flatMap(({ id, route = routes.get(id), connections }) => {
      routes.set(id, route)
      return route.from === port ? `${route.sent.dstPort} x${connections}` : []
    })
  return { world, sensor, traffic, see, seeUdp, udpPorts, egressOf, vportOf }
}

test('a scan does not delay the simulations of another port', (t) => {
  const { traffic, see, egressOf } = hostOf()
  for (let port = 1; port <= 6 * limits.simulations; port++) see(2, port)
  see(3, 443)
  t.true(traffic.step())
  t.deepEqual(egressOf('p3'), ['443 x1'])
})

test("a connection that did not fit into the sensor's queue is found", (t) => {
  const { sensor, traffic, see, egressOf } = hostOf()
  for (let port = 1; port <= sensor.capacity.changed; port++) see(2, port)
  see(3, 443)
  t.false(traffic.catchUpWith(new Set(['p3'])))
  t.deepEqual(egressOf('p3'), ['443 x1'])
  t.deepEqual(
    traffic.takeLosses().map(({ port }) => port),
    [],
  )
})

test('an exceeded quota is a loss of its port alone, and an evicted entry is a loss of all', (t) => {
  const { sensor, traffic, see, seeUdp, udpPorts } = hostOf()
  see(2, 0, { kind: 'overflow' })
  traffic.step()
  t.deepEqual(
    traffic.takeLosses().map(({ port }) => port),
    ['p2'],
  )
  see(3, 443)
  sensor.entries.delete('3 443')
  traffic.step()
  t.deepEqual(
    traffic.takeLosses().map(({ port }) => port),
    [''],
  )
  seeUdp(1, 2, 53, 4000)
  t.deepEqual(udpPorts(), [], 'the request may have been evicted too')
  t.deepEqual(
    traffic.takeLosses().map(({ port }) => port),
    ['p1'],
  )
})

test('packets between two changes of the topology do not keep the verdict from before both', (t) => {
  const { world, traffic, see, egressOf } = hostOf()
  see(3, 443)
  traffic.step()
  t.deepEqual(egressOf('p3'), ['443 x1'])
  world.put(put('rule', { id: 'all', chain: 'list', position: 2, action: { kind: 'drop' } }))
  world.nowMs += 200
  world.put(put('chain', { id: 'unrelated' }))
  see(3, 443, { idleMs: 100 })
  traffic.step(true)
  t.deepEqual(egressOf('p3'), [])
})

test('denied peers are not merged, and a merged entry with a denied sample is a loss', (t) => {
  const { sensor, traffic, see } = hostOf()
  see(2, 443, { kind: 'merged', peers: 900 })
  see(2, 20_000)
  see(3, 20_000, { kind: 'merged' })
  traffic.step()
  t.like(traffic.take(true), [{ merged: { side: 'server', peers: 900 } }])
  t.deepEqual(sensor.unmerged.sort(), ['2 20000', '3 20000'])
  t.deepEqual(
    traffic.takeLosses().map(({ port }) => port),
    ['p3'],
  )
})

test('the last packets of a merged entry whose server has gone are no loss', (t) => {
  const { world, traffic, see } = hostOf()
  see(2, 443, { kind: 'merged' })
  traffic.step()
  for (const kind of ['binding', 'endpoint', 'port'] as const) world.remove(kind, 'p1')
  world.nowMs += 100
  see(2, 443, { kind: 'merged' })
  traffic.step(true)
  t.deepEqual(traffic.takeLosses(), [])
})

test('the servers of an observed container, of a job and of a narrow list are never merged', (t) => {
  const { world, sensor, vportOf } = hostOf()
  const merges = (policy: object, network = 'shop') => {
    world.put(...container(2, 'p2', policy))
    world.put(put('dockerName', { id: 'n', host: 'host-1', names: [network] }))
    return sensor.settings.get(`vport ${vportOf(2)}`)?.mergesServers
  }
  t.true(merges({}))
  t.false(merges({ observes: true }))
  t.false(merges({ egress: ['internet.example.com'] }))
  t.true(merges({ egress: ['internet:443'] }))
  t.false(merges({ egress: ['internet:443'] }, jobNetworkName('0123456789ab')))
})

test('the points of removed ports and of an earlier agent leave the sensor', (t) => {
  const { world, sensor } = hostOf(1)
  const before = sensor.points()
  sensor.setPoint({ kind: 'vport', number: 99 }, { place: 1 })
  world.restart()
  t.deepEqual(sensor.points(), before)
  for (const kind of ['binding', 'endpoint', 'port'] as const) world.remove(kind, 'p1')
  t.deepEqual(sensor.points(), [])
})

test('the last connections and denials of a port are read before it is removed', (t) => {
  const { world, see, egressOf } = hostOf()
  see(3, 443)
  world.send('i3', syn(3, 20_000))
  world.wait(1_000)
  t.deepEqual(egressOf('p3'), ['443 x1'])
  t.like(world.forwarder.takeDenials(), [{ packets: 1 }])
  for (const _ of [1, 2]) {
    see(3, 443)
    world.send('i3', syn(3, 20_000))
  }
  world.remove('binding', 'p3')
  t.deepEqual(egressOf('p3'), ['443 x2'])
  t.like(world.forwarder.takeDenials(), [{ from: 'p3', packets: 2 }])
})

for (const [what, remove] of Object.entries({
  binding: (world: World) => world.remove('binding', 'p3'),
  interface: (world: World) => {
    world.datapath.loseInterface('i3')
    world.forwarder.handleNewLink()
  },
})) {
  test(`an upcall that still waits when its ${what} is removed is recorded`, (t) => {
    const { world, traffic } = hostOf()
    for (let at = 0; at < 300; at++) world.datapath.inject('i2', syn(2, 20_000 + at))
    world.datapath.inject('i3', syn(3, 20_000))
    remove(world)
    world.wait(1_000)
    const denials = world.forwarder.takeDenials().filter(({ from }) => from === 'p3')
    t.like(denials, [{ port: 20_000, packets: 1 }])
    t.deepEqual(
      traffic.takeLosses().map(({ port }) => port),
      [],
    )
  })

  test(`a connection between a change of the topology and the removal of its ${what} is counted`, (t) => {
    const { world, traffic, see, egressOf } = hostOf()
    see(3, 443)
    world.wait(1_000)
    t.deepEqual(egressOf('p3'), ['443 x1'])
    world.put(put('chain', { id: 'unrelated' }))
    world.wait(100)
    see(3, 443)
    remove(world)
    world.remove('endpoint', 'p3')
    t.deepEqual(egressOf('p3'), ['443 x1'])
    t.deepEqual(
      traffic.takeLosses().map(({ port }) => port),
      [],
    )
  })

  test(`too many upcalls that wait when their ${what} is removed are a loss`, (t) => {
    const { world, traffic } = hostOf()
    const count = lastUpcallLimits.rounds * lastUpcallLimits.perRound + 1
    for (let at = 0; at < count; at++) world.datapath.inject('i3', syn(3, 20_000 + at))
    remove(world)
    t.deepEqual(
      traffic.takeLosses().map(({ port }) => port),
      ['p3'],
    )
  })
}

test('a request that its sender drops is recorded, although its receiver would reject it', (t) => {
  const { world, seeUdp } = hostOf()
  const isReply = { flow: { is: 'return' } } as const
  const chain = (id: string, kind: 'accept' | 'drop' | 'reject') => [
    put('chain', { id }),
    put('rule', {
      id: `${id}-replies`,
      chain: id,
      position: 1,
      condition: isReply,
      action: { kind: 'accept' },
    }),
    put('rule', { id: `${id}-rest`, chain: id, position: 2, action: { kind } }),
  ]
  const filter = (n: number, inboundChain: string, outboundChain: string) => {
    const stations = [{ mac: mac(n), addresses: [`10.0.0.${n}`] }]
    const port = { id: `p${n}`, kind: 'bridge', bridge: 'b', adminUp: true } as const
    return put('port', { ...port, stations, inboundChain, outboundChain })
  }
  world.put(
    ...(['accept', 'drop', 'reject'] as const).flatMap((kind) => chain(kind, kind)),
    filter(1, 'accept', 'reject'),
    filter(2, 'drop', 'accept'),
  )
  const send = (from: number, to: number, src: number, dst: number) =>
    world.send(`i${from}`, packet(from, to, 17, `udp(src=${src},dst=${dst})`)).length
  // The request then matches the flow of this reply, and causes no upcall.
  t.deepEqual([send(1, 2, 4000, 53), send(2, 1, 53, 4000), send(2, 1, 5000, 81)], [1, 1, 0])
  seeUdp(2, 1, 5000, 81)
  world.wait(1_000)
  t.like(world.forwarder.takeDenials(), [{ from: 'p2', port: 81, by: 'drop-rest', packets: 1 }])
})

test("a port's denials are counted while other ports fill the shared tables", (t) => {
  const count = denialLimits.flows / denialLimits.perPort + 4
  const { world, traffic } = hostOf(count)
  for (let n = 3; n <= count; n++)
    for (let at = 0; at < denialLimits.perPort; at++) world.send(`i${n}`, syn(n, 20_000 + at))
  for (const _ of [1, 2, 3]) world.send('i2', syn(2, 20_000))
  traffic.catchUpWith(new Set(['p2']))
  t.like(
    world.forwarder.takeDenials().filter(({ from }) => from === 'p2'),
    [{ port: 20_000, packets: 3 }],
  )
  t.deepEqual(
    traffic.takeLosses().map(({ port }) => port),
    [],
  )
})

test('a port that gets the vport and the address of an earlier one has its own denials', (t) => {
  const { world } = hostOf()
  world.send('i3', syn(3, 20_000))
  world.forwarder.takeDenials()
  const batches = ['binding', 'endpoint', 'port'] as const
  const removals = batches.flatMap((kind) => world.topology.remove(kind, 'p3').changes)
  const batch = world.topology.put(...container(3, 'next'))
  world.forwarder.apply({ ...batch, changes: [...removals, ...batch.changes] })
  world.send('i3', syn(3, 20_000))
  t.like(world.forwarder.takeDenials(), [{ from: 'next', packets: 1 }])
})

test('a reconnected container continues its entries, although the sensor does not announce them', (t) => {
  const { world, traffic, see, egressOf } = hostOf()
  see(3, 443)
  traffic.step()
  for (const kind of ['binding', 'endpoint', 'port'] as const) world.remove(kind, 'p3')
  world.put(...container(3, 'next'))
  for (const _ of [1, 2]) {
    see(3, 443)
    traffic.step(true)
    t.deepEqual(egressOf('next'), ['443 x1'])
  }
})

test('the next agent reports packets that the sensor does not announce again', (t) => {
  const { world, sensor, traffic, see } = hostOf()
  see(2, 443)
  traffic.step()
  world.restart()
  see(2, 443)
  world.wait(sensor.requeueMs + 1_000)
  t.like(world.forwarder.traffic.take(true), [{ packets: 1, route: { from: 'p2' } }])
})

test('an entry that is queued during a slow read is followed until the sensor would announce it again', (t) => {
  const { world, sensor, traffic, see, egressOf } = hostOf()
  const { takeChanged } = sensor
  sensor.takeChanged = () => {
    sensor.takeChanged = takeChanged
    world.nowMs += 2_000
    see(3, 443)
    return takeChanged()
  }
  traffic.step()
  world.wait(sensor.requeueMs - 500)
  see(3, 443)
  world.wait(2_000)
  t.deepEqual(egressOf('p3'), ['443 x1', '443 x1'])
})

test('the entries of a removed container are evicted, without a loss', (t) => {
  const { world, sensor, traffic, see } = hostOf()
  for (const from of [2, 3]) see(from, 443)
  traffic.step()
  world.remove('endpoint', 'p3')
  world.wait(limits.departedMs)
  t.is(sensor.entries.size, 2)
  world.wait(2 * limits.departedMs)
  t.deepEqual([...sensor.entries.keys()], ['2 443'])
  t.deepEqual(traffic.takeLosses(), [])
})

test("a denied packet is described from its client's side, or else aggregated", (t) => {
  const { world, sensor } = hostOf()
  world.put(put('rule', { id: 'all', chain: 'list', position: 2, action: { kind: 'drop' } }))
  sensor.hasRequest = (_place, _isOutbound, key) => tpDst(key) === 53
  world.send('i1', packet(1, 2, 17, 'udp(src=53,dst=40000)'))
  world.send('i1', packet(1, 2, 17, 'udp(src=54,dst=40001)'))
  world.send('i1', packet(1, 2, 6, 'tcp(src=80,dst=40002),tcp_flags(16)'))
  t.like(world.forwarder.takeDenials(), [
    { src: '10.0.0.2', dst: '10.0.0.1', port: 53, isReply: true },
    { src: '10.0.0.1', port: 40_001, isReply: undefined },
    { from: 'p1', src: '', port: 0 },
  ])
})
