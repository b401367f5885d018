/** The forwarder's behaviour at its limits and on datapath errors. */
import test from 'ava'
import { DatapathError, type Upcall } from '../../datapath/datapath.ts'
import { halves } from '../../forwarder/flow/actions.ts'
import { formatMac } from '../../packet/address.ts'
import { createKey, equalKeys } from '../../packet/flow-key.ts'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import { parseActions } from '../../packet/text.ts'
import { frame } from '../packet/frame.ts'
import { host, type Item, put, World } from './world.ts'
import { wrap } from './wrapper.ts'

const mac = (n: number) => formatMac(0x0200_0000_0000 + n)
const eth = (src: number, dst: number | string, type = '0x86dd') =>
  frame(`eth(src=${mac(src)},dst=${typeof dst === 'string' ? dst : mac(dst)}),eth_type(${type})`)
const broadcast = 'ff:ff:ff:ff:ff:ff'

/** Returns a bridge with ports `p0`… on interfaces `if0`…. The endpoint on port n has MAC address n + 1. */
function bridgeOf(count: number, stations = true): Item[] {
  const items: Item[] = [put('bridge', { id: 'red', adminUp: true })]
  for (let n = 0; n < count; n++)
    items.push(
      put('port', {
        id: `p${n}`,
        kind: 'bridge',
        bridge: 'red',
        adminUp: true,
        stations: stations ? [{ mac: mac(n + 1), addresses: [] }] : [],
      }),
      put('binding', { id: `p${n}`, host, interface: `if${n}` }),
    )
  return items
}

/** A router with two exterior ports, 10.1.0.1/24 on `if1` and 10.2.0.1/24 on `if2`. */
function routerOf(): Item[] {
  return [
    put('router', { id: 'r', adminUp: true }),
    ...[1, 2].flatMap((n) => [
      put('port', {
        id: `q${n}`,
        kind: 'router',
        router: 'r',
        adminUp: true,
        mac: mac(0xf0 + n),
        addresses: [`10.${n}.0.1/24`],
      }),
      put('binding', { id: `q${n}`, host, interface: `if${n}` }),
    ]),
  ]
}

const udp = (dst: string, port = 1, ttl = 64) =>
  frame(
    `eth(src=${mac(9)},dst=${mac(0xf1)}),eth_type(0x0800),` +
      `ipv4(src=10.1.0.9,dst=${dst},proto=17,tos=0,ttl=${ttl},frag=no),udp(src=${port},dst=2)`,
  )

test('a burst that arrives before its flow is installed is simulated once', (t) => {
  const world = new World()
  world.put(...bridgeOf(2))
  for (let n = 0; n < 50; n++) world.datapath.inject('if0', eth(1, 2))
  world.forwarder.round(64)
  t.is(world.takeSent().length, 50)
  t.is(world.forwarder.status().simulations, 1)
})

test('packets right after a handshake find their flow, so that no reset overtakes data', (t) => {
  const segment = (flags: number) =>
    frame(
      `eth(src=${mac(1)},dst=${mac(2)}),eth_type(0x0800),ipv4(src=10.0.0.1,dst=10.0.0.2,` +
        `proto=6,tos=0,ttl=64,frag=no),tcp(src=80,dst=40000),tcp_flags(0x${flags.toString(16)})`,
    )
  for (const flags of [tcpSyn, tcpSyn | tcpAck]) {
    const world = new World({
      between: (inner) =>
        wrap(inner, {
          // The receiver wakes up, and both ends exchange packets before the agent runs again.
          execute: (...call) => {
            inner.execute(...call)
            if (inner.counters().upcalls === 1) inner.inject('if0', segment(tcpAck))
          },
        }),
    })
    world.put(...bridgeOf(2))
    t.is(world.send('if0', segment(flags)).length, 2)
    t.is(world.forwarder.status().packets, 1)
  }
})

test('a packet with a field that the key cannot represent is forwarded without a flow', (t) => {
  const world = new World({
    between: (inner) =>
      wrap(inner, {
        receive: (budget, handle) =>
          inner.receive(budget, (upcall) => handle({ ...upcall, keyComplete: false })),
      }),
  })
  world.put(...bridgeOf(2))
  t.is(world.send('if0', eth(1, 2)).length, 1)
  t.is(world.send('if0', eth(1, 2)).length, 1)
  t.is(world.forwarder.status().flows, 0)
})

