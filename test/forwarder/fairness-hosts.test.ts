/**
 * Connection limits when a container on another host floods a target.
 *
 *   target (h1), beside (h2) ─ red ─ router ─ blue ─ routed (h2)       names that end in 2 are their neighbours
 */
import assert from 'node:assert/strict'
import test from 'ava'
import { listConnections } from '../../core/worker/conntrack.ts'
import { flowActions } from '../../forwarder/flow/actions.ts'
import { limits } from '../../forwarder/offload/remote-senders.ts'
import { formatIp, formatMac } from '../../packet/address.ts'
import { tcpRst, tcpSyn } from '../../packet/tcp.ts'
import { formatFlow } from '../../packet/text.ts'
import { simulate } from '../../simulator/simulate.ts'
import { Simulation } from '../../simulator/walk/simulation.ts'
import { scaled } from '../effort.ts'
import fc from '../fast-check.ts'
import { frame } from '../packet/frame.ts'
import { Cluster } from './cluster.ts'
import { type Item, put } from './world.ts'

const limit = 6

interface TestEndpoint {
  readonly id: string
  /** 1 is red, 2 is blue. */
  readonly network: 1 | 2
  readonly number: number
}

const target = { id: 'target', network: 1, number: 2 } as const
const beside = { id: 'beside', network: 1, number: 3 } as const
const beside2 = { id: 'beside2', network: 1, number: 4 } as const
const routed = { id: 'routed', network: 2, number: 3 } as const
const routed2 = { id: 'routed2', network: 2, number: 4 } as const

const bridges = { 1: 'red', 2: 'blue' } as const
const routerOn = (network: 1 | 2): TestEndpoint => ({ id: `r-${network}`, network, number: 1 })
const macOf = ({ network, number }: TestEndpoint) => formatMac(2 ** 41 + network * 2 ** 16 + number)
const ipOf = ({ network, number }: TestEndpoint) =>
  formatIp((10 * 256 + network) * 2 ** 16 + number)
const ip6Of = ({ network, number }: TestEndpoint) => `fd00:${network}::${number.toString(16)}`

function portOf(endpoint: TestEndpoint, more: object = {}): Item {
  const own = { mac: macOf(endpoint), addresses: [ipOf(endpoint)], addresses6: [ip6Of(endpoint)] }
  const { id, network } = endpoint
  const place = { kind: 'bridge', bridge: bridges[network], adminUp: true } as const
  return put('port', { id, ...place, stations: [own], ...more })
}

function linkOf(network: 1 | 2): Item[] {
  const [own, bridge] = [routerOn(network), bridges[network]]
  return [
    put('bridge', { id: bridge, adminUp: true }),
    put('port', { id: `${bridge}-r`, kind: 'bridge', bridge, adminUp: true, peer: own.id }),
    put('port', {
      ...{ id: own.id, kind: 'router', router: 'r', adminUp: true, peer: `${bridge}-r` },
      ...{ mac: macOf(own), addresses: [`${ipOf(own)}/16`], addresses6: [`${ip6Of(own)}/64`] },
    }),
  ]
}

/** Builds the cluster. Only the target is in a security group, which accepts all traffic. */
function world(): Cluster {
  const cluster = new Cluster(['h1', 'h2', 'h3'], {}, limit)
  cluster.put(
    put('router', { id: 'r', adminUp: true }),
    ...[...linkOf(1), ...linkOf(2), put('chain', { id: 'group' })],
    put('rule', {
      ...{ id: 'all', chain: 'group', position: 1 },
      ...{ condition: { flow: { is: 'forward' } }, action: { kind: 'accept' } },
    }),
    portOf(target, { inboundChain: 'group', outboundChain: 'group' }),
  )
  cluster.bind(target.id, 'h1')
  for (const endpoint of [beside, beside2, routed, routed2]) plug(cluster, endpoint)
  cluster.run(50)
  return cluster
}

function plug(cluster: Cluster, endpoint: TestEndpoint, host = 'h2'): void {
  cluster.put(portOf(endpoint))
  cluster.bind(endpoint.id, host)
}

interface Segment {
  readonly port?: number
  readonly family?: 4 | 6
  readonly flags?: number
  readonly to?: TestEndpoint
  /** A spoofed source address. */
  readonly src?: string
  readonly isUdp?: boolean
}

