/** NAT in the datapath: its cost for the agent, and the survival of connections across changes. */

import { isDeepStrictEqual } from 'node:util'
import test from 'ava'
import { listConnections } from '../../core/worker/conntrack.ts'
import { streamAfterMs } from '../../packet/connection-life.ts'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import { scaled } from '../effort.ts'
import fc from '../fast-check.ts'
import {
  flowKeyText,
  natPaths,
  type Packet,
  replyTo,
  TranslatingWorld,
} from './translating-world.ts'
import { put } from './world.ts'

const otherHost = put('host', { id: 'host-2', name: 'host-2' })

/** Opens a connection. Returns the request as the server received it, if the client got the correct reply. */
function open(net: TranslatingWorld, request: Packet): Packet | undefined {
  const arrived = net.send(request, tcpSyn)
  const reply = arrived && net.send(replyTo(arrived), tcpSyn | tcpAck)
  return isDeepStrictEqual(reply, replyTo(request)) ? arrived : undefined
}

function from(path: keyof typeof natPaths, srcPort: number): Packet {
  return { ...natPaths[path], protocol: 'tcp', srcPort }
}

for (const [name, path] of Object.entries(natPaths))
  test(`new connections cause no upcall: ${name}`, (t) => {
    const net = new TranslatingWorld()
    const opens = (srcPort: number) =>
      open(net, { ...path, protocol: 'tcp', srcPort }) !== undefined
    for (let port = 33_000; port < 33_300; port++) t.true(opens(port))
    t.true(net.upcalls <= 20, `${net.upcalls} upcalls`)
    t.is(net.world.forwarder.topology.state.size, 0)
  })

// In a cluster, the balancer uses flow state while the datapath still translates for the uplink.
for (const [name, path] of Object.entries(natPaths))
  for (const place of ['one host', 'a cluster'])
    test(`a trace follows every translation of an open connection: ${name}, on ${place}`, (t) => {
      const net = new TranslatingWorld()
      if (place === 'a cluster') net.world.put(otherHost)
      const request: Packet = { ...path, protocol: 'udp', srcPort: 40_000 }
      const arrived = open(net, request) ?? t.fail('not opened')
      for (const packet of [request, replyTo(arrived)]) {
        const { outcome, typedSteps, text } = net.world.forwarder.trace(
          packet.at,
          flowKeyText(packet),
        )
        t.is(outcome, 'forward', text)
        t.false(
          typedSteps.some(({ code }) => ['add-connection', 'balance-new'].includes(code)),
          text,
        )
      }
    })

test('members get connections in proportion to their weights', (t) => {
  const net = new TranslatingWorld()
  const got = Array.from({ length: 400 }, (_, n) =>
    open(net, from('to members on another network', 40_000 + n)),
  )
  const light = got.filter((packet) => packet?.at === 'far1').length
  t.true(light > 70 && light < 130, `${light} of 400`)
  t.is(got.filter((packet) => packet?.at === 'far2').length, 400 - light)
})

test('a new agent keeps all flows and connections, without any upcall', (t) => {
  const net = new TranslatingWorld()
  const requests = Object.values(natPaths).map(
    (path): Packet => ({ ...path, protocol: 'udp', srcPort: 40_000 }),
  )
  const arrived = requests.map((packet) => open(net, packet) ?? t.fail('not opened'))
  for (const packet of requests) open(net, packet)
  const before = net.upcalls
  net.world.restart()
  t.deepEqual(
    requests.map((packet) => open(net, packet)),
    arrived,
  )
  t.is(net.upcalls, before)
})