test('a malformed packet is counted regardless of its key', (t) => {
  const upcall: Upcall = {
    reason: 'miss',
    packet: new Uint8Array(13),
    key: createKey(),
    keyComplete: true,
    offload: undefined,
  }
  const world = new World({
    between: (inner) =>
      wrap(inner, {
        receive(_, handle) {
          handle(upcall)
          return 1
        },
      }),
  })
  world.forwarder.round(1)
  t.deepEqual(world.forwarder.status().dropsByCode, { 'malformed-frame': 1 })
  t.deepEqual(world.forwarder.status().drops, { 'malformed frame': 1 })
})

test('packets from an unbound vport are dropped until it is bound to a port', (t) => {
  const world = new World()
  world.datapath.addPort('if0')
  t.deepEqual(world.send('if0', eth(1, 2)), [])
  t.is(world.forwarder.status().flows, 1)
  world.put(...bridgeOf(2))
  t.is(world.send('if0', eth(1, 2)).length, 1)
})

test('a flood with too many actions for a flow still reaches all ports', (t) => {
  const most = 40
  const world = new World({
    actionsMax: most,
    between: (inner) =>
      wrap(inner, {
        execute(packet, offload, inPort, actions) {
          if (actions.length > most) throw new DatapathError('E2BIG', 'too many actions')
          inner.execute(packet, offload, inPort, actions)
        },
      }),
  })
  world.put(...bridgeOf(101))
  const sent = world.send('if0', eth(1, broadcast))
  t.is(new Set(sent.map((sent) => sent.interface)).size, 100)
  t.is(sent.length, 100)
  t.is(world.forwarder.status().flows, 0)
  t.true((world.forwarder.status().refused.E2BIG ?? 0) > 0)
})

test('the halves of a flood start with the rewrites that are still in effect', (t) => {
  const tunnel = (n: number) => `set(tunnel(tun_id=${n},src=10.0.0.1,dst=10.0.0.${n}))`
  const split = (text: string) => halves(parseActions(text))
  const start = `set(ipv4(ttl=3)),push_vlan(vid=5,pcp=0),1,pop_vlan,${tunnel(2)},9,${tunnel(3)},9`
  t.deepEqual(split(`${start},9,${tunnel(4)},9,2`), [
    parseActions(start),
    parseActions(`set(ipv4(ttl=3)),${tunnel(3)},9,${tunnel(4)},9,2`),
  ])
  t.deepEqual(split(`${tunnel(2)},9`), [])
})

test('an exact-match flow is installed when there are too many masks', (t) => {
  const exact = createKey().fill(0xffff_ffff)
  const world = new World({
    between: (inner) =>
      wrap(inner, {
        install(match, actions) {
          if (match.mask[8] !== 0 && !equalKeys(match.mask, exact))
            throw new DatapathError('E2BIG', 'too many masks')
          return inner.install(match, actions)
        },
      }),
  })
  world.put(...bridgeOf(3))
  t.is(world.send('if0', eth(1, broadcast)).length, 2)
  t.is(world.send('if0', eth(1, broadcast)).length, 2)
  t.is(world.forwarder.status().packets, 1)
  t.is(world.forwarder.status().refused.E2BIG, 1)
  t.is(world.send('if0', eth(1, broadcast, '0x88cc')).length, 2)
  t.is(world.forwarder.status().packets, 2)
})

test('a full datapath evicts the longest-idle flows', (t) => {
  const world = new World({ flowsMax: 40 })
  world.put(...bridgeOf(12))
  let sent = 0
  for (let a = 1; a <= 12; a++)
    for (let b = 1; b <= 12; b++) {
      world.nowMs += 10
      if (a !== b) sent += world.send(`if${a - 1}`, eth(a, b)).length
    }
  t.is(sent, 132)
  const status = world.forwarder.status()
  t.is(status.flows, world.datapath.counters().flows)
  t.true(status.evicted > 0)
})

