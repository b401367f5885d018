/** The tests of the sensor, which the kernel datapaths share. */
import type { TestFn } from 'ava'
import type { SeenTraffic } from '../../datapath/datapath.ts'
import { quota, unmerged } from '../../datapath/ebpf/sensor/layout.ts'
import { tupleOf } from '../../forwarder/observe/one-way.ts'
import { parseIp } from '../../packet/address.ts'
import { tcpAck, tcpRst, tcpSyn } from '../../packet/tcp.ts'
import { frame } from '../packet/frame.ts'
import { Net, some, type World } from './net.ts'

const eth = (dst = '02:00:00:00:00:02') => `eth(src=02:00:00:00:00:01,dst=${dst})`
const ip = (src: string, dst: string, protocol: number, frag = 'no') =>
  src.includes(':')
    ? `eth_type(0x86dd),ipv6(src=${src},dst=${dst},proto=${protocol},tclass=0,hlimit=64,frag=no)`
    : `eth_type(0x0800),ipv4(src=${src},dst=${dst},proto=${protocol},tos=0,ttl=64,frag=${frag})`
const tcp = (src: string, srcPort: number, dst: string, dstPort: number, flags = tcpSyn) =>
  frame(`${eth()},${ip(src, dst, 6)},tcp(src=${srcPort},dst=${dstPort}),tcp_flags(${flags})`)
const udp = (src: string, srcPort: number, dst: string, dstPort: number) =>
  frame(`${eth()},${ip(src, dst, 17)},udp(src=${srcPort},dst=${dstPort})`)

const [a, b, uplink] = [0, 1, 2]
const [addressA, addressB] = ['10.77.0.1', '10.77.0.2']
const nth = (prefix: string, number: number) => `${prefix}.${number >> 8}.${number & 255}`

function describe({ kind, sample, packets, isOutbound }: SeenTraffic): string {
  const { protocol, src, dst, dstPort } = tupleOf(sample)
  const ends = kind === 'single' ? `${src} > ${dst}` : `${kind} ${isOutbound ? 'out' : 'in'}`
  return `${protocol} ${ends} ${dstPort} x${packets}`
}

let lastPlace = 0

/** Two containers, of which only the first has its servers merged, and the uplink of their router. */
function hostOf(world: World) {
  const net = new Net(world)
  const { sensor } = world.datapath
  if (sensor === undefined) throw new RangeError('the datapath has no sensor')
  const firstPlace = lastPlace + 1
  lastPlace += 3
  for (const index of [a, b, uplink])
    sensor.setPoint(
      { kind: 'vport', number: net.port(index) },
      { place: firstPlace + index, entersOutbound: index !== uplink, mergesServers: index !== b },
    )
  for (const [index, address] of [addressA, addressB].entries())
    sensor.setPoint(
      { kind: 'address', scope: firstPlace + uplink, address: [parseIp(address) ?? 0] },
      { place: firstPlace + index },
    )
  while (sensor.takeChanged() !== undefined);
  const entries = (kind?: SeenTraffic['kind']) =>
    [...sensor.list()].filter(
      (seen) => seen.place >= firstPlace && seen.kind === (kind ?? seen.kind),
    )
  return {
    net,
    sensor,
    entries,
    firstPlace,
    lines: (kind?: SeenTraffic['kind']) => entries(kind).map(describe).sort(),
    send(port: number, packet: Uint8Array) {
      net.send(port, packet)
      net.receive()
      net.take()
    },
    /** Installs a flow for all IPv4 datagrams from a port. */
    forward(port: number, actions: string) {
      const match = some(udp(addressA, 1, addressB, 1), net.port(port), [
        'inPort',
        'ethType',
        'ipProto',
        'ipFrag',
      ])
      net.install(match, net.actions(actions))
    },
  }
}

export function testSensor(test: TestFn, open: () => World): void {
  testCounting(test, open)
  testKinds(test, open)
  testDirection(test, open)
  testMerging(test, open)
  testQuota(test, open)
}

