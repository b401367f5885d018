/** Router ports with a routing daemon, and the routes that the daemon learns. */
import test from 'ava'
import { parseKey } from '../../packet/text.ts'
import { speakerInterface } from '../../topology/bgp.ts'
import { Cluster } from '../forwarder/cluster.ts'
import { host, type Item, keyOf, put, World } from '../forwarder/world.ts'
import { frameOf } from '../packet/frame.ts'

const daemon = speakerInterface('up')
const routerMac = '02:00:00:00:00:f0'
const peerMac = '02:00:00:00:00:02'
const inside = '02:00:00:00:00:0a'
const router = { id: 'r', adminUp: true, asn: 100 } as const
const base = { kind: 'router', router: 'r', adminUp: true } as const

/** A router with port `up` (10.0.1.1/24) to peer 10.0.1.2, and `down` (172.16.0.1/24). */
function edge(): World {
  const world = new World()
  world.put(
    put('router', router),
    put('port', { ...base, id: 'up', mac: routerMac, addresses: ['10.0.1.1/24'] }),
    put('port', {
      ...base,
      id: 'down',
      mac: '02:00:00:00:00:f1',
      addresses: ['172.16.0.1/24'],
      neighbors: [{ address: '172.16.0.2', mac: inside }],
    }),
    put('binding', { id: 'up', host, interface: 'eth1' }),
    put('binding', { id: 'down', host, interface: 'eth2' }),
    put('bgpPeer', { id: 'peer', router: 'r', asn: 3, address: '10.0.1.2' }),
  )
  return world
}

interface Segment {
  readonly src?: string
  readonly dst?: string
  readonly protocol?: number
  readonly ports?: readonly [number, number]
  readonly mac?: readonly [string, string]
}

function segment({
  src = '10.0.1.2',
  dst = '10.0.1.1',
  protocol = 6,
  ports: [from, to] = [40_000, 179],
  mac: [ethSrc, ethDst] = [peerMac, routerMac],
}: Segment): Uint8Array {
  const name = protocol === 6 ? 'tcp' : 'udp'
  const { key } = parseKey(
    `eth(src=${ethSrc},dst=${ethDst}),eth_type(0x0800),ipv4(src=${src},dst=${dst},` +
      `proto=${protocol},tos=0,ttl=1,frag=no),${name}(src=${from},dst=${to})`,
  )
  return frameOf(key)
}

function arp(op: 1 | 2, src: string, dst: string, from = peerMac, to = routerMac): Uint8Array {
  const { key } = parseKey(
    `eth(src=${from},dst=${to}),eth_type(0x0806),` +
      `arp(sip=${src},tip=${dst},op=${op},sha=${from},tha=${to})`,
  )
  return frameOf(key)
}

const leaves = (sent: readonly { readonly interface: string }[]) =>
  sent.map((frame) => frame.interface)

test("a peer's BGP and BFD packets reach the daemon unchanged", (t) => {
  const world = edge()
  for (const packet of [
    segment({}),
    segment({ ports: [179, 40_000] }),
    segment({ protocol: 17, ports: [50_000, 3784] }),
    segment({ protocol: 17, ports: [50_000, 4784] }),
  ]) {
    const sent = world.send('eth1', packet)
    t.deepEqual(leaves(sent), [daemon])
    t.deepEqual(sent[0]?.frame, packet)
  }
  t.is(world.datapath.counters().flows, 4)
})

test('nothing else reaches the daemon', (t) => {
  const world = edge()
  for (const packet of [
    segment({ src: '10.0.1.3' }),
    segment({ ports: [40_000, 22] }),
    segment({ protocol: 17, ports: [50_000, 179] }),
    segment({ dst: '172.16.0.1' }),
  ])
    t.false(leaves(world.send('eth1', packet)).includes(daemon))
  // This packet comes from the internal network, through the router.
  const from = segment({ src: '172.16.0.2', mac: [inside, '02:00:00:00:00:f1'] })
  t.false(leaves(world.send('eth2', from)).includes(daemon))
})

