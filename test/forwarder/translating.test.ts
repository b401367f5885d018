/** Connections that the datapath translates: what they cost the agent, and that nothing ends them. */

import { isDeepStrictEqual } from 'node:util'
import test from 'ava'
import { listConnections } from '../../agent/worker/conntrack.ts'
import { streamAfterMs } from '../../packet/connection-life.ts'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import { scaled } from '../effort.ts'
import fc from '../fast-check.ts'
import { answerTo, type Packet, TranslatingWorld, ways } from './translating-world.ts'
import { put } from './world.ts'

const otherHost = put('host', { id: 'host-2', name: 'host-2' })

/** Opens a connection; says what its server has got, if the client has got the answer as it should. */
function open(net: TranslatingWorld, question: Packet): Packet | undefined {
  const arrived = net.send(question, tcpSyn)
  const answer = arrived && net.send(answerTo(arrived), tcpSyn | tcpAck)
  return isDeepStrictEqual(answer, answerTo(question)) ? arrived : undefined
}

function from(way: keyof typeof ways, srcPort: number): Packet {
  return { ...ways[way], protocol: 'tcp', srcPort }
}

for (const [name, way] of Object.entries(ways))
  test(`new connections cost no upcall: ${name}`, (t) => {
    const net = new TranslatingWorld()
    const opens = (srcPort: number) => open(net, { ...way, protocol: 'tcp', srcPort }) !== undefined
    for (let port = 33_000; port < 33_300; port++) t.true(opens(port))
    t.true(net.upcalls <= 12, `${net.upcalls} upcalls`)
    t.is(net.world.forwarder.topology.state.size, 0)
  })

test('members get connections by their weights', (t) => {
  const net = new TranslatingWorld()
  const got = Array.from({ length: 400 }, (_, n) =>
    open(net, from('to members elsewhere', 40_000 + n)),
  )
  const light = got.filter((one) => one?.at === 'far1').length
  t.true(light > 70 && light < 130, `${light} of 400`)
  t.is(got.filter((one) => one?.at === 'far2').length, 400 - light)
})

test('a new agent keeps all flows and connections, and looks at none of their packets', (t) => {
  const net = new TranslatingWorld()
  const questions = Object.values(ways).map(
    (way): Packet => ({ ...way, protocol: 'udp', srcPort: 40_000 }),
  )
  const arrived = questions.map((one) => open(net, one) ?? t.fail('not opened'))
  for (const one of questions) open(net, one)
  const before = net.upcalls
  net.world.restart()
  t.deepEqual(
    questions.map((one) => open(net, one)),
    arrived,
  )
  t.is(net.upcalls, before)
})

test('a port that is gone takes its connections along, and no others', (t) => {
  const net = new TranslatingWorld()
  const [mine, other] = [from('a to the outside', 40_000), from('b to the outside', 40_001)]
  const arrived = [mine, other].map((one) => open(net, one) ?? t.fail('not opened'))
  const { world } = net
  const list = () => listConnections(world.datapath, world.forwarder.topology, world.nowMs)
  t.regex(list(), /reply=\(src=8.8.8.8,dst=169.254.1.2,.*kept=datapath,port=up,from=a$/m)
  world.remove('binding', 'a')
  t.regex(list(), /from=a/, 'it may be bound again')
  world.remove('port', 'a')
  t.is(world.datapath.connections?.count(), 1)
  t.deepEqual(net.send(answerTo(arrived[1] ?? other)), answerTo(other))
})

test('a port at its limit gets no more, others do, and the status says so', (t) => {
  const net = new TranslatingWorld(true, { portConnectionLimit: 3 })
  const opened = [1, 2, 3, 4].map((n) => open(net, from('a to the outside', 40_000 + n)))
  t.deepEqual(opened.map(Boolean), [true, true, true, false])
  t.truthy(open(net, from('b to the outside', 40_000)))
  const { connectionProblem, portConnections } = net.world.forwarder.status()
  t.like(net.world.forwarder.status().problems, [{ code: 'port-connection-limit', limit: 3 }])
  t.regex(connectionProblem ?? '', /a \(1 refused\).*MIDONET_PORT_CONNECTION_LIMIT/)
  t.deepEqual(portConnections[0], { port: 'a', open: 3, limit: 3, refused: 1 })
})

test('connections without a free port are counted, and the status says so', (t) => {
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

test('a flood that reaches the router is translated there, and reaches the others as it was', (t) => {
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

/** What may happen to a host without ending any connection. */
const upheavals: Readonly<Record<string, (net: TranslatingWorld) => void>> = {
  'flows are idle': ({ world }) => void world.wait(35_000, 5_000),
  'the agent starts again': ({ world }) => world.restart(undefined, true),
  'the agent is replaced by one that has ct': (net) =>
    net.world.restart(() => Object.assign(net.capabilities, { ct: true }), true),
  'another host comes': ({ world }) => world.put(otherHost),
  'another host comes while no agent runs': ({ world }) =>
    world.restart(() => world.put(otherHost), true),
  'the other host goes': ({ world }) => world.remove('host', 'host-2'),
  'a rule that the datapath cannot follow': (net) =>
    net.run('rule odd in up-in at 0 drop protocol=47'),
  'that rule goes': ({ world }) => world.remove('rule', 'odd'),
  'a weight changes': (net) => net.run('member far1 in far at=10.2.0.2:80 weight=9'),
  'a second VIP for a pool': (net) => net.run('vip twin to far at=10.9.9.3:80'),
  'that VIP goes': ({ world }) => world.remove('vip', 'twin'),
}

const anyStep = fc.oneof(
  fc.constantFrom(...Object.keys(upheavals)),
  fc
    .tuple(fc.constantFrom(...Object.values(ways)), fc.constantFrom('tcp', 'udp'), fc.nat(2))
    .map(([way, protocol, n]): Packet => ({ ...way, protocol, srcPort: 40_000 + n })),
)

test('whoever keeps a connection, its packets go where the first went, and answers find back', (t) => {
  const property = fc.property(
    fc.boolean(),
    fc.array(anyStep, { maxLength: 24, size: 'max' }),
    (ct, steps) => {
      const net = new TranslatingWorld(ct)
      const standing = new Map<string, readonly [Packet, Packet]>()
      for (const step of steps) {
        if (typeof step === 'string') upheavals[step]?.(net)
        else if (!standing.has(JSON.stringify(step))) {
          const arrived = open(net, step)
          if (arrived === undefined) throw new Error(`not opened: ${JSON.stringify(step)}`)
          standing.set(JSON.stringify(step), [step, arrived])
          // UDP outlasts idle flows only once it has become a stream.
          if (step.protocol === 'udp') net.world.wait(streamAfterMs + 500, streamAfterMs + 500)
        }
        for (const [name, [question, arrived]] of standing) {
          // The answer first: a question might make anew what was lost.
          const got = [net.send(answerTo(arrived)), net.send(question)]
          if (!isDeepStrictEqual(got, [answerTo(question), arrived]))
            throw new Error(`${name}: ${JSON.stringify(got)}`)
        }
      }
    },
  )
  t.notThrows(() => fc.assert(property, { numRuns: scaled(100) }))
})