function testCounting(test: TestFn, open: () => World): void {
  test.serial('the sensor counts the requests of each client, server and port', (t) => {
    const { net, send, lines, entries } = hostOf(open())
    send(a, tcp(addressA, 40_000, addressB, 80))
    send(a, tcp(addressA, 40_000, addressB, 80))
    send(b, tcp(addressB, 80, addressA, 40_000, tcpSyn | tcpAck))
    for (const _ of [1, 2]) send(a, tcp(addressA, 40_000, addressB, 80, tcpAck))
    send(a, tcp(addressA, 40_001, addressB, 80))
    send(a, tcp(addressA, 40_002, addressB, 81, tcpAck))
    t.like(entries(), [{ connections: 2, isOutbound: true }])
    t.is(entries()[0]?.sample[0], net.port(a))
    send(
      a,
      frame(`${eth('ff:ff:ff:ff:ff:ff')},${ip(addressA, '10.77.0.255', 17)},udp(src=68,dst=67)`),
    )
    send(a, frame(`${eth()},${ip(addressA, addressB, 17, 'later')}`))
    send(a, frame(`${eth()},${ip('fd77::1', 'fd77::2', 58)},icmpv6(type=128,code=0)`))
    send(b, frame(`${eth()},${ip(addressB, addressA, 1)},icmp(type=0,code=0)`))
    t.deepEqual(lines(), ['58 fd77::1 > fd77::2 0 x1', '6 10.77.0.1 > 10.77.0.2 80 x5'])
  })

  test.serial('a removed entry of the sensor starts again', (t) => {
    const { sensor, send, lines } = hostOf(open())
    send(a, udp(addressA, 40_000, addressB, 99))
    const id = sensor.takeChanged() ?? ''
    sensor.remove(id)
    send(a, udp(addressA, 40_000, addressB, 99))
    t.is(sensor.takeChanged(), id)
    t.deepEqual(lines(), ['17 10.77.0.1 > 10.77.0.2 99 x1'])
  })

  test.serial('the sensor keeps recording while the agent is down', (t) => {
    const { net } = hostOf(open())
    net.world.datapath.close()
    net.send(a, tcp(addressA, 40_000, addressB, 22))
    const { sensor } = net.world.reopen().datapath
    const seen = sensor?.read(sensor.takeChanged() ?? '')
    t.is(seen && describe(seen), '6 10.77.0.1 > 10.77.0.2 22 x1')
  })
}

function testKinds(test: TestFn, open: () => World): void {
  test.serial('the sensor notices the first accepted connection after rejected ones', (t) => {
    const { send, entries } = hostOf(open())
    for (const port of [40_000, 40_000, 40_001]) {
      send(a, tcp(addressA, port, addressB, 80))
      send(b, tcp(addressB, 80, addressA, port, tcpRst | tcpAck))
    }
    t.like(entries(), [{ packets: 3, isUnaccepted: true }])
    // Both packets arrive within the time for which a CPU caches a decision.
    for (const flags of [tcpSyn, tcpAck]) send(a, tcp(addressA, 40_002, addressB, 80, flags))
    send(a, tcp(addressA, 40_003, addressB, 80))
    t.like(entries(), [{ packets: 6, isUnaccepted: undefined }])
  })

  test.serial('the sensor counts UDP multicasts only at the points that ask for them', (t) => {
    const { net, sensor, send, lines, firstPlace } = hostOf(open())
    const point = { place: firstPlace + a, entersOutbound: true, countsMulticast: true }
    sensor.setPoint({ kind: 'vport', number: net.port(a) }, point)
    for (const [port, source] of [addressA, addressB].entries()) {
      const toGroup = (protocol: number, rest: string) =>
        frame(`${eth('01:00:5e:01:02:03')},${ip(source, '239.1.2.3', protocol)},${rest}`)
      for (const _ of [1, 2]) send(port, toGroup(17, 'udp(src=7,dst=7)'))
      send(port, toGroup(1, 'icmp(type=8,code=0)'))
    }
    t.deepEqual(lines(), ['17 10.77.0.1 > 239.1.2.3 7 x2'])
  })
}

function testDirection(test: TestFn, open: () => World): void {
  const nat = `set(ipv4(src=10.77.9.9,dst=${addressB})),set(udp(src=7,dst=50000))`
  for (const [port, how] of ['a flow', 'a flow with a mirror', 'the agent'].entries())
    test.serial(`the sensor recognizes the reply to a datagram that ${how} has translated`, (t) => {
      const { net, send, forward, lines } = hostOf(open())
      const request = udp(addressA, 40_000, '10.77.8.8', 100 + port)
      // These are not delivered, and fill the cache of the CPU.
      for (const _ of [1, 2]) send(a, request)
      if (how === 'the agent')
        net.world.datapath.execute(request, undefined, net.port(a), net.actions(`${nat},$b`))
      else forward(a, how === 'a flow' ? `${nat},$b` : `${nat},$b,$c`)
      send(a, request)
      send(b, udp(addressB, 50_000, '10.77.9.9', 7))
      t.deepEqual(lines(), [`17 10.77.0.1 > 10.77.8.8 ${100 + port} x3`])
    })

  test.serial('the sensor lists a datagram whose reverse was not delivered', (t) => {
    const { send, lines } = hostOf(open())
    send(a, udp(addressA, 123, addressB, 123))
    send(b, udp(addressB, 123, addressA, 123))
    t.deepEqual(lines(), ['17 10.77.0.1 > 10.77.0.2 123 x1', '17 10.77.0.2 > 10.77.0.1 123 x1'])
  })

  test.serial("the sensor recognizes a reply after its client's entry has gone", (t) => {
    const { sensor, send, forward, lines, entries } = hostOf(open())
    forward(a, '$c')
    send(a, udp(addressA, 40_000, '44.1.0.1', 123))
    for (const { id } of entries()) sensor.remove(id)
    send(uplink, udp('44.1.0.1', 123, addressA, 40_000))
    t.deepEqual(lines(), [])
  })
}

