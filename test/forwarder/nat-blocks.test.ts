/** SNAT port blocks: hosts that share an SNAT address allocate and release its ports in blocks. */
import test from 'ava'
import { readU16 } from '../../packet/bytes.ts'
import { parseKey } from '../../packet/text.ts'
import { frameOf } from '../packet/frame.ts'
import type { Cluster } from './cluster.ts'
import { frame, sourceOf } from './cluster-world.ts'
import {
  ack,
  announce,
  close,
  expire,
  heldBy,
  natCluster,
  open,
  segment,
  sendReply,
  server,
  syn,
  zoneShares,
} from './nat-world.ts'
import { put } from './world.ts'

const [minuteMs, hourMs] = [60_000, 3_600_000]
const narrow = [2000, 2099] as const

function problemOf(made: Cluster, host: string): string {
  return made.host(host).forwarder.status().connectionProblem ?? ''
}

function otherHosts(count: number) {
  return Array.from({ length: count }, (_, at) => put('host', { id: `o${at}`, name: `o${at}` }))
}

function isDistinct(...lists: readonly (readonly number[])[]): boolean {
  return new Set(lists.flat()).size === lists.flat().length
}

/** Advances the clock while a connection of in1 stays active. */
function keepAlive(made: Cluster, srcPort: number, ms: number): void {
  for (let left = ms; left > 0; left -= minuteMs) {
    made.send('in1', segment('in1', srcPort, 16))
    made.run(minuteMs, 10_000)
  }
}

test('one of 100 hosts opens 3000 connections to one destination, then releases its blocks', (t) => {
  const made = natCluster({ items: otherHosts(97) })
  const ports = open(made, 'in1', 10_000, 3_000)
  t.is(new Set(ports).size, 3_000)
  t.is(problemOf(made, 'h1'), '')
  t.true(heldBy(made, 'h1') < 16_000)
  t.true(made.store.commits < 20)
  t.true(isDistinct(ports, open(made, 'in4', 10_000, 100)))
  close(made, 'in1', 10_000, 3_000)
  close(made, 'in4', 10_000, 100)
  made.run(2 * minuteMs, 1_000)
  t.deepEqual(zoneShares(made), [])
})

test('most blocks are released when a trickle of connections follows a burst', (t) => {
  const made = natCluster()
  open(made, 'in1', 10_000, 1_000)
  t.true(heldBy(made, 'h1') >= 488)
  close(made, 'in1', 10_000, 1_000)
  made.run(5_000, 1_000)
  for (let at = 0; at < 12; at++) {
    made.run(10_000, 1_000)
    t.is(open(made, 'in1', 20_000 + at * 5, 5).length, 5)
  }
  t.is(heldBy(made, 'h1'), 0)
})

test('the first connections do not need the store', (t) => {
  const made = natCluster()
  for (const host of ['h1', 'h2', 'h3']) made.disconnect(host)
  const [one, other] = [open(made, 'in1', 10_000, 512), open(made, 'in4', 10_000, 512)]
  t.deepEqual([one.length, other.length], [512, 512])
  t.true(isDistinct(one, other))
})

