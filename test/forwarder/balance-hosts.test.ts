/**
 * A balancer on several hosts: the datapath keeps the connections whose client and members are on one.
 *
 *   c1, c2 ─ red ─ router ─ blue ─ m1, m2, m3        VIP 10.9.9.1 (m1, m2), 10.9.9.2 (m3)
 */
import { isDeepStrictEqual } from 'node:util'
import test from 'ava'
import { formatIp } from '../../packet/address.ts'
import { readField } from '../../packet/flow-key.ts'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import { scaled } from '../effort.ts'
import fc from '../fast-check.ts'
import { frame } from '../packet/frame.ts'
import { Cluster } from './cluster.ts'
import { answerTo, type Packet } from './translating-world.ts'
import { type Item, keyOf, put } from './world.ts'

const hosts = ['h1', 'h2', 'h3'] as const
const stations = {
  ...{ c1: '10.1.0.2', c2: '10.1.0.3' },
  ...{ m1: '10.2.0.2', m2: '10.2.0.3', m3: '10.2.0.4' },
} as const
type Station = keyof typeof stations
const names = ['c1', 'c2', 'm1', 'm2', 'm3'] as const
const vips = { pair: '10.9.9.1', single: '10.9.9.2' } as const

const linkOf = (name: string) => (name.startsWith('c') ? 1 : 2)
const macOf = (name: string) => `02:00:00:00:0${linkOf(name)}:0${name.slice(1)}`
const gatewayOf = (link: number) => `02:00:00:00:0${link}:f1`

function portOf(id: Station, portGroups: string[] = []): Item {
  const known = [{ mac: macOf(id), addresses: [stations[id]] }]
  const bridge = `b${linkOf(id)}`
  return put('port', { id, kind: 'bridge', bridge, adminUp: true, stations: known, portGroups })
}

function memberOf(id: Station, pool: keyof typeof vips, port = 80): Item {
  const address = stations[id]
  return put('poolMember', { id: `${id}-${pool}`, pool, address, port, weight: 1, adminUp: true })
}

/** All are on h1, but c2 and m3 on h2. */
function balancing(): Cluster {
  const cluster = new Cluster(hosts)
  const up = { adminUp: true } as const
  cluster.put(
    put('router', { id: 'r', ...up }),
    ...[1, 2].flatMap((link) => [
      put('bridge', { id: `b${link}`, ...up }),
      put('port', {
        id: `b${link}-r`,
        kind: 'bridge',
        bridge: `b${link}`,
        peer: `r${link}`,
        ...up,
      }),
      put('port', {
        ...{ id: `r${link}`, kind: 'router', router: 'r', peer: `b${link}-r`, ...up },
        ...{ mac: gatewayOf(link), addresses: [`10.${link}.0.1/24`] },
      }),
    ]),
    ...names.map((id) => portOf(id)),
    put('portGroup', { id: 'both', stateful: true }),
    put('loadBalancer', { id: 'lb', router: 'r', ...up }),
    ...Object.entries(vips).flatMap(([pool, address]) => [
      put('balancerPool', { id: pool, loadBalancer: 'lb', ...up }),
      ...(['tcp', 'udp'] as const).map((protocol) =>
        put('vip', {
          ...{ id: `${pool}-${protocol}`, loadBalancer: 'lb', pool, address, port: 80, protocol },
          ...{ persistence: 'none', ...up },
        }),
      ),
    ]),
    ...[memberOf('m1', 'pair'), memberOf('m2', 'pair'), memberOf('m3', 'single')],
  )
  for (const id of names) cluster.bind(id, id === 'c2' || id === 'm3' ? 'h2' : 'h1')
  cluster.run(50)
  return cluster
}