test("the daemon's frames leave through its port unchanged, and only from its MAC address", (t) => {
  const world = edge()
  const out = segment({ src: '10.0.1.1', dst: '10.0.1.2', mac: [routerMac, peerMac] })
  const sent = world.send(daemon, out)
  t.deepEqual(leaves(sent), ['eth1'])
  t.deepEqual(sent[0]?.frame, out)
  const arpRequest = arp(1, '10.0.1.1', '10.0.1.2', routerMac, 'ff:ff:ff:ff:ff:ff')
  t.deepEqual(leaves(world.send(daemon, arpRequest)), ['eth1'])
  t.deepEqual(leaves(world.send(daemon, segment({ mac: [inside, peerMac] }))), [])
})

test("a peer's ARP reply reaches both the router and the daemon", (t) => {
  const world = edge()
  t.deepEqual(leaves(world.send('eth1', arp(2, '10.0.1.2', '10.0.1.1'))), [daemon])
  const learned = { id: 'l', router: 'r', dst: '20.0.0.0/8', port: 'up', gateway: '10.0.1.2' }
  world.put(put('learnedRoute', { ...learned, weight: 20, host }))
  // The peer is already resolved, so no ARP request is sent.
  const away = segment({ src: '172.16.0.2', dst: '20.0.0.1', mac: [inside, '02:00:00:00:00:f1'] })
  t.deepEqual(leaves(world.send('eth2', withHighTtl(away))), ['eth1'])
})

test('without a peer, an AS number or the binding there is no daemon', (t) => {
  const world = edge()
  t.deepEqual(leaves(world.send('eth1', segment({}))), [daemon])
  world.remove('bgpPeer', 'peer')
  t.deepEqual(leaves(world.send('eth1', segment({}))), ['eth1'], 'a reset')
  t.false(world.datapath.ports().some(({ name }) => name === daemon))
  world.put(put('bgpPeer', { id: 'peer', router: 'r', asn: 3, address: '10.0.1.2' }))
  t.deepEqual(leaves(world.send('eth1', segment({}))), [daemon])
  const { asn: _, ...plain } = router
  world.put(put('router', plain))
  t.false(world.datapath.ports().some(({ name }) => name === daemon))
})

test('chains do not block a session', (t) => {
  const world = edge()
  world.put(
    put('chain', { id: 'closed' }),
    put('rule', { id: 'x', chain: 'closed', position: 1, action: { kind: 'drop' } }),
    put('router', { ...router, inboundChain: 'closed', outboundChain: 'closed' }),
  )
  t.deepEqual(leaves(world.send('eth1', segment({}))), [daemon])
  const out = segment({ src: '10.0.1.1', dst: '10.0.1.2', mac: [routerMac, peerMac] })
  t.deepEqual(leaves(world.send(daemon, out)), ['eth1'])
})

test('the link to the daemon may appear late and disappear', (t) => {
  const world = edge()
  world.datapath.loseInterface(daemon)
  world.wait(1_100)
  t.false(leaves(world.send('eth1', segment({}))).includes(daemon))
  world.datapath.gainInterface(daemon)
  world.wait(1_100)
  t.deepEqual(leaves(world.send('eth1', segment({}))), [daemon])
})

test('equal learned routes share connections, and a withdrawn route gets none', (t) => {
  const world = edge()
  world.put(
    put('port', { ...base, id: 'other', mac: '02:00:00:00:00:f2', addresses: ['10.0.2.1/24'] }),
    put('binding', { id: 'other', host, interface: 'eth3' }),
  )
  world.send('eth1', arp(2, '10.0.1.2', '10.0.1.1'))
  world.send('eth3', arp(2, '10.0.2.2', '10.0.2.1', '02:00:00:00:00:03', '02:00:00:00:00:f2'))
  const route = { router: 'r', dst: '20.0.0.0/8', weight: 20, host }
  world.put(
    put('learnedRoute', { ...route, id: 'a', port: 'up', gateway: '10.0.1.2' }),
    put('learnedRoute', { ...route, id: 'b', port: 'other', gateway: '10.0.2.2' }),
  )
  const usedPorts = () => {
    const seen = new Map<string, number>()
    for (let port = 1; port <= 64; port++) {
      const away = segment({
        src: '172.16.0.2',
        dst: '20.0.0.1',
        ports: [1_000 + port, 80],
        mac: [inside, '02:00:00:00:00:f1'],
      })
      for (const name of leaves(world.send('eth2', withHighTtl(away))))
        seen.set(name, (seen.get(name) ?? 0) + 1)
    }
    return seen
  }
  const shared = usedPorts()
  t.true((shared.get('eth1') ?? 0) > 10 && (shared.get('eth3') ?? 0) > 10)
  world.remove('learnedRoute', 'a')
  t.deepEqual([...usedPorts()], [['eth3', 64]])
  world.remove('learnedRoute', 'b')
  t.false(usedPorts().has('eth3'))
})