test('blocks stay usable without the store, even when idle or after a restart', (t) => {
  const made = natCluster()
  open(made, 'in1', 10_000, 800)
  const size = 512 + heldBy(made, 'h1')
  close(made, 'in1', 10_000, 800)
  made.disconnect('h1')
  expire(made, 'h1')
  made.run(10 * minuteMs, 5_000)
  made.restart('h1')
  announce(made, 'h1')
  made.run(3_000, 50)
  t.is(open(made, 'in1', 20_000, size + 10).length, size)
  made.run(2_500, 50)
  t.regex(
    problemOf(made, 'h1'),
    /dropped \(10 recently.*of router\/r.*check its connection to the store/,
  )
  made.reconnect('h1')
  made.run(20)
  t.is(open(made, 'in1', 20_000 + size, 10).length, 10)
})

test('a delayed block release preserves the connections that were opened meanwhile', (t) => {
  const made = natCluster({ ports: narrow })
  open(made, 'in1', 10_000, 1)
  close(made, 'in1', 10_000, 1)
  made.disconnect('h1')
  made.run(2 * minuteMs, 1_000)
  const late = open(made, 'in1', 11_000, 4)
  made.reconnect('h1')
  made.run(20)
  t.is(late.length, 4)
  t.true(isDistinct(late, open(made, 'in4', 10_000, 50)))
  made.run(20_000, 1_000)
  t.true(isDistinct(late, open(made, 'in4', 11_000, 50)))
})

for (const protocol of [6, 17] as const)
  test(`in a small range the first packet of protocol ${protocol} waits for its block`, (t) => {
    const made = natCluster({ ports: narrow })
    const packet = { from: 'in1', src: '10.0.0.2', dst: server, srcPort: 4000, dstPort: 53 }
    const left = made.exchange('in1', frame({ ...packet, protocol, flags: syn }))
    t.true(left.length === 1 && left.map(sourceOf).every((port) => port >= 2000 && port <= 2099))
    t.deepEqual(made.host('h1').forwarder.status().drops, {})
  })

test('the queue of packets that wait for a block is bounded', (t) => {
  const made = natCluster({ ports: narrow })
  made.disconnect('h1')
  open(made, 'in1', 10_000, 200)
  t.is(made.host('h1').forwarder.status().awaited, 128)
  made.run(2_100, 50)
  open(made, 'in1', 11_000, 1)
  const { awaited, dropsByCode } = made.host('h1').forwarder.status()
  t.deepEqual([awaited, dropsByCode], [0, { 'nat-ports-exhausted': 201 }])
})

test('a busy host leaves ports for others, and the status names the holders when none is free', (t) => {
  const made = natCluster({ ports: narrow })
  const [one, other] = [open(made, 'in1', 10_000, 120), open(made, 'in4', 10_000, 20)]
  made.run(500)
  t.deepEqual([one.length, other.length], [87, 13])
  t.true(isDistinct(one, other))
  t.regex(
    problemOf(made, 'h3'),
    /has 13 of the shared SNAT ports .* to host h1; add ports or addresses/,
  )
  close(made, 'in1', 10_000, 87)
  made.run(70_000, 1_000)
  t.is(open(made, 'in4', 10_013, 7).length, 7)
})

test('a small range serves all hosts even if it lies within one reserve', (t) => {
  const made = natCluster({ ports: [65_500, 65_535] })
  const [one, other] = [open(made, 'in1', 10_000, 5), open(made, 'in4', 10_000, 5)]
  t.is(new Set([...one, ...other]).size, 10)
})

test('only clients with ports below 1024 get ports below 1024', (t) => {
  const made = natCluster({ ports: [1, 65_535] })
  const low = [...open(made, 'in1', 600, 100), ...open(made, 'in4', 600, 100)]
  t.is(new Set(low.filter((port) => port < 1024)).size, 200)
  t.is(open(made, 'in1', 10_000, 700).filter((port) => port >= 1024).length, 700)
})

const stations = [
  { from: 'in1', eth: 'eth(src=02:00:00:00:00:01,dst=02:00:00:00:00:f1)', last: 2 },
  { from: 'in4', eth: 'eth(src=02:00:00:00:00:04,dst=02:00:00:00:00:f1)', last: 5 },
] as const

test('echo requests from two hosts with the same id get different ids', (t) => {
  const made = natCluster({ ports: [1, 65_535] })
  const ids = stations.flatMap(({ from, eth, last }) => {
    const ip = `ipv4(src=10.0.0.${last},dst=${server},proto=1,tos=0,ttl=64,frag=no)`
    const { key } = parseKey(`${eth},eth_type(0x0800),${ip},icmp(type=8,code=0)`)
    return made.exchange(from, frameOf(key)).map((left) => readU16(left.frame, 38))
  })
  t.is(new Set(ids.filter((id) => id >= 1024)).size, 2)
})

test('IPv6 connections allocate and retain blocks', (t) => {
  const made = natCluster()
  const [inner, outer] = [made.topology.get('port', 'r-b'), made.topology.get('port', 'up2')]
  if (inner?.kind !== 'router' || outer?.kind !== 'router') return t.fail()
  const neighbors6 = [{ address: '2001:db8::2', mac: '02:00:00:00:00:e2' }]
  const targets = [
    { first: '2001:db8::9', last: '2001:db8::9', ports: { first: 2000, last: 2099 } },
  ]
  const action = { kind: 'snat', targets, verdict: 'accept' } as const
  made.put(
    put('port', { ...inner, addresses6: ['fd00::1/64'] }),
    put('port', { ...outer, addresses6: ['2001:db8::1/64'], neighbors6 }),
    put('rule', { id: 'six', chain: 'out', position: 2, action }),
  )
  const ports = stations.flatMap(({ from, eth, last }) => {
    const ip = `ipv6(src=fd00::${last},dst=2001:db8::2,proto=6,tclass=0,hlimit=64,frag=no)`
    const { key } = parseKey(`${eth},eth_type(0x86dd),${ip},tcp(src=2000,dst=80),tcp_flags(2)`)
    return made.exchange(from, frameOf(key)).map(sourceOf)
  })
  t.is(new Set(ports).size, 2)
  made.run(2 * minuteMs, 1_000)
  t.true(heldBy(made, 'h1') > 0 && heldBy(made, 'h3') > 0)
})

test("a balancer's SNAT address offers more than an equal share of ports, without duplicates", (t) => {
  const vip = { id: 'vip', pool: 'pool', loadBalancer: 'lb', address: server, port: 80 }
  const member = { id: 'm', pool: 'pool', address: '10.0.0.5', port: 80, weight: 1 }
  const made = natCluster({
    items: [
      ...otherHosts(97),
      put('loadBalancer', { id: 'lb', router: 'r', adminUp: true }),
      put('balancerPool', { id: 'pool', loadBalancer: 'lb', adminUp: true }),
      put('poolMember', { ...member, adminUp: true }),
      put('vip', { ...vip, protocol: 'tcp', persistence: 'none', adminUp: true }),
    ],
  })
  const ports = [...open(made, 'in1', 10_000, 1_000), ...open(made, 'in4', 10_000, 100)]
  t.is(new Set(ports).size, 1_100)
  made.run(2 * minuteMs, 1_000)
  t.true(heldBy(made, 'h1') >= 980)
})

test('a new agent keeps flows, connections and blocks', (t) => {
  const made = natCluster({ ports: narrow })
  const before = open(made, 'in1', 10_000, 20)
  const held = heldBy(made, 'h1')
  made.restart('h1')
  t.is(made.host('h1').forwarder.status().flows >= 20, true)
  made.run(3_000, 50)
  t.deepEqual(open(made, 'in1', 10_000, 20), before)
  t.is(heldBy(made, 'h1'), held)
  t.true(isDistinct(before, open(made, 'in1', 11_000, 20)))
})

for (const awayMs of [0, 20_000])
  test(`blocks are released when an agent stops for ${awayMs} ms before it reports closed connections`, (t) => {
    const made = natCluster({ ports: narrow })
    for (const port of open(made, 'in1', 10_000, 20)) sendReply(made, port)
    // A connection without the last packet of its handshake would expire in time anyway.
    for (let port = 10_000; port < 10_020; port++)
      made.exchange('in1', segment('in1', port, ack), 5)
    made.isBlocked = (from, _, isState) => isState && from === 'h1'
    close(made, 'in1', 10_000, 20)
    made.restart('h1', () => made.run(awayMs, 1_000), true)
    // The other host is busy, and replies long after packets have stopped waiting for it.
    made.run(5_000, 100)
    made.isBlocked = () => false
    made.run(500, 10)
    made.run(2 * minuteMs, 1_000)
    t.deepEqual(zoneShares(made), [])
    t.is(made.host('h2').forwarder.topology.state.size, 0)
  })

test('a block stays allocated while its connection is alive on another host', (t) => {
  const made = natCluster({ ports: narrow })
  const [port = 0] = open(made, 'in1', 10_000, 1)
  sendReply(made, port)
  made.bind('in1', 'h2')
  keepAlive(made, 10_000, 5 * hourMs)
  t.false(open(made, 'in4', 10_000, 100).includes(port))
  t.deepEqual(sendReply(made, port), [`h2 in1: ${server}:80 > 10.0.0.2:10000`])
})

for (const [how, waitMs] of [
  ['is silent for hours', 3 * hourMs],
  ['is removed', 2 * minuteMs],
] as const)
  test(`the blocks of a host that ${how} are released, except for ports in use elsewhere`, (t) => {
    const made = natCluster({ ports: narrow })
    const [port = 0] = open(made, 'in1', 10_000, 80)
    sendReply(made, port)
    close(made, 'in1', 10_001, 79)
    made.bind('in1', 'h2')
    made.run(500)
    made.host('h1').isDead = true
    expire(made, 'h1')
    if (how === 'is removed') made.remove('host', 'h1')
    keepAlive(made, 10_000, waitMs - minuteMs)
    t.true(heldBy(made, 'h1') >= 80)
    keepAlive(made, 10_000, 2 * minuteMs)
    t.is(heldBy(made, 'h1'), 0)
    const others = open(made, 'in4', 10_000, 100)
    t.true(others.length > 80 && !others.includes(port))
    t.deepEqual(sendReply(made, port), [`h2 in1: ${server}:80 > 10.0.0.2:10000`])
  })

test('ports in use are kept when a restored store lacks their block', (t) => {
  const made = natCluster({ ports: narrow })
  const before = open(made, 'in1', 10_000, 5)
  made.run(10_000, 1_000)
  for (const { id } of zoneShares(made)) made.remove('natShare', id)
  made.run(10_000, 1_000)
  t.true(isDistinct(before, open(made, 'in4', 10_000, 50)))
})

test('a disconnected host stops using its blocks before other hosts may take them', (t) => {
  const made = natCluster()
  open(made, 'in1', 10_000, 800)
  close(made, 'in1', 10_000, 800)
  made.disconnect('h1')
  expire(made, 'h1')
  made.run(2.5 * hourMs, 30_000)
  t.true(heldBy(made, 'h1') > 0)
  t.is(open(made, 'in1', 20_000, 600).length, 512)
  made.reconnect('h1')
  announce(made, 'h1')
  made.run(3_000, 50)
  t.is(open(made, 'in1', 30_000, 600).length, 600)
})

test('blocks avoid the share and the allocated ports of a host without a reserve', (t) => {
  const made = natCluster({ ports: [2000, 2299], registered: ['h2', 'h3'] })
  const [old, fresh] = [open(made, 'in1', 10_000, 60), open(made, 'in4', 10_000, 200)]
  made.run(500)
  t.true(old.length === 60 && old.every((port) => port < 2100))
  t.true(fresh.length > 100 && fresh.every((port) => port >= 2100))
  t.regex(problemOf(made, 'h3'), /reserved for host h1; start the agent there/)
  expire(made, 'h1')
  made.run(minuteMs, 1_000)
  t.deepEqual(open(made, 'in4', 11_000, 50), [], 'the host may only be disconnected from the store')
  made.restart('h1')
  announce(made, 'h1')
  made.run(3_000, 50)
  const later = [open(made, 'in1', 12_000, 10), open(made, 'in4', 12_000, 50)]
  t.is(later[0]?.length, 10)
  t.true(isDistinct(old, fresh, ...later))
})

test('equal shares do not reserve low ports', (t) => {
  const made = natCluster({ ports: [1, 3000], registered: [] })
  t.true(open(made, 'in1', 10_000, 50).every((port) => port <= 1000))
  t.true(open(made, 'in4', 600, 50).every((port) => port > 2000))
})

test('a single host uses all ports without requests, and a joining host avoids those in use', (t) => {
  const made = natCluster({ ports: narrow, registered: ['h1'] })
  for (const host of ['h2', 'h3']) made.remove('host', host)
  made.run(20)
  t.deepEqual(made.topology.list('natShare'), [])
  const before = open(made, 'in1', 2000, 70)
  t.deepEqual([before[0], before.length, made.topology.list('natShare')], [2000, 70, []])
  made.put(put('host', { id: 'h2', name: 'h2' }), put('host', { id: 'h3', name: 'h3' }))
  for (const host of ['h2', 'h3']) announce(made, host)
  made.run(50)
  const after = open(made, 'in4', 10_000, 40)
  t.is(after.length, 30)
  t.true(isDistinct(before, after))
})