/** What arrives of a packet; undefined when nothing does. */
function send(cluster: Cluster, packet: Packet, flags: number = tcpAck): Packet | undefined {
  const { at, protocol, src, dst, srcPort, dstPort } = packet
  const ip = `ipv4(src=${src},dst=${dst},proto=${protocol === 'tcp' ? 6 : 17},tos=0,ttl=64,frag=no)`
  const more = protocol === 'tcp' ? `,tcp_flags(${flags})` : ''
  const macs = `eth(src=${macOf(at)},dst=${gatewayOf(linkOf(at))}),eth_type(0x0800)`
  const bytes = frame(`${macs},${ip},${protocol}(src=${srcPort},dst=${dstPort})${more}`)
  const [sent] = cluster.exchange(at, bytes, 5).filter(({ frame }) => keyOf(frame)[8] === 0x0800)
  if (sent === undefined) return undefined
  const field = (name: Parameters<typeof readField>[1]) => readField(keyOf(sent.frame), name)
  const ends = { src: formatIp(field('ipSrc')), dst: formatIp(field('ipDst')) }
  return { at: sent.interface, protocol, ...ends, srcPort: field('tpSrc'), dstPort: field('tpDst') }
}

/** What the member has got, if the client has got the answer as it should. */
function open(cluster: Cluster, question: Packet): Packet | undefined {
  const arrived = send(cluster, question, tcpSyn)
  const answer = arrived && send(cluster, answerTo(arrived), tcpSyn | tcpAck)
  return isDeepStrictEqual(answer, answerTo(question)) ? arrived : undefined
}

function from(at: Station, vip: keyof typeof vips, srcPort: number): Packet {
  return { at, protocol: 'tcp', src: stations[at], srcPort, dst: vips[vip], dstPort: 80 }
}

/** Opens some connections; says who keeps them. */
function keeperOf(cluster: Cluster, at: Station, vip: keyof typeof vips, first: number): string {
  const entries = () =>
    cluster.hosts.reduce((sum, one) => sum + one.forwarder.topology.state.size, 0)
  const before = entries()
  for (let port = first; port < first + 5; port++)
    if (open(cluster, from(at, vip, port)) === undefined) return 'nobody'
  return entries() === before ? 'datapath' : 'agents'
}

test('new connections cost no upcall where client and members are on one host', (t) => {
  const cluster = balancing()
  const { datapath, forwarder } = cluster.host('h1')
  const before = datapath.counters().upcalls
  const got = Array.from({ length: 200 }, (_, n) => open(cluster, from('c1', 'pair', 40_000 + n)))
  t.deepEqual(new Set(got.map((one) => one?.at)), new Set(['m1', 'm2']))
  const upcalls = datapath.counters().upcalls - before
  t.true(upcalls <= 12, `${upcalls} upcalls`)
  open(cluster, from('c1', 'pair', 40_000))
  cluster.restart('h1')
  cluster.run(50)
  const restarted = datapath.counters().upcalls
  t.deepEqual(open(cluster, from('c1', 'pair', 40_000)), got[0])
  t.deepEqual([datapath.counters().upcalls, forwarder.topology.state.size], [restarted, 0])
})

test('the agents keep what another host may see, and what gets the router’s address', (t) => {
  const cluster = balancing()
  t.is(keeperOf(cluster, 'c2', 'single', 40_000), 'datapath')
  t.is(keeperOf(cluster, 'c2', 'pair', 40_000), 'agents')
  t.is(keeperOf(cluster, 'c1', 'single', 40_000), 'agents')
  cluster.bind('m3', 'h1')
  cluster.run(50)
  t.is(keeperOf(cluster, 'm3', 'pair', 40_000), 'agents')
  t.is(keeperOf(cluster, 'c1', 'single', 41_000), 'datapath')
  cluster.put(portOf('c1', ['both']), portOf('c2', ['both']))
  t.is(keeperOf(cluster, 'c1', 'single', 42_000), 'agents')
})