/** Returns whether a segment is delivered. The default segment is a SYN to the target. */
function reaches(cluster: Cluster, from: TestEndpoint, segment: Segment = {}): boolean {
  const { port = 50_000, family = 4, flags = tcpSyn, to = target } = segment
  const { src = family === 4 ? ipOf(from) : ip6Of(from) } = segment
  const next = from.network === to.network ? to : routerOn(from.network)
  const proto = segment.isUdp ? 17 : 6
  const ip =
    family === 4
      ? `eth_type(0x0800),ipv4(src=${src},dst=${ipOf(to)},proto=${proto},tos=0,ttl=64,frag=no)`
      : `eth_type(0x86dd),ipv6(src=${src},dst=${ip6Of(to)},proto=${proto},tclass=0,hlimit=64,frag=no)`
  const ports = `(src=${port},dst=80)`
  const transport = segment.isUdp ? `udp${ports}` : `tcp${ports},tcp_flags(${flags})`
  const bytes = frame(`eth(src=${macOf(from)},dst=${macOf(next)}),${ip},${transport}`)
  return cluster.exchange(from.id, bytes, 5).some((delivery) => delivery.interface === to.id)
}

/** Sends twenty SYNs and returns how many reach the target. */
function flood(cluster: Cluster, from: TestEndpoint, segment: Segment = {}): number {
  const ports = Array.from({ length: 20 }, (_, at) => 40_000 + at)
  return ports.filter((port) => reaches(cluster, from, { ...segment, port })).length
}

/** Returns the open and rejected connections on the target's host, by the port that they count against. */
function counts(cluster: Cluster): Record<string, readonly number[]> {
  const { portConnections } = cluster.host('h1').forwarder.status()
  return Object.fromEntries(portConnections.map((use) => [use.port, [use.open, use.refused]]))
}

/** Returns the number of entries on the target's host by their owner, with the provisional ones. */
function owners(cluster: Cluster): Record<string, number> {
  const { datapath, forwarder } = cluster.host('h1')
  const found: Record<string, number> = {}
  for (const { zone, owner = zone } of datapath.connections?.list() ?? []) {
    const id = forwarder.topology.zones.ofDatapath(owner)?.zone.id ?? ''
    found[id] = (found[id] ?? 0) + 1
  }
  return found
}

for (const family of [4, 6] as const)
  for (const [flooder, other] of [
    [beside, beside2],
    [routed, routed2],
  ] as const)
    test(`a flooder on another host uses up its own limit: ${flooder.id}, IPv${family}`, (t) => {
      const cluster = world()
      t.is(flood(cluster, flooder, { family }), limit)
      t.true(reaches(cluster, other, { family }))
      t.true(reaches(cluster, target, { family, to: other }))
      t.deepEqual(counts(cluster), { target: [1, 0], [flooder.id]: [6, 14], [other.id]: [1, 0] })
      const { datapath, forwarder } = cluster.host('h1')
      const listed = listConnections(datapath, forwarder.topology, cluster.nowMs)
      t.regex(listed, new RegExp(`port=target,from=${flooder.id}$`, 'm'))
      t.is(forwarder.status().simulations, 3, 'one for each sender')
    })

test('spoofing the address of a container on a third host does not use up its limit', (t) => {
  const cluster = world()
  cluster.bind(routed2.id, 'h3')
  t.is(flood(cluster, routed, { src: ipOf(routed2), isUdp: true }), 20)
  t.deepEqual(owners(cluster), { target: 20 })
  t.true(reaches(cluster, routed2))
})

test("clients outside the router's networks share flows and the target's limit", (t) => {
  const cluster = world()
  for (let at = 0; at < 20; at++) reaches(cluster, routed, { src: `203.0.${at}.9`, isUdp: true })
  t.deepEqual(owners(cluster), { target: 20 })
  t.is(cluster.host('h1').forwarder.status().flows, 1)
})

test('an address counts against a container once it is assigned to that container', (t) => {
  const cluster = world()
  const late = { id: 'late', network: 2, number: 9 } as const
  t.true(reaches(cluster, routed, { src: ipOf(late), port: 1, isUdp: true }))
  plug(cluster, late)
  t.true(reaches(cluster, late, { isUdp: true }))
  t.deepEqual(owners(cluster), { target: 1, late: 1 })
})

test('an address counts against a container once its network joins the router', (t) => {
  const cluster = world()
  for (const id of ['r-2', 'blue-r']) cluster.remove('port', id)
  const onRouter = { kind: 'router', router: 'r', adminUp: true } as const
  cluster.put(
    put('port', { ...onRouter, id: 'up', mac: macOf(routerOn(2)), addresses: ['192.0.2.1/24'] }),
  )
  cluster.bind('up', 'h2')
  t.true(reaches(cluster, { ...routed, id: 'up' }, { port: 1, isUdp: true }))
  cluster.put(...linkOf(2))
  t.true(reaches(cluster, routed, { isUdp: true }))
  t.deepEqual(owners(cluster), { target: 1, routed: 1 })
})

test('the limit still applies to the existing flows after a restart', (t) => {
  const cluster = world()
  t.true(reaches(cluster, routed))
  cluster.restart('h1')
  t.is(flood(cluster, routed), limit - 1)
  t.deepEqual(counts(cluster), { routed: [6, 15] })
  t.is(cluster.host('h1').forwarder.status().simulations, 0)
})

