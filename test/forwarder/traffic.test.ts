/** The bounds of the record of traffic that ports share. */
import test from 'ava'
import type { SeenTraffic, Sensor } from '../../datapath/datapath.ts'
import { limits as denialLimits } from '../../forwarder/observe/denials.ts'
import { limits as lastUpcallLimits } from '../../forwarder/observe/last-upcalls.ts'
import { limits } from '../../forwarder/observe/traffic.ts'
import { MemoryDatapath } from '../datapath/memory-datapath.ts'
import { memoryWorld } from '../datapath/memory-world.ts'
import * as frames from '../isolation/frames.ts'
import { endpointAt, Site, type SiteEndpoint } from '../isolation/site.ts'
import { frameOf } from '../isolation/talk.ts'
import { frame } from '../packet/frame.ts'
import { keyOf, put, World } from './world.ts'

/** A sensor with the kernel's bounded queue, whose entries a test creates. */
class FakeSensor implements Sensor {
  readonly requeueMs = 5_000
  readonly capacity = { entries: 16_384, changed: 256 }
  readonly entries = new Map<string, SeenTraffic>()
  readonly #changed: string[] = []
  #created = 0

  see(id: string, first: Uint32Array, isOverflow = false): void {
    const { packets = 0, generation = this.#created++ } = this.entries.get(id) ?? {}
    const count = packets + 1
    // A reader that is interrupted between two entries measures a greater age for the second one.
    const times = { generation, ageMs: generation / 1000, idleMs: 0 }
    this.entries.set(id, { id, first, packets: count, connections: count, isOverflow, ...times })
    if (count === 1 && this.#changed.length < this.capacity.changed) this.#changed.push(id)
  }

  takeChanged = () => this.#changed.shift()
  read = (id: string) => this.entries.get(id)
  list = () => this.entries.values()
  remove = (id: string) => void this.entries.delete(id)
}

const mac = (n: number) => `02:00:00:00:00:${n.toString(16).padStart(2, '0')}`

function packet(from: number, to: number, protocol: number, transport: string): Uint8Array {
  const ends = `src=10.0.0.${from},dst=10.0.0.${to},proto=${protocol},tos=0,ttl=64,frag=no`
  return frame(`eth(src=${mac(from)},dst=${mac(to)}),eth_type(0x0800),ipv4(${ends}),${transport}`)
}

const syn = (from: number, port: number) =>
  packet(from, 1, 6, `tcp(src=4000,dst=${port}),tcp_flags(2)`)

function container(n: number, id = `p${n}`) {
  const stations = [{ mac: mac(n), addresses: [`10.0.0.${n}`] }]
  const endpoint = {
    id,
    network: 'n',
    host: 'host-1',
    mac: mac(n),
    publications: [],
    policy: { egress: [] },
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
  const see = (from: number, port: number, isOverflow = false) =>
    sensor.see(`${from} ${port}`, keyOf(syn(from, port), vportOf(from)), isOverflow)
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
  const egressOf = (port: string) =>
    traffic
      .take(true)
      .flatMap(({ egress }) =>
        egress?.from === port ? `${egress.sent.dstPort} x${egress.connections}` : [],
      )
  return { world, sensor, traffic, see, seeUdp, udpPorts, egressOf }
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
  t.deepEqual(traffic.takeCoverage().losses, [])
})

test('UDP replies are not taken for connections after a restart', (t) => {
  const { world, seeUdp, udpPorts } = hostOf()
  const lookUp = (clientPort: number) => {
    seeUdp(2, 1, clientPort, 53)
    seeUdp(1, 2, 53, clientPort)
  }
  lookUp(4000)
  world.restart()
  lookUp(4001)
  t.deepEqual(udpPorts(), [53])
})

test("a UDP reply is not taken for a connection if its request did not fit into the sensor's queue", (t) => {
  const { sensor, see, seeUdp, udpPorts } = hostOf()
  for (let port = 1; port <= sensor.capacity.changed; port++) see(3, port)
  seeUdp(2, 1, 4000, 53)
  // The reader makes room for the reply.
  const { takeChanged } = sensor
  sensor.takeChanged = () => {
    sensor.takeChanged = takeChanged
    const id = takeChanged()
    seeUdp(1, 2, 53, 4000)
    return id
  }
  t.deepEqual(udpPorts(), [53])
})

test('an exceeded quota is a loss of its port alone, and an evicted entry is a loss of all', (t) => {
  const { sensor, traffic, see } = hostOf()
  see(2, 0, true)
  traffic.step()
  t.deepEqual(traffic.takeCoverage().losses, ['p2'])
  t.true(traffic.isIncomplete)
  see(3, 443)
  sensor.entries.delete('3 443')
  traffic.step()
  t.deepEqual(traffic.takeCoverage().losses, ['p1', 'p2', 'p3'])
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
    t.deepEqual(traffic.takeCoverage().losses, [])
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
    t.deepEqual(traffic.takeCoverage().losses, [])
  })

  test(`too many upcalls that wait when their ${what} is removed are a loss`, (t) => {
    const { world, traffic } = hostOf()
    const count = lastUpcallLimits.rounds * lastUpcallLimits.perRound + 1
    for (let at = 0; at < count; at++) world.datapath.inject('i3', syn(3, 20_000 + at))
    remove(world)
    t.deepEqual(traffic.takeCoverage().losses, ['p3'])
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
  t.deepEqual(traffic.takeCoverage().losses, [])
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
  t.false(traffic.isIncomplete)
})

/** Builds a host on which the first container cannot send UDP, and port 5353 of the third leads to its port 53. */
function hostWithSilentServer() {
  const host = hostOf()
  const udp = { protocol: { is: 17 } }
  host.world.put(
    put('rule', {
      id: 'silent',
      chain: 'list',
      position: 2,
      condition: { ...udp, inPorts: { is: ['p1'] } },
      action: { kind: 'drop' },
    }),
    put('rule', {
      id: 'forward',
      chain: 'list',
      position: 3,
      condition: { ...udp, dstPorts: { is: { first: 5353, last: 5353 } } },
      action: {
        kind: 'dnat',
        verdict: 'accept',
        targets: [{ first: '10.0.0.1', last: '10.0.0.1', ports: { first: 53, last: 53 } }],
      },
    }),
  )
  const denyReply = () => {
    host.seeUdp(1, 2, 53, 40_000)
    host.world.send('i1', packet(1, 2, 17, 'udp(src=53,dst=40000)'))
  }
  return { ...host, denyReply }
}

const deniedReply = { src: '10.0.0.2', dst: '10.0.0.1', port: 53, isReply: true }

test('a denied reply is recognized after the eviction of an earlier client with that address', (t) => {
  const { world, sensor, traffic, seeUdp, denyReply } = hostWithSilentServer()
  seeUdp(2, 1, 39_999, 53)
  traffic.step()
  for (const kind of ['binding', 'endpoint', 'port'] as const) world.remove(kind, 'p2')
  world.put(...container(2, 'next'))
  const vport = world.datapath.ports().find(({ name }) => name === 'i2')?.number
  sensor.see('next', keyOf(packet(2, 1, 17, 'udp(src=40000,dst=53)'), vport))
  traffic.step()
  world.wait(3 * limits.departedMs)
  t.deepEqual([...sensor.entries.keys()], ['next'])
  denyReply()
  t.like(world.forwarder.takeDenials(), [deniedReply])
})

test('a denied reply is recognized if its time is before that of its request', (t) => {
  const { world, seeUdp, denyReply } = hostWithSilentServer()
  seeUdp(2, 1, 40_000, 53)
  denyReply()
  // A denial has the time at which its round of upcalls began, however long that round takes.
  world.nowMs += 500
  t.like(world.forwarder.takeDenials(), [deniedReply])
})

test('a denied request is not taken for the reply to a later packet', (t) => {
  const { world, seeUdp, denyReply } = hostWithSilentServer()
  denyReply()
  seeUdp(2, 1, 40_000, 53)
  t.like(world.forwarder.takeDenials(), [{ src: '10.0.0.1', port: 40_000, isReply: undefined }])
})

test('a denied reply is recognized while its translated request waits for a simulation', (t) => {
  const { world, see, seeUdp, denyReply } = hostWithSilentServer()
  for (let port = 1; port <= 6 * limits.simulations; port++) see(2, port)
  seeUdp(2, 1, 40_000, 5353)
  denyReply()
  t.like(world.forwarder.takeDenials(), [deniedReply])
})

test('a reply is not taken for a connection while its translated request waits for a simulation', (t) => {
  const { world, see, seeUdp, udpPorts } = hostWithSilentServer()
  world.remove('rule', 'silent')
  for (let port = 1; port <= limits.simulations; port++) see(2, port)
  seeUdp(2, 1, 40_000, 5353)
  seeUdp(1, 2, 53, 40_000)
  t.deepEqual(udpPorts(), [5353])
})

test("a member's reply to a later socket is recognized while the request to the VIP waits", async (t) => {
  const sensor = new FakeSensor()
  const [client, member] = [endpointAt(1, 2), endpointAt(2, 2)]
  const vip = { ...member, ip: '10.200.0.1' }
  const { forwarder } = await Site.open(
    (plan) => {
      for (const number of [1, 2]) plan.network(number)
      for (const one of [client, member]) plan.container(one)
      plan.vip(vip.ip, member, 81)
    },
    memoryWorld(Object.assign(new MemoryDatapath({ guard: true, ct: true }), { sensor })),
  )
  const see = (from: SiteEndpoint, to: SiteEndpoint, src: number, dst: number) => {
    const sent = frameOf(from, to, frames.ip(from.ip, to.ip, 17, frames.udp(src, dst)))
    sensor.see(`${from.id} ${dst}`, keyOf(sent, forwarder.topology.ports.get(from.id)?.vport))
  }
  see(client, member, 39_999, 53)
  see(client, vip, 40_000, 81)
  see(member, client, 81, 40_001)
  forwarder.traffic.step()
  t.deepEqual(
    forwarder.traffic.take(true).map(({ route }) => route?.sent.dstPort),
    [53, 81],
  )
})
