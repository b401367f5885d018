/**
 * Load balancing on several hosts. Connections survive the moves of ports.
 *
 *   c1, c2 ─ red ─ router ─ blue ─ m1, m2, m3        VIP 10.9.9.1 (m1, m2), 10.9.9.2 (m3)
 */
import { isDeepStrictEqual } from 'node:util'
import test from 'ava'
import { formatIp } from '../../packet/address.ts'
import { idleMs, streamAfterMs } from '../../packet/connection-life.ts'
import { readField } from '../../packet/flow-key.ts'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import { scaled } from '../effort.ts'
import fc from '../fast-check.ts'
import { frame } from '../packet/frame.ts'
import { Cluster } from './cluster.ts'
import { type Packet, replyTo } from './translating-world.ts'
import { type Item, keyOf, put } from './world.ts'

const hosts = ['h1', 'h2', 'h3'] as const
const endpoints = {
  ...{ c1: '10.1.0.2', c2: '10.1.0.3' },
  ...{ m1: '10.2.0.2', m2: '10.2.0.3', m3: '10.2.0.4' },
} as const
type EndpointName = keyof typeof endpoints
const names = ['c1', 'c2', 'm1', 'm2', 'm3'] as const
const vips = { pair: '10.9.9.1', single: '10.9.9.2' } as const

const linkOf = (name: string) => (name.startsWith('c') ? 1 : 2)
const macOf = (name: string) => `02:00:00:00:0${linkOf(name)}:0${name.slice(1)}`
const gatewayOf = (link: number) => `02:00:00:00:0${link}:f1`

function portOf(id: EndpointName, portGroups: string[] = []): Item {
  const known = [{ mac: macOf(id), addresses: [endpoints[id]] }]
  const bridge = `b${linkOf(id)}`
  return put('port', { id, kind: 'bridge', bridge, adminUp: true, stations: known, portGroups })
}

function memberOf(id: EndpointName, pool: keyof typeof vips, port = 80): Item {
  const address = endpoints[id]
  return put('poolMember', { id: `${id}-${pool}`, pool, address, port, weight: 1, adminUp: true })
}

/** Builds the cluster with c2 and m3 on h2, and all other endpoints on h1. */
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

/** Sends a packet and returns it as delivered, or undefined if it is dropped. */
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

/** Opens a connection. Returns the request as the member received it, if the client got the correct reply. */
function open(cluster: Cluster, request: Packet): Packet | undefined {
  const arrived = send(cluster, request, tcpSyn)
  const reply = arrived && send(cluster, replyTo(arrived), tcpSyn | tcpAck)
  return isDeepStrictEqual(reply, replyTo(request)) ? arrived : undefined
}

function from(at: EndpointName, vip: keyof typeof vips, srcPort: number): Packet {
  return { at, protocol: 'tcp', src: endpoints[at], srcPort, dst: vips[vip], dstPort: 80 }
}

/** Opens several connections and returns where they are tracked. */
function trackedBy(
  cluster: Cluster,
  at: EndpointName,
  vip: keyof typeof vips,
  first: number,
): string {
  const entries = () =>
    cluster.hosts.reduce((sum, host) => sum + host.forwarder.topology.state.size, 0)
  const before = entries()
  for (let port = first; port < first + 5; port++)
    if (open(cluster, from(at, vip, port)) === undefined) return 'none'
  return entries() === before ? 'datapath' : 'agents'
}

test('new connections cause no upcall if the client and the members are on one host', (t) => {
  const cluster = balancing()
  const { datapath, forwarder } = cluster.host('h1')
  const before = datapath.counters().upcalls
  const got = Array.from({ length: 200 }, (_, n) => open(cluster, from('c1', 'pair', 40_000 + n)))
  t.deepEqual(new Set(got.map((packet) => packet?.at).sort()), new Set(['m1', 'm2']))
  const upcalls = datapath.counters().upcalls - before
  t.true(upcalls <= 12, `${upcalls} upcalls`)
  open(cluster, from('c1', 'pair', 40_000))
  cluster.restart('h1')
  cluster.run(50)
  const restarted = datapath.counters().upcalls
  t.deepEqual(open(cluster, from('c1', 'pair', 40_000)), got[0])
  t.deepEqual([datapath.counters().upcalls, forwarder.topology.state.size], [restarted, 0])
})

test('agents track the connections that can enter on several hosts', (t) => {
  const cluster = balancing()
  t.is(trackedBy(cluster, 'c2', 'pair', 40_000), 'datapath')
  t.is(trackedBy(cluster, 'm3', 'pair', 40_000), 'datapath')
  cluster.put(portOf('c1', ['both']), portOf('c2', ['both']))
  t.is(trackedBy(cluster, 'c1', 'single', 42_000), 'agents')
})