test('the flow limit is enforced, and active flows outlive idle flows', (t) => {
  const world = new World({ flowLimit: 20 })
  world.put(...bridgeOf(12))
  world.send('if0', eth(1, 2))
  for (let a = 2; a <= 12; a++)
    for (let b = 1; b <= 12; b++) {
      world.nowMs += 10
      if (a !== b) world.send(`if${a - 1}`, eth(a, b))
      world.send('if0', eth(1, 2))
      t.true(world.datapath.counters().flows <= 20)
    }
  // Only the first packet of this flow caused an upcall.
  t.is(world.forwarder.status().packets, 1 + 11 * 11)
})

test('ICMP errors are rate-limited, and the kernel temporarily drops the excess', (t) => {
  const world = new World()
  world.put(...routerOf())
  let errors = 0
  for (let n = 0; n < 300; n++) errors += world.send('if1', udp('8.8.8.8', n)).length
  t.is(errors, 100)
  t.is(world.forwarder.status().flows, 1)
  const { packets } = world.forwarder.status()
  world.send('if1', udp('8.8.8.8', 7))
  t.is(world.forwarder.status().packets, packets)
  world.wait(1_300)
  t.is(world.forwarder.status().flows, 0)
  t.is(world.send('if1', udp('8.8.8.8', 7)).length, 1)
})

test('every echo request gets a reply', (t) => {
  const world = new World()
  world.put(...routerOf())
  const echo = frame(
    `eth(src=${mac(9)},dst=${mac(0xf1)}),eth_type(0x0800),` +
      'ipv4(src=10.1.0.9,dst=10.2.0.1,proto=1,tos=0,ttl=64,frag=no),icmp(type=8,code=0)',
  )
  let replies = 0
  for (let n = 0; n < 300; n++) replies += world.send('if1', echo).length
  t.is(replies, 300)
  t.is(world.forwarder.status().flows, 0)
})

test('the ARP queue is bounded, and all queued packets are released', (t) => {
  const world = new World()
  world.put(...routerOf())
  for (let n = 0; n < 100; n++) world.send('if1', udp('10.2.0.50', n))
  t.is(world.forwarder.status().parked, 64)
  for (let n = 51; n < 251; n++)
    for (const port of [1, 2]) world.send('if1', udp(`10.2.0.${n}`, port))
  t.is(world.forwarder.status().parked, 256)
  t.is(world.forwarder.status().dropsByCode['neighbor-queue-full'], 36 + 400 - 192)
  const sent = world.wait(3_300)
  t.is(world.forwarder.status().parked, 0)
  t.is(sent.filter((sent) => sent.interface === 'if1').length, 100)
  t.is(world.forwarder.status().icmpErrorsHeld, 156)
})

test('queued packets are forwarded in order when the neighbour replies', (t) => {
  const world = new World()
  world.put(...routerOf())
  for (let n = 1; n <= 5; n++) world.send('if1', udp('10.2.0.50', n))
  const reply = frame(
    `eth(src=${mac(0x50)},dst=${mac(0xf2)}),eth_type(0x0806),` +
      `arp(sip=10.2.0.50,tip=10.2.0.1,op=2,sha=${mac(0x50)},tha=${mac(0xf2)})`,
  )
  const sent = world.send('if2', reply)
  t.deepEqual(
    sent.map((sent) => [sent.interface, sent.frame[35]]),
    [1, 2, 3, 4, 5].map((n) => ['if2', n]),
  )
})

test('a queued packet is forwarded when its neighbour is declared, and dropped with its port', (t) => {
  const world = new World()
  const items = routerOf()
  world.put(...items)
  world.send('if1', udp('10.2.0.50'))
  const port = world.topology.get('port', 'q2')
  if (port?.kind === 'router')
    world.put(put('port', { ...port, neighbors: [{ address: '10.2.0.50', mac: mac(0x50) }] }))
  t.is(world.takeSent().filter((sent) => sent.interface === 'if2').length, 1)
  world.send('if1', udp('10.2.0.51'))
  world.remove('binding', 'q1')
  world.remove('port', 'q1')
  t.is(world.forwarder.status().parked, 0)
  t.is(world.forwarder.status().dropsByCode['port-deleted'], 1)
})