/** What may happen without ending any connection. */
const upheavals: Record<string, (cluster: Cluster) => void> = {
  'flows are idle': (cluster) => cluster.run(35_000, 5_000),
  'all go to h1 at once': (cluster) => moveAll(cluster, 'h1'),
  'all go to h3 at once': (cluster) => moveAll(cluster, 'h3'),
  'the clients share their state': (cluster) =>
    cluster.put(portOf('c1', ['both']), portOf('c2', ['both'])),
  'they do so no more': (cluster) => cluster.put(portOf('c1'), portOf('c2')),
  'm1 serves both VIPs': (cluster) => cluster.put(memberOf('m1', 'single', 81)),
}
for (const host of hosts)
  for (const id of names) upheavals[`${id} moves to ${host}`] = (one) => one.bind(id, host)

function moveAll(cluster: Cluster, host: string): void {
  const all = cluster.topology.list('binding')
  cluster.put(...all.map((one) => put('binding', { ...one, host })))
}

const anyStep = fc.oneof(
  fc.constantFrom(...Object.keys(upheavals)),
  fc
    .tuple(fc.constantFrom('c1', 'c2'), fc.constantFrom('pair', 'single'), fc.nat(3))
    .map(
      ([at, vip, n]): Packet => ({ ...from(at, vip, 40_000 + n), protocol: n < 3 ? 'tcp' : 'udp' }),
    ),
)

/** The connections that do not go on as they began. */
function broken(cluster: Cluster, standing: Iterable<readonly [Packet, Packet]>): string[] {
  return [...standing].flatMap(([question, arrived]) => {
    // The answer first: a question might make anew what was lost.
    const got = [send(cluster, answerTo(arrived)), send(cluster, question)]
    return isDeepStrictEqual(got, [answerTo(question), arrived])
      ? []
      : JSON.stringify([question, got])
  })
}

test('whoever moves, packets go where the first went, and answers find back', (t) => {
  const property = fc.property(fc.array(anyStep, { maxLength: 20, size: 'max' }), (steps) => {
    const cluster = balancing()
    const standing = new Map<string, readonly [Packet, Packet]>()
    for (const step of steps) {
      if (typeof step === 'string') upheavals[step]?.(cluster)
      else if (!standing.has(JSON.stringify(step))) {
        const arrived = open(cluster, step)
        if (arrived === undefined) throw new Error(`not opened: ${JSON.stringify(step)}`)
        standing.set(JSON.stringify(step), [step, arrived])
      }
      cluster.run(20)
      const [first] = broken(cluster, standing.values())
      if (first !== undefined) throw new Error(first)
    }
  })
  t.notThrows(() => fc.assert(property, { numRuns: scaled(40) }))
})

const moves: Record<string, (cluster: Cluster, id: Station) => void> = {
  'and its host hears of it late': (cluster, id) => {
    cluster.disconnect('h1')
    cluster.bind(id, 'h3')
    cluster.run(20)
    cluster.reconnect('h1')
  },
  'and the other host hears of it late': (cluster, id) => {
    cluster.disconnect('h3')
    cluster.bind(id, 'h3')
    cluster.run(20)
    cluster.reconnect('h3')
  },
  'while its host has no agent': (cluster, id) =>
    cluster.restart('h1', () => cluster.bind(id, 'h3')),
  'and is nowhere in between': (cluster, id) => {
    const binding = cluster.topology.get('binding', id)
    cluster.remove('binding', id)
    cluster.run(2_000, 100)
    if (binding !== undefined) cluster.put(put('binding', { ...binding, host: 'h3' }))
  },
}

for (const [how, move] of Object.entries(moves))
  for (const id of ['c1', 'm1'] as const)
    test(`the datapath’s connections stand when ${id} moves ${how}`, (t) => {
      const cluster = balancing()
      const standing = Array.from({ length: 12 }, (_, n) => {
        const question = from('c1', 'pair', 40_000 + n)
        return [question, open(cluster, question) ?? t.fail('not opened')] as const
      })
      t.is(cluster.host('h1').datapath.connections?.count(), 12)
      move(cluster, id)
      cluster.run(100)
      t.deepEqual(broken(cluster, standing), [])
    })
