/** A client that uses one source port for a pool member and for its VIP. */
import test, { type ExecutionContext } from 'ava'
import { keyOfFrame } from '../../datapath/connection-lookup.ts'
import { tupleOf } from '../../forwarder/observe/one-way.ts'
import { tpSrc } from '../../packet/key-fields.ts'
import { tcpAck, tcpRst, tcpSyn } from '../../packet/tcp.ts'
import { MemoryDatapath } from '../datapath/memory-datapath.ts'
import { memoryWorld } from '../datapath/memory-world.ts'
import { ip, tcp } from '../isolation/frames.ts'
import { endpointAt, outside, Site, type SiteEndpoint } from '../isolation/site.ts'
import { frameOf } from '../isolation/talk.ts'
import { type Packet, type Protocol, replyTo, TranslatingWorld } from './translating-world.ts'

const allPorts = (protocol: Protocol) => [
  'pool all of lb',
  'member all in all at=10.2.0.2:0',
  `vip all to all at=10.9.9.3:0 protocol=${protocol}`,
]

function requestsOf(
  protocol: Protocol,
  member = '10.2.0.2',
  isForAllPorts = false,
): readonly [Packet, Packet] {
  const dstPort = isForAllPorts ? 8080 : 80
  const client = { at: 'a', protocol, src: '10.1.0.2', srcPort: 40_000, dstPort }
  return [
    { ...client, dst: isForAllPorts ? '10.9.9.3' : '10.9.9.2' },
    { ...client, dst: member },
  ]
}

function worldOf(ct: boolean): TranslatingWorld {
  const net = new TranslatingWorld(ct)
  net.run('member far2 in far at=10.2.0.3:80 weight=0')
  return net
}

/** Checks that each request gets its own reply, and returns the source ports that the member has seen. */
function exchange(
  t: ExecutionContext,
  net: TranslatingWorld,
  requests: readonly Packet[],
  flags: number,
) {
  return requests.map((request) => {
    const arrived = net.send(request, flags)
    t.deepEqual(arrived && net.send(replyTo(arrived), flags | tcpAck), replyTo(request))
    return arrived?.srcPort
  })
}

test('a direct connection to a member needs no agent', async (t) => {
  const [client, member] = [endpointAt(1, 2), endpointAt(2, 2)]
  const site = await Site.open(
    (plan) => {
      for (const number of [1, 2]) plan.network(number)
      for (const endpoint of [client, member]) plan.container(endpoint)
      plan.vip('10.200.0.1', member, 80)
    },
    memoryWorld(new MemoryDatapath({ guard: true, ct: true })),
  )
  for (const port of [80, 81])
    for (const [from, to, segment] of [
      [client, member, tcp(40_000, port, tcpSyn)],
      [member, client, tcp(port, 40_000, tcpSyn | tcpAck)],
      [client, member, tcp(40_000, port, tcpAck)],
      [member, client, tcp(port, 40_000, tcpAck)],
    ] as const)
      t.like(site.injectWithoutAgent(from, frameOf(from, to, ip(from.ip, to.ip, 6, segment))), [
        { name: to.id },
      ])
})

test("a direct connection follows a change of the MTU of the member's bridge", (t) => {
  const net = worldOf(true)
  const [, direct] = requestsOf('tcp')
  const lengthLimits = () =>
    [...net.world.datapath.flows()]
      .flatMap(({ actions = [] }) => actions)
      .flatMap((action) => (action.kind === 'checkPacketLength' ? action.length : []))
  exchange(t, net, [direct], tcpSyn)
  t.deepEqual(lengthLimits(), [])
  net.run('mtu bridge blue 1400')
  exchange(t, net, [direct], tcpAck)
  t.deepEqual(lengthLimits(), [1414])
})

for (const ct of [true, false])
  test(`a member that is also on the client's network replies through the router: ${ct ? 'ct' : 'flow state'}`, async (t) => {
    const [client, sibling, member] = [endpointAt(1, 2), endpointAt(1, 3), endpointAt(2, 2)]
    const site = await Site.open(
      (plan) => {
        for (const number of [1, 2]) plan.network(number)
        plan.container(client)
        plan.container(member, { sandbox: 'both' })
        plan.vip('10.200.0.1', member, 80)
      },
      memoryWorld(new MemoryDatapath({ guard: true, ct })),
    )
    const send = (from: SiteEndpoint, to: string, segment: readonly number[]) => {
      const frame = frameOf(from, outside, ip(from.ip, to, 6, segment))
      const keys = site.inject(from, frame).map((sent) => keyOfFrame(sent.frame))
      return keys.map((key) => ({ ...tupleOf(key), port: tpSrc(key) }))[0]
    }
    t.like(send(client, '10.200.0.1', tcp(40_000, 80, tcpSyn)), { src: client.ip })
    await site.change((plan) => plan.container(sibling, { sandbox: 'both' }))
    for (const from of [client, sibling]) {
      const { src = '', port = 0 } = send(from, '10.200.0.1', tcp(40_001, 80, tcpSyn)) ?? {}
      t.is(src, '10.2.0.1')
      t.like(send(member, src, tcp(80, port, tcpSyn | tcpAck)), { src: '10.200.0.1', dst: from.ip })
    }
  })