test("the limit follows a container that moves to the target's host and away again", (t) => {
  const cluster = world()
  t.is(flood(cluster, beside), limit)
  for (const host of ['h1', 'h3']) {
    cluster.bind(beside.id, host)
    cluster.run(1_500)
    t.false(reaches(cluster, beside), host)
    t.is(counts(cluster).beside?.[0], limit)
  }
})

test('deleting a container removes its connections on other hosts', (t) => {
  const cluster = world()
  flood(cluster, beside)
  t.true(reaches(cluster, beside2))
  for (const kind of ['binding', 'port'] as const) cluster.remove(kind, beside.id)
  cluster.run(500)
  t.deepEqual(counts(cluster), { beside2: [1, 0] })
  t.is(cluster.host('h1').forwarder.status().connections, 1)
})

test('senders beyond the bound count against the target until idle senders expire', (t) => {
  const cluster = world()
  const many = Array.from(
    { length: limits.senders - 1 },
    (_, at): TestEndpoint => ({ id: `s${at}`, network: 1, number: 100 + at }),
  )
  cluster.put(
    ...many.flatMap((endpoint, at) => [
      portOf(endpoint),
      put('binding', { id: endpoint.id, host: 'h2', interface: endpoint.id, tunnelKey: 100 + at }),
    ]),
  )
  t.true(many.every((endpoint) => reaches(cluster, endpoint, { flags: tcpRst })))
  t.true(reaches(cluster, beside))
  t.true(reaches(cluster, beside2, { isUdp: true }))
  t.deepEqual(owners(cluster), { beside: 1, target: 1 })
  // Keep the sender's flow in use.
  for (let ms = 0; ms <= limits.releaseMs; ms += 1_000) {
    reaches(cluster, beside2, { isUdp: true })
    cluster.run(1_000, 1_000)
  }
  t.is(flood(cluster, beside2, { isUdp: true }), limit)
  t.is(flood(cluster, many[0] ?? beside), limit)
  t.deepEqual(counts(cluster), { beside: [1, 0], beside2: [6, 14], s0: [6, 14] })
})

const anyEndpoint = fc.constantFrom<TestEndpoint>(beside, beside2, routed, routed2)
const anyHost = fc.constantFrom('h1', 'h2', 'h3')
const anyFamily = fc.constantFrom(4, 6)

/**
 * Random events: ports move and change addresses, blue leaves and joins the router, and packets (some
 * spoofed) are sent.
 */
const anyEvent = fc.oneof(
  fc.record({ kind: fc.constant('move'), station: anyEndpoint, host: anyHost }),
  fc.record({ kind: fc.constantFrom('declare', 'forget'), station: anyEndpoint }),
  fc.record({ kind: fc.constantFrom('link', 'unlink') }),
  {
    weight: 4,
    arbitrary: fc.record({
      ...{ kind: fc.constant('send'), family: anyFamily },
      ...{ station: anyEndpoint, claimed: anyEndpoint },
    }),
  },
)
type ClusterEvent = typeof anyEvent extends fc.Arbitrary<infer T> ? T : never

function applyEvent(cluster: Cluster, event: ClusterEvent): void {
  if (event.kind === 'move') cluster.bind(event.station.id, event.host)
  if (event.kind === 'declare') cluster.put(portOf(event.station))
  if (event.kind === 'forget') cluster.put(portOf(event.station, { stations: [] }))
  if (event.kind === 'link') cluster.put(...linkOf(2))
  if (event.kind === 'unlink') for (const id of ['r-2', 'blue-r']) cluster.remove('port', id)
  if (event.kind !== 'send') return
  const { station: endpoint, claimed, family } = event
  reaches(cluster, endpoint, { family, src: (family === 4 ? ipOf : ip6Of)(claimed) })
}

test('after any change each flow counts against the same port as a fresh simulation', (t) => {
  const sim = new Simulation()
  const property = fc.property(fc.array(anyEvent, { maxLength: 30, size: 'max' }), (all) => {
    const cluster = world()
    const { datapath, forwarder } = cluster.host('h1')
    for (const event of all) {
      applyEvent(cluster, event)
      for (const flow of datapath.flows()) {
        const text = formatFlow(flow, flow.actions ?? [])
        const now = simulate(forwarder.topology, flow.key, sim) === 'drop' ? [] : flowActions(sim)
        assert.equal(formatFlow(flow, now), text)
        assert(
          sim.mask.every((bits, at) => (bits & ~(flow.mask[at] ?? 0)) === 0),
          text,
        )
      }
    }
  })
  t.notThrows(() => fc.assert(property, { numRuns: scaled(200) }))
})