/** Events that must not break any connection before its idle timeout. */
const disruptions: Record<string, (cluster: Cluster) => void> = {
  'flows are idle': (cluster) => cluster.run(35_000, 5_000),
  'UDP exchanges become streams': (cluster) => cluster.run(streamAfterMs, 500),
  'all ports move to h1': (cluster) => moveAll(cluster, 'h1'),
  'all ports move to h3': (cluster) => moveAll(cluster, 'h3'),
  'the clients share their state': (cluster) =>
    cluster.put(portOf('c1', ['both']), portOf('c2', ['both'])),
  'the clients stop sharing their state': (cluster) => cluster.put(portOf('c1'), portOf('c2')),
  'm1 serves both VIPs': (cluster) => cluster.put(memberOf('m1', 'single', 81)),
}
for (const host of hosts)
  for (const id of names)
    disruptions[`${id} moves to ${host}`] = (cluster) => cluster.bind(id, host)

function moveAll(cluster: Cluster, host: string): void {
  const all = cluster.topology.list('binding')
  cluster.put(...all.map((binding) => put('binding', { ...binding, host })))
}

const anyStep = fc.oneof(
  fc.constantFrom(...Object.keys(disruptions)),
  fc
    .tuple(fc.constantFrom('c1', 'c2'), fc.constantFrom('pair', 'single'), fc.nat(3))
    .map(
      ([at, vip, n]): Packet => ({ ...from(at, vip, 40_000 + n), protocol: n < 3 ? 'tcp' : 'udp' }),
    ),
)

/** Returns the connections whose translation has changed or been lost. */
function broken(cluster: Cluster, established: Iterable<readonly [Packet, Packet]>): string[] {
  return [...established].flatMap(([request, arrived]) => {
    // The reply is sent first, because a request could recreate a lost entry.
    const got = [send(cluster, replyTo(arrived)), send(cluster, request)]
    return isDeepStrictEqual(got, [replyTo(request), arrived]) ? [] : JSON.stringify([request, got])
  })
}

/** A connection of the model, with the times of its first and its latest exchange. */
interface Connection {
  readonly packets: readonly [request: Packet, arrived: Packet]
  readonly openedMs: number
  usedMs: number
}

/** Returns whether a connection has been idle for its documented timeout. */
function hasExpired({ packets: [request], openedMs, usedMs }: Connection, nowMs: number): boolean {
  const udpMs = usedMs - openedMs >= streamAfterMs ? idleMs.udp : idleMs.udpNew
  return nowMs - usedMs >= (request.protocol === 'tcp' ? idleMs.tcp : udpMs)
}

test('connections keep their member and their replies when ports move', (t) => {
  const property = fc.property(fc.array(anyStep, { maxLength: 20, size: 'max' }), (steps) => {
    const cluster = balancing()
    const established = new Map<string, Connection>()
    for (const step of steps) {
      if (typeof step === 'string') disruptions[step]?.(cluster)
      else if (!established.has(JSON.stringify(step))) {
        const openedMs = cluster.nowMs
        const arrived = open(cluster, step)
        if (arrived === undefined) throw new Error(`not opened: ${JSON.stringify(step)}`)
        established.set(JSON.stringify(step), {
          packets: [step, arrived],
          openedMs,
          usedMs: openedMs,
        })
      }
      cluster.run(20)
      for (const [name, connection] of established) {
        if (hasExpired(connection, cluster.nowMs)) {
          established.delete(name)
          continue
        }
        connection.usedMs = cluster.nowMs
        const [fault] = broken(cluster, [connection.packets])
        if (fault !== undefined) throw new Error(fault)
      }
    }
  })
  t.notThrows(() => fc.assert(property, { numRuns: scaled(40) }))
})

const moves: Record<string, (cluster: Cluster, id: EndpointName) => void> = {
  'and its host is notified late': (cluster, id) => {
    cluster.disconnect('h1')
    cluster.bind(id, 'h3')
    cluster.run(20)
    cluster.reconnect('h1')
  },
  'and the other host is notified late': (cluster, id) => {
    cluster.disconnect('h3')
    cluster.bind(id, 'h3')
    cluster.run(20)
    cluster.reconnect('h3')
  },
  'while its host has no agent': (cluster, id) =>
    cluster.restart('h1', () => cluster.bind(id, 'h3')),
  'and is unbound in between': (cluster, id) => {
    const binding = cluster.topology.get('binding', id)
    cluster.remove('binding', id)
    cluster.run(2_000, 100)
    if (binding !== undefined) cluster.put(put('binding', { ...binding, host: 'h3' }))
  },
}

for (const [how, move] of Object.entries(moves))
  for (const id of ['c1', 'm1'] as const)
    test(`datapath connections survive when ${id} moves ${how}`, (t) => {
      const cluster = balancing()
      const established = Array.from({ length: 12 }, (_, n) => {
        const request = from('c1', 'pair', 40_000 + n)
        return [request, open(cluster, request) ?? t.fail('not opened')] as const
      })
      t.is(cluster.host('h1').datapath.connections?.count(), 12)
      move(cluster, id)
      cluster.run(100)
      t.deepEqual(broken(cluster, established), [])
    })