test('a queued packet installs no flow if its interface has disappeared', (t) => {
  const world = new World()
  world.put(...routerOf())
  world.send('if1', udp('10.2.0.50'))
  world.datapath.loseInterface('if1')
  world.wait(1_100)
  const port = world.topology.get('port', 'q2')
  if (port?.kind === 'router')
    world.put(put('port', { ...port, neighbors: [{ address: '10.2.0.50', mac: mac(0x50) }] }))
  t.is(world.takeSent().filter((sent) => sent.interface === 'if2').length, 1)
  t.is(world.forwarder.status().flows, 0)
})

test('the forwarder reports the time until its next timer', (t) => {
  const world = new World()
  t.is(world.forwarder.nextTimeoutMs(), Number.POSITIVE_INFINITY)
  world.put(...routerOf())
  world.forwarder.tick()
  t.true(world.forwarder.nextTimeoutMs() <= 250)
  world.send('if1', udp('10.2.0.50'))
  t.true(world.forwarder.nextTimeoutMs() <= 1_000)
  world.nowMs += 10_000
  t.is(world.forwarder.nextTimeoutMs(), 0)
})

test('the flows of a vport are removed when its link disappears', (t) => {
  const world = new World()
  world.put(...bridgeOf(2))
  world.send('if0', eth(1, 2))
  t.is(world.forwarder.status().flows, 1)
  world.datapath.loseInterface('if1')
  world.forwarder.handleNewLink()
  t.is(world.forwarder.status().flows, 0)
  t.is(world.forwarder.status().pendingPorts, 1)
})

test('a starting agent removes unknown ports and flows', (t) => {
  const world = new World()
  world.put(...bridgeOf(2))
  world.send('if0', eth(1, 2))
  const stranger = world.datapath.addPort('stranger')
  const key = createKey()
  key[0] = stranger.number
  world.datapath.install({ key, mask: createKey().fill(0xffff_ffff) }, [
    { kind: 'output', port: 1 },
  ])
  world.restart()
  t.deepEqual(
    world.datapath.ports().map(({ name }) => name),
    ['if0', 'if1'],
  )
  t.is(world.datapath.counters().flows, 1)
})

test('a starting agent removes flows whose actions it cannot parse', (t) => {
  const world = new World({
    between: (inner) =>
      wrap(inner, {
        *flows() {
          for (const flow of inner.flows()) yield { ...flow, actions: undefined }
        },
      }),
  })
  world.put(...bridgeOf(2))
  world.send('if0', eth(1, 2))
  world.restart()
  t.is(world.datapath.counters().flows, 0)
})

test('datapath send errors are counted and are not fatal', (t) => {
  const world = new World({
    between: (inner) =>
      wrap(inner, {
        execute() {
          throw new DatapathError('ENETDOWN', 'the link is down')
        },
      }),
  })
  world.put(...bridgeOf(2))
  t.deepEqual(world.send('if0', eth(1, 2)), [])
  t.is(world.forwarder.status().executeFailures, 1)
  t.is(world.forwarder.status().flows, 1)
})

test('a flow that vanished from the datapath is removed from the flow table', (t) => {
  const world = new World()
  world.put(...bridgeOf(2))
  world.send('if0', eth(1, 2))
  for (const { id } of world.datapath.flows()) world.datapath.remove(id)
  world.wait(6_000)
  t.is(world.forwarder.status().flows, 0)
})

test('the MAC table is bounded, and frames to further addresses are flooded', (t) => {
  const world = new World({ flowLimit: 100 })
  world.put(...bridgeOf(2, false))
  for (let n = 0; n < 10_050; n++) world.send('if0', eth(0x1_0000 + n, 0x99))
  t.is(world.forwarder.status().learned, 10_000)
  t.is(world.send('if1', eth(0x98, 0x1_0000 + 10_049)).length, 1)
  t.is(world.forwarder.status().flows, 100)
})

test('a trace rejects invalid input with a remedy', (t) => {
  const world = new World()
  world.put(...bridgeOf(2))
  t.throws(() => world.forwarder.trace('unknown', '00'), { code: 'NO_PORT' })
  t.throws(() => world.forwarder.trace('p0', '0011'), { code: 'NO_PACKET', message: /14 bytes/ })
  t.throws(() => world.forwarder.trace('p0', 'eth(src=x)'), { code: 'NO_PACKET', message: /hex/ })
  const hex = Buffer.from(eth(1, 2)).toString('hex')
  t.is(world.forwarder.trace('p0', hex).outcome, 'forward')
})