for (const ct of [true, false])
  test(`a connection to a Swarm task is older than its member: ${ct ? 'ct' : 'flow state'}`, async (t) => {
    const [client, first, task] = [endpointAt(1, 2), endpointAt(2, 2), endpointAt(2, 3)]
    const site = await Site.open(
      (plan) => {
        for (const number of [1, 2]) plan.network(number)
        const network = plan.draft.get('network', 'n2')
        if (network !== undefined) plan.draft.put('network', { ...network, swarm: true })
        for (const endpoint of [client, first]) plan.container(endpoint)
        plan.vip('10.200.0.1', first)
      },
      memoryWorld(new MemoryDatapath({ guard: true, ct })),
    )
    const send = (from: SiteEndpoint, to: string, segment: readonly number[]) =>
      site
        .inject(from, frameOf(from, outside, ip(from.ip, to, 6, segment)))
        .map((sent) => tupleOf(keyOfFrame(sent.frame)))[0]
    await site.change((plan) => plan.container(task))
    send(client, task.ip, tcp(40_000, 80, tcpSyn))
    send(task, client.ip, tcp(80, 40_000, tcpSyn | tcpAck))
    send(client, task.ip, tcp(40_000, 80, tcpAck))
    await site.change((plan) => plan.vip('10.200.0.1', task))
    const { dst, srcPort = 0 } = send(client, '10.200.0.1', tcp(40_000, 80, tcpSyn)) ?? {}
    t.is(dst, task.ip)
    t.not(srcPort, 40_000)
    t.like(send(task, client.ip, tcp(80, srcPort, tcpSyn | tcpAck)), { src: '10.200.0.1' })
    t.like(send(task, client.ip, tcp(80, 40_000, tcpAck)), { src: task.ip, dstPort: 40_000 })
  })

const departures = {
  'when the member is removed': ['remove poolMember far1'],
  'when the member gets another port': ['member far1 in far at=10.2.0.2:81'],
  'when all VIPs are removed': ['near-tcp', 'near-udp', 'far-tcp', 'far-udp'].map(
    (vip) => `remove vip ${vip}`,
  ),
}