test('deleting a port removes only its connections', (t) => {
  const net = new TranslatingWorld()
  const [mine, other] = [from('a to the outside', 40_000), from('b to the outside', 40_001)]
  const arrived = [mine, other].map((packet) => open(net, packet) ?? t.fail('not opened'))
  const { world } = net
  const list = () => listConnections(world.datapath, world.forwarder.topology, world.nowMs)
  t.regex(list(), /reply=\(src=8.8.8.8,dst=169.254.1.2,.*kept=datapath,port=up,from=a$/m)
  world.remove('binding', 'a')
  t.regex(list(), /from=a/, 'the port may be bound again')
  world.remove('port', 'a')
  t.is(world.datapath.connections?.count(), 1)
  t.deepEqual(net.send(replyTo(arrived[1] ?? other)), replyTo(other))
})

test('a port at its connection limit is reported and does not affect other ports', (t) => {
  const net = new TranslatingWorld(true, { portConnectionLimit: 3 })
  const opened = [1, 2, 3, 4].map((n) => open(net, from('a to the outside', 40_000 + n)))
  t.deepEqual(opened.map(Boolean), [true, true, true, false])
  t.truthy(open(net, from('b to the outside', 40_000)))
  const { connectionProblem, portConnections } = net.world.forwarder.status()
  t.like(net.world.forwarder.status().problems, [{ code: 'port-connection-limit', limit: 3 }])
  t.regex(connectionProblem ?? '', /a \(1 refused\).*MIDONET_PORT_CONNECTION_LIMIT/)
  t.deepEqual(portConnections[0], { port: 'a', open: 3, limit: 3, refused: 1 })
})

test('connections that a full flow state cannot take over are reported', (t) => {
  const net = new TranslatingWorld()
  const { world } = net
  Object.assign(world.forwarder.topology.state, { limit: 2 })
  for (const port of [40_001, 40_002, 40_003]) {
    open(net, from('a to the outside', port))
    net.send(from('a to the outside', port))
  }
  t.deepEqual(world.forwarder.status().problems, [])
  net.run('rule deny in up-out at 0 drop dst=9.9.9.9/32')
  t.like(world.forwarder.status().problems, [{ code: 'connections-lost', count: 1 }])
  world.wait(61_000, 61_000)
  t.deepEqual(world.forwarder.status().problems, [])
})

test('a full connection table is reported if no port is the cause', (t) => {
  const { world } = new TranslatingWorld()
  Object.assign(world.datapath.connections ?? {}, { isFull: true })
  t.deepEqual(world.forwarder.status().problems, [{ code: 'connection-table-full' }])
})

test('connections that find no free port are counted and reported in the status', (t) => {
  const net = new TranslatingWorld()
  net.run('rule few in up-out at 100005 snat:169.254.1.2:2000-2001')
  const problem = () => net.world.forwarder.status().connectionProblem
  t.is(problem(), undefined)
  const opened = [1, 2, 3].map((n) => open(net, from('a to the outside', 40_000 + n)))
  t.deepEqual(opened.map(Boolean), [true, true, false])
  t.regex(problem() ?? '', /dropped \(1 so far\): all ports/)
  net.world.wait(61_000, 1_000)
  t.is(problem(), undefined)
})

test('a flooded frame is translated at the router and reaches the other ports unchanged', (t) => {
  const net = new TranslatingWorld()
  net.run(
    ...[
      'bridge edge',
      'port x on edge if=x',
      'port y on edge if=y',
      'bridge side',
      'port z on side if=z',
    ],
    ...['port edge-1 on edge', 'port red-edge on red', 'link edge-1 red-edge'],
    ...['port edge-2 on edge', 'port side-edge on side', 'link edge-2 side-edge'],
  )
  const shown = net.run('send x udp 10.1.0.9:40000 > 8.8.8.8:53 src=:99 dst=:f1')
  const sources = shown.flatMap(
    (line) => /^out (\w+):.*ipv4\(src=([\d.]+)/.exec(line)?.slice(1) ?? [],
  )
  t.deepEqual(sources, ['y', '10.1.0.9', 'z', '10.1.0.9', 'up', '169.254.1.2'])
})

/** Events that must not break any connection. */
const disruptions: Readonly<Record<string, (net: TranslatingWorld) => void>> = {
  'flows are idle': ({ world }) => void world.wait(35_000, 5_000),
  'the agent restarts': ({ world }) => world.restart(undefined, true),
  'the agent is replaced by an agent with ct support': (net) =>
    net.world.restart(() => Object.assign(net.capabilities, { ct: true }), true),
  'another host joins': ({ world }) => world.put(otherHost),
  'another host joins while no agent runs': ({ world }) =>
    world.restart(() => world.put(otherHost), true),
  'the other host leaves': ({ world }) => world.remove('host', 'host-2'),
  'a rule that cannot be offloaded is added': (net) =>
    net.run('rule odd in up-in at 0 drop protocol=47'),
  'that rule is deleted': ({ world }) => world.remove('rule', 'odd'),
  'a weight changes': (net) => net.run('member far1 in far at=10.2.0.2:80 weight=9'),
  'a second VIP for a pool': (net) => net.run('vip twin to far at=10.9.9.3:80'),
  'that VIP is deleted': ({ world }) => world.remove('vip', 'twin'),
}

const anyStep = fc.oneof(
  fc.constantFrom(...Object.keys(disruptions)),
  fc
    .tuple(fc.constantFrom(...Object.values(natPaths)), fc.constantFrom('tcp', 'udp'), fc.nat(2))
    .map(([path, protocol, n]): Packet => ({ ...path, protocol, srcPort: 40_000 + n })),
)

test('a connection keeps its translation when it migrates between datapath and agent', (t) => {
  const property = fc.property(
    fc.boolean(),
    fc.array(anyStep, { maxLength: 24, size: 'max' }),
    (ct, steps) => {
      const net = new TranslatingWorld(ct)
      const established = new Map<string, readonly [Packet, Packet]>()
      for (const step of steps) {
        if (typeof step === 'string') disruptions[step]?.(net)
        else if (!established.has(JSON.stringify(step))) {
          const arrived = open(net, step)
          if (arrived === undefined) throw new Error(`not opened: ${JSON.stringify(step)}`)
          established.set(JSON.stringify(step), [step, arrived])
          // A UDP connection outlives its idle flows only after it has become a stream.
          if (step.protocol === 'udp') net.world.wait(streamAfterMs + 500, streamAfterMs + 500)
        }
        for (const [name, [request, arrived]] of established) {
          // The reply is sent first, because a request could recreate a lost entry.
          const got = [net.send(replyTo(arrived)), net.send(request)]
          if (!isDeepStrictEqual(got, [replyTo(request), arrived]))
            throw new Error(`${name}: ${JSON.stringify(got)}`)
        }
      }
    },
  )
  t.notThrows(() => fc.assert(property, { numRuns: scaled(100) }))
})
