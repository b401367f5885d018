/** What one container's flood or scan costs the others, and the agent. */
import test from 'ava'
import { listConnections } from '../../agent/worker/conntrack.ts'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import { answerTo, type Packet, TranslatingWorld, ways } from './translating-world.ts'

const toTarget = { dst: '10.2.0.2', dstPort: 80, protocol: 'tcp' } as const
const flooder = { ...toTarget, at: 'a', src: '10.1.0.2' } as const
const other = { ...toTarget, at: 'b', src: '10.1.0.3' } as const

/** far1 is in a group that lets in ports 22, 80 and 7000 to 7015, and lets all out. */
function withGroup(portConnectionLimit: number): TranslatingWorld {
  const net = new TranslatingWorld(true, { portConnectionLimit })
  net.run(
    ...['chain from', 'chain to', 'rule out in from at 1 accept flow=forward'],
    'rule answers in to at 1 accept flow=return',
    ...['22', '80', '7000-7015'].map(
      (ports, at) => `rule in-${at} in to at ${2 + at} accept dstPorts=${ports}`,
    ),
    ...['rule stop in to at 99 drop ethType=0x0800', 'filter port far1 in=from out=to'],
  )
  return net
}

function opens(net: TranslatingWorld, question: Packet): boolean {
  const arrived = net.send(question, tcpSyn)
  return arrived !== undefined && net.send(answerTo(arrived), tcpSyn | tcpAck)?.at === question.at
}

/** How many of twenty connections are opened. */
function flood(net: TranslatingWorld, from: Omit<Packet, 'srcPort'>): number {
  const ports = Array.from({ length: 20 }, (_, at) => 40_000 + at)
  return ports.filter((srcPort) => opens(net, { ...from, srcPort })).length
}

test('a flooder that is in no group uses up its own limit, not its target’s', (t) => {
  const net = withGroup(6)
  t.is(flood(net, flooder), 6)
  t.true(opens(net, { ...other, srcPort: 40_000 }))
  t.true(opens(net, { ...answerTo({ ...other, srcPort: 80 }), at: 'far1', srcPort: 40_000 }))
  const { datapath, forwarder, nowMs } = net.world
  t.deepEqual(
    forwarder.status().portConnections.map(({ port, open, refused }) => [port, open, refused]),
    [
      ['a', 6, 14],
      ['b', 1, 0],
      ['far1', 1, 0],
    ],
  )
  t.regex(listConnections(datapath, forwarder.topology, nowMs), /port=far1,from=a$/m)
})

for (const way of ['a to the outside', 'a to a member beside it', 'to members elsewhere'] as const)
  test(`a flood leaves room for others on the same way: ${way}`, (t) => {
    const net = withGroup(6)
    net.run('member far2 in far at=10.2.0.3:80 weight=0')
    t.true(flood(net, { ...ways[way], protocol: 'tcp' }) <= 6)
    t.true(opens(net, { ...ways[way], at: 'b', src: other.src, protocol: 'tcp', srcPort: 41_000 }))
  })

test('what comes by a port that leads to a whole network counts against its target', (t) => {
  const net = withGroup(6)
  net.run('port a on red if=a')
  for (let at = 0; at < 8; at++) net.send({ ...flooder, protocol: 'udp', srcPort: 40_000 + at })
  t.like(net.world.forwarder.status().portConnections, [{ port: 'far1', open: 6, refused: 2 }])
  t.true(opens(net, { ...other, srcPort: 40_000 }))
})

test('half-open connections from such a port lock nobody out', (t) => {
  const net = withGroup(6)
  net.run('port a on red if=a')
  for (let srcPort = 40_000; srcPort < 40_020; srcPort++)
    t.truthy(net.send({ ...flooder, srcPort }, tcpSyn))
  t.true(opens(net, { ...answerTo({ ...other, srcPort: 80 }), at: 'far1', srcPort: 40_000 }))
})

for (const protocol of ['tcp', 'udp'] as const)
  test(`a scan of all ports costs few upcalls and flows, and refuses nobody: ${protocol}`, (t) => {
    const net = withGroup(100)
    const reached: number[] = []
    // Each of the first 8192, where the rules are; of the others some in every block of 256.
    for (let dstPort = 1; dstPort <= 0xffff; dstPort += dstPort < 8192 ? 1 : 61)
      if (net.send({ ...flooder, protocol, srcPort: 40_000, dstPort }, tcpSyn))
        reached.push(dstPort)
    t.deepEqual(reached, [22, 80, ...Array.from({ length: 16 }, (_, at) => 7000 + at)])
    // One for each block of 256 below 32768, and for each port of the two blocks that rules divide.
    const most = 128 + 2 * 256 + 40
    t.true(net.upcalls <= most, `${net.upcalls} upcalls`)
    t.true(net.world.forwarder.status().flows <= most)
    t.is(flood(net, { ...other, protocol }), 20)
  })