for (const ct of [true, false])
  for (const protocol of ['tcp', 'udp'] as const) {
    const variant = `${protocol}, ${ct ? 'ct' : 'flow state'}`

    test(`both connections work, and survive a change of their tracker: ${variant}`, (t) => {
      const net = worldOf(ct)
      const ports = exchange(t, net, requestsOf(protocol), tcpSyn)
      t.is(ports[0], 40_000)
      t.deepEqual(exchange(t, net, requestsOf(protocol), tcpAck), ports)
      // A VIP with the address of a member moves the connections to flow state.
      for (const change of ['vip second to far at=10.2.0.3:81 protocol=tcp', 'remove vip second']) {
        net.run(change)
        t.is(net.world.forwarder.topology.state.size, ct && change.startsWith('remove') ? 0 : 2)
        t.deepEqual(exchange(t, net, requestsOf(protocol), tcpAck), ports, change)
      }
    })

    for (const [event, changes] of Object.entries(departures))
      test(`a direct connection keeps its changed port ${event}: ${variant}`, (t) => {
        const net = worldOf(ct)
        const [balanced, direct] = requestsOf(protocol)
        const ports = exchange(t, net, [balanced, direct], tcpSyn).slice(1)
        t.not(ports[0], direct.srcPort)
        net.run(...changes)
        t.deepEqual(exchange(t, net, [direct], tcpAck), ports)
        for (let round = 0; round < 7; round++) {
          net.world.wait(10_000, 1_000)
          t.deepEqual(exchange(t, net, [direct], tcpAck), ports)
        }
        net.world.restart(undefined, true)
        t.deepEqual(exchange(t, net, [direct], tcpAck), ports, 'after a restart')

        if (protocol === 'tcp') net.send(direct, tcpRst)
        net.world.wait(600_000, 1_000)
        const { balancer } = net.world.forwarder.topology.routers.get('r') ?? {}
        t.deepEqual(balancer?.former ?? [], [], 'after the end of the connection')
      })

    test(`the client may be a member of another pool: ${variant}`, (t) => {
      const net = worldOf(ct)
      const requests = requestsOf(protocol).map((packet) => ({
        ...packet,
        at: 'near',
        src: '10.1.0.4',
      }))
      const ports = exchange(t, net, requests, tcpSyn)
      t.deepEqual(exchange(t, net, requests, tcpAck), ports)
    })

    test(`the flow of an earlier direct connection does not hide the conflict: ${variant}`, (t) => {
      const net = worldOf(ct)
      const [balanced, direct] = requestsOf(protocol)
      exchange(t, net, [{ ...balanced, srcPort: 1 }, direct, balanced, direct], tcpSyn)
    })

    for (const pool of ['one port', 'all ports'])
      for (const first of ['direct', 'balanced'])
        test(`the first connections to a pool for ${pool} work if the ${first} one is older: ${variant}`, (t) => {
          const net = worldOf(ct)
          if (pool === 'all ports') net.run(...allPorts(protocol))
          const [balanced, direct] = requestsOf(protocol, '10.2.0.2', pool === 'all ports')
          const requests = first === 'direct' ? [direct, balanced] : [balanced, direct]
          const ports = exchange(t, net, requests, tcpSyn)
          t.is(ports[0], 40_000)
          const later = exchange(t, net, requests, tcpAck)
          // Flow state keeps no entry for a direct UDP stream, which gets another port instead.
          if (ct || protocol === 'tcp') t.deepEqual(later, ports)
          t.not(later[0], later[1])
        })

    if (ct || protocol === 'tcp')
      test(`an open direct connection keeps its port: ${variant}`, (t) => {
        const net = worldOf(ct)
        const [balanced, direct] = requestsOf(protocol)
        const requests = [{ ...balanced, srcPort: 1 }, direct, balanced]
        const ports = exchange(t, net, requests, tcpSyn)
        t.is(ports[1], 40_000)
        t.deepEqual(exchange(t, net, requests, tcpAck), ports)
      })

    if (ct || protocol === 'tcp')
      test(`a connection keeps its port when its server joins the pool: ${variant}`, (t) => {
        const net = worldOf(ct)
        const [balanced, direct] = requestsOf(protocol)
        net.run(...departures['when the member is removed'])
        for (const flags of [tcpSyn, tcpAck]) exchange(t, net, [direct], flags)
        net.run('member far1 in far at=10.2.0.2:80')
        exchange(t, net, [direct], tcpAck)
        const ports = [direct.srcPort, ...exchange(t, net, [balanced], tcpSyn)]
        t.not(ports[1], ports[0])
        t.deepEqual(exchange(t, net, [direct, balanced], tcpAck), ports)
      })

    if (protocol === 'tcp')
      test(`a member for all ports has no entry for its own connections: ${variant}`, (t) => {
        const net = worldOf(ct)
        net.run(...allPorts(protocol))
        const [, direct] = requestsOf(protocol)
        const own = { ...replyTo(direct), at: 'far1' }
        for (const flags of [tcpSyn, tcpAck]) exchange(t, net, [own], flags)
        t.is(net.world.forwarder.topology.state.size, 0)
        t.deepEqual([...(net.world.datapath.connections?.list(() => true) ?? [])], [])
      })

    test(`both connections survive a killed agent: ${variant}`, (t) => {
      const net = worldOf(ct)
      const ports = exchange(t, net, requestsOf(protocol), tcpSyn)
      exchange(t, net, requestsOf(protocol), tcpAck)
      net.world.restart()
      t.deepEqual(exchange(t, net, requestsOf(protocol), tcpAck), ports)
    })

    test(`a direct connection passes the router's chains in both directions: ${variant}`, (t) => {
      const net = worldOf(ct)
      net.run(
        ...['chain in', 'rule there in in at 1 dnat:10.2.0.2:80 dst=10.7.0.1/32'],
        ...['chain out', 'rule back in out at 1 reverseDnat', 'filter router r in=in out=out'],
      )
      const [balanced, direct] = requestsOf(protocol, '10.7.0.1')
      for (const flags of [tcpSyn, tcpAck])
        exchange(t, net, [balanced, direct, { ...direct, srcPort: 999 }], flags)
    })
  }