function testMerging(test: TestFn, open: () => World): void {
  test.serial('the sensor merges the public clients of a port, and lists no reply to them', (t) => {
    const { send, forward, lines, entries } = hostOf(open())
    const clients = 700
    forward(uplink, '$b')
    for (let number = 0; number < clients; number++) {
      send(uplink, udp(nth('44.2', number), 40_000, addressB, 53))
      send(b, udp(addressB, 53, nth('44.2', number), 40_000))
    }
    t.deepEqual(lines('merged'), [`17 merged in 53 x${clients - unmerged.clients}`])
    const [{ peers = 0 } = {}] = entries('merged')
    t.true(peers > 0.6 * clients && peers < 1.5 * clients, `${peers} peers`)
    t.is(entries().length, unmerged.clients + 1)
    send(uplink, udp('192.168.1.1', 40_000, addressB, 53))
    send(uplink, udp('44.3.0.1', 40_000, addressB, 54))
    send(uplink, udp('44.3.0.1', 40_000, addressA, 53))
    t.is(entries('single').length, unmerged.clients + 3)
  })

  test.serial('the sensor merges public servers only where its point says so', (t) => {
    const { sensor, send, lines, entries } = hostOf(open())
    const servers = unmerged.servers + 10
    for (const port of [a, b])
      for (let number = 1; number <= servers; number++)
        send(port, tcp(`fd77::${port}`, 40_000, `2a00::${number}`, 443))
    t.deepEqual(lines('merged'), ['6 merged out 443 x10'])
    t.like(entries('merged'), [{ connections: 10 }])
    sensor.setPoint({ kind: 'address', scope: 0, address: [0x2a01_0000, 0, 0, 1] }, { place: 1 })
    for (const server of ['2a01::1', 'fd78::1']) send(a, tcp('fd77::0', 40_000, server, 443))
    for (const { id } of entries('merged')) sensor.unmerge(id)
    send(a, tcp('fd77::0', 40_000, '2a02::1', 443))
    t.is(entries().length, unmerged.servers + servers + 3)
    t.deepEqual(lines('merged'), [])
  })
}

function testQuota(test: TestFn, open: () => World): void {
  /** The quota is refilled meanwhile, so a slow machine needs more packets. */
  const exceed = ({ entries }: ReturnType<typeof hostOf>, sendOne: (number: number) => void) => {
    let sent = 0
    while (sent < 8 * quota.entries && entries('overflow').length === 0)
      for (const end = sent + quota.entries / 2; sent < end; ) sendOne(++sent)
    return sent
  }

  test.serial("the sensor's quota belongs to the container, also behind an uplink", (t) => {
    const host = hostOf(open())
    const { send, entries, lines, firstPlace } = host
    const sent = exceed(host, (number) => send(uplink, tcp(nth('10.9', number), 9, addressA, 80)))
    const admitted = entries('single').length
    t.true(admitted >= quota.entries && admitted < sent, `${admitted} of ${sent}`)
    t.like(entries('overflow'), [{ packets: sent - admitted, place: firstPlace + a }])
    for (let port = 1; port <= 20; port++) {
      send(uplink, tcp('10.9.0.1', 9, addressB, port))
      send(a, tcp(addressA, 9, addressB, port))
    }
    t.is(lines('single').length, admitted + 40)
  })

  test.serial('the sensor lists no reply to a datagram that has exceeded the quota', (t) => {
    const host = hostOf(open())
    const { send, forward, lines } = host
    forward(a, '$b')
    exceed(host, (port) => {
      send(a, udp(addressA, 50_000, addressB, port))
      send(b, udp(addressB, port, addressA, 50_000))
    })
    send(b, udp(addressB, 40_000, '10.77.0.3', 53))
    t.deepEqual(
      lines('single').filter((line) => line.startsWith(`17 ${addressB}`)),
      ['17 10.77.0.2 > 10.77.0.3 53 x1'],
    )
  })
}