test('a new agent keeps the flows of a session', (t) => {
  const world = edge()
  world.send('eth1', segment({}))
  world.send(daemon, segment({ src: '10.0.1.1', dst: '10.0.1.2', mac: [routerMac, peerMac] }))
  const before = world.datapath.counters().flows
  world.restart()
  t.is(world.datapath.counters().flows, before)
  t.is(before, 2)
})

const remoteMac = '02:00:00:00:00:f8'

/** Routers `r` (10.0.1.1) and `q` (10.0.1.2), each with an AS number, joined by a bridge or directly. */
function pair({ bridged }: { readonly bridged: boolean }): readonly Item[] {
  const port = (id: string, peer: string) =>
    put('port', { kind: 'bridge', bridge: 'b', adminUp: true, id, peer })
  const end = (id: string, name: string, mac: string, n: number, peer: string) =>
    put('port', { ...base, router: name, id, mac, addresses: [`10.0.1.${n}/24`], peer })
  return [
    put('router', router),
    put('router', { id: 'q', adminUp: true, asn: 200 }),
    ...(bridged
      ? [put('bridge', { id: 'b', adminUp: true }), port('b1', 'up'), port('b2', 'q1')]
      : []),
    end('up', 'r', routerMac, 1, bridged ? 'b1' : 'q1'),
    end('q1', 'q', remoteMac, 2, bridged ? 'b2' : 'up'),
    put('bgpPeer', { id: 'peer', router: 'r', asn: 200, address: '10.0.1.2' }),
    put('bgpPeer', { id: 'back', router: 'q', asn: 100, address: '10.0.1.1' }),
  ]
}

/** Returns the item that places the daemon of a linked port on a host. */
function speakerBinding(id: string, from: string, tunnelKey: number): Item {
  return put('binding', { id, host: from, interface: speakerInterface(id), tunnelKey })
}

const other = speakerInterface('q1')
const hello = segment({ src: '10.0.1.1', dst: '10.0.1.2', mac: [routerMac, remoteMac] })
const request = arp(1, '10.0.1.1', '10.0.1.2', routerMac, 'ff:ff:ff:ff:ff:ff')

for (const bridged of [true, false])
  test(`daemons of two routers reach each other ${bridged ? 'over a bridge' : 'over a link'}`, (t) => {
    const world = new World()
    world.put(...pair({ bridged }), speakerBinding('up', host, 1), speakerBinding('q1', host, 2))
    const sent = world.send(daemon, hello)
    t.deepEqual(leaves(sent), [other])
    t.deepEqual(sent[0]?.frame, hello)
    const [reply] = world.send(daemon, request)
    t.deepEqual(
      [reply?.interface, reply?.frame],
      [daemon, arp(2, '10.0.1.2', '10.0.1.1', remoteMac)],
    )
    world.remove('binding', 'q1')
    t.false(leaves(world.send(daemon, hello)).includes(other))
    t.false(world.datapath.ports().some(({ name }) => name === other))
  })

test('daemons of two routers may be on two hosts, and move', (t) => {
  const cluster = new Cluster(['h1', 'h2', 'h3'])
  cluster.put(
    ...pair({ bridged: true }),
    speakerBinding('up', 'h1', 1),
    speakerBinding('q1', 'h2', 2),
  )
  const receiversOf = (from: string) => {
    cluster.delivered.length = 0
    cluster.host(from).datapath.inject(daemon, hello)
    cluster.run(20)
    return cluster.delivered.map(({ host: at, interface: name, frame }) => [at, name, frame])
  }
  t.deepEqual(receiversOf('h1'), [['h2', other, hello]])
  cluster.put(speakerBinding('q1', 'h3', 2))
  t.deepEqual(receiversOf('h1'), [['h3', other, hello]])
  cluster.put(speakerBinding('up', 'h3', 1))
  t.deepEqual(receiversOf('h3'), [['h3', other, hello]])
})

/** Returns the frame with a TTL that is high enough to cross a router. */
function withHighTtl(frame: Uint8Array): Uint8Array {
  const key = keyOf(frame)
  key[9] = ((key[9] ?? 0) & 0xff00_ffff) | (64 << 16)
  return frameOf(key)
}
