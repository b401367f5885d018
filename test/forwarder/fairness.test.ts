/** The effect of one container's flood or scan on other containers and on the agent. */
import test from 'ava'
import { listConnections } from '../../core/worker/conntrack.ts'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import { natPaths, type Packet, replyTo, TranslatingWorld } from './translating-world.ts'

const toTarget = { dst: '10.2.0.2', dstPort: 80, protocol: 'tcp' } as const
const flooder = { ...toTarget, at: 'a', src: '10.1.0.2' } as const
const other = { ...toTarget, at: 'b', src: '10.1.0.3' } as const

/** Puts far1 in a group that accepts inbound ports 22, 80 and 7000 to 7015, and all outbound traffic. */
function withGroup(portConnectionLimit: number): TranslatingWorld {
  const net = new TranslatingWorld(true, { portConnectionLimit })
  net.run(
    ...['chain from', 'chain to', 'rule out in from at 1 accept flow=forward'],
    'rule replies in to at 1 accept flow=return',
    ...['22', '80', '7000-7015'].map(
      (ports, at) => `rule in-${at} in to at ${2 + at} accept dstPorts=${ports}`,
    ),
    ...['rule stop in to at 99 drop ethType=0x0800', 'filter port far1 in=from out=to'],
  )
  return net
}

function opens(net: TranslatingWorld, request: Packet): boolean {
  const arrived = net.send(request, tcpSyn)
  return arrived !== undefined && net.send(replyTo(arrived), tcpSyn | tcpAck)?.at === request.at
}

/** Tries to open twenty connections and returns how many succeed. */
function flood(net: TranslatingWorld, from: Omit<Packet, 'srcPort'>): number {
  const ports = Array.from({ length: 20 }, (_, at) => 40_000 + at)
  return ports.filter((srcPort) => opens(net, { ...from, srcPort })).length
}

test('a flooder that is in no group uses up its own limit, not its target’s', (t) => {
  const net = withGroup(6)
  t.is(flood(net, { ...flooder, dstPort: 22 }), 6)
  t.true(opens(net, { ...other, srcPort: 40_000, dstPort: 22 }))
  t.true(opens(net, { ...replyTo({ ...other, srcPort: 80 }), at: 'far1', srcPort: 40_000 }))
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

test('a direct connection to the port of a pool member counts once', (t) => {
  const net = withGroup(6)
  t.is(flood(net, flooder), 6)
  t.true(opens(net, { ...other, srcPort: 40_000 }))
})

for (const path of [
  'a to the outside',
  'a to a member on its network',
  'to members on another network',
] as const)
  test(`a flood leaves room for other clients on the same path: ${path}`, (t) => {
    const net = withGroup(6)
    net.run('member far2 in far at=10.2.0.3:80 weight=0')
    t.true(flood(net, { ...natPaths[path], protocol: 'tcp' }) <= 6)
    t.true(
      opens(net, { ...natPaths[path], at: 'b', src: other.src, protocol: 'tcp', srcPort: 41_000 }),
    )
  })

test('traffic from a port that connects an entire network counts against its target', (t) => {
  const net = withGroup(6)
  net.run('port a on red if=a', 'send a arp who-has 10.1.0.1 tell 10.1.0.2 src=:0a')
  const streams = Array.from(
    { length: 8 },
    (_, at): Packet => ({ ...flooder, protocol: 'udp', srcPort: 40_000 + at }),
  )
  for (const request of streams) net.send(replyTo(net.send(request) ?? t.fail()))
  net.world.wait(3_000)
  for (const request of streams) net.send(request)
  t.like(net.world.forwarder.status().portConnections, [{ port: 'far1', open: 6, refused: 2 }])
  t.true(opens(net, { ...other, srcPort: 40_000 }))
})

test('half-open connections from such a port do not lock out other clients', (t) => {
  const net = withGroup(6)
  net.run('port a on red if=a')
  for (let srcPort = 40_000; srcPort < 40_020; srcPort++)
    t.truthy(net.send({ ...flooder, srcPort }, tcpSyn))
  t.true(opens(net, { ...replyTo({ ...other, srcPort: 80 }), at: 'far1', srcPort: 40_000 }))
})

for (const protocol of ['tcp', 'udp'] as const)
  test(`a port scan causes few upcalls and flows, and locks out no client: ${protocol}`, (t) => {
    const net = withGroup(100)
    const reached: number[] = []
    // Scan each of the first 8192 ports, which the rules match, and a few ports in every further block of
    // 256.
    for (let dstPort = 1; dstPort <= 0xffff; dstPort += dstPort < 8192 ? 1 : 61)
      if (net.send({ ...flooder, protocol, srcPort: 40_000, dstPort }, tcpSyn))
        reached.push(dstPort)
    t.deepEqual(reached, [22, 80, ...Array.from({ length: 16 }, (_, at) => 7000 + at)])
    // Expect one flow per block of 256 ports below 32768, and one per port in the two blocks that rules
    // split.
    const most = 128 + 2 * 256 + 40
    t.true(net.upcalls <= most, `${net.upcalls} upcalls`)
    t.true(net.world.forwarder.status().flows <= most)
    t.is(flood(net, { ...other, protocol }), 20)
  })
