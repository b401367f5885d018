/** Flow state replication for connections whose replies return through a different host. */

import test, { type ExecutionContext } from 'ava'
import { limits as channelLimits } from '../../forwarder/sync/channel.ts'
import { StatePeers } from '../../forwarder/sync/peers.ts'
import { idleMs } from '../../packet/connection-life.ts'
import type { Port, Route } from '../../topology/model.ts'
import type { Change } from '../../topology/store/store.ts'
import type { Cluster } from './cluster.ts'
import {
  addresses,
  cluster,
  defaultRoute,
  describe,
  firewallRules,
  frame,
  publicAddress,
  snatRules,
  sourceOf,
} from './cluster-world.ts'
import { put } from './world.ts'

const server = '8.8.8.8'
const [syn, synAck, ack, finAck] = [2, 18, 16, 17]

/** Opens a connection from in1 and returns its translated source port. */
function open(t: ExecutionContext, world: Cluster, srcPort = 4000): number {
  const [out, ...more] = world.exchange('in1', there(srcPort, syn))
  t.deepEqual(more, [])
  if (out === undefined) {
    t.fail('no packet was sent')
    return 0
  }
  return sourceOf(out)
}

function there(srcPort: number, flags: number) {
  return frame({ from: 'in1', src: addresses.in1 ?? '', dst: server, srcPort, dstPort: 80, flags })
}

function back(from: 'up2' | 'up3', dstPort: number, flags: number, dst = publicAddress) {
  return frame({ from, src: server, dst, srcPort: 80, dstPort, flags })
}

function seen(world: Cluster, port: string, bytes: Uint8Array, ms?: number): string[] {
  return world.exchange(port, bytes, ms).map(describe)
}

test('the other gateway reverses a translation', (t) => {
  const world = cluster(snatRules(1024, 65_535))
  const port = open(t, world)
  t.deepEqual(seen(world, 'up3', back('up3', port, synAck)), [
    `h1 in1: ${server}:80 > 10.0.0.2:4000`,
  ])
  t.deepEqual(seen(world, 'in1', there(4000, ack)), [
    `h2 up2: ${publicAddress}:${port} > ${server}:80`,
  ])
  for (const { forwarder } of world.hosts) t.is(forwarder.status().connections, 1)
})

test('partitioned hosts never allocate the same port', (t) => {
  const world = cluster(snatRules(1024, 65_535))
  world.bind('in4', 'h3')
  world.isBlocked = (_from, _to, isState) => isState
  const port = open(t, world)
  const other = { from: 'in4', src: addresses.in4 ?? '', dst: server, dstPort: 80, flags: syn }
  const [out] = world.exchange('in4', frame({ ...other, srcPort: 4000 }), 2_500)
  t.truthy(out)
  if (out !== undefined) t.not(sourceOf(out), port)
})

test('a port without a connection stays closed', (t) => {
  const world = cluster(snatRules(1024, 65_535))
  const port = open(t, world)
  t.deepEqual(seen(world, 'up3', back('up3', port + 1, synAck), 1000), [])
  t.deepEqual(seen(world, 'up2', back('up2', port + 1, synAck), 1000), [])
})

test('a firewall on the router accepts only replies through the other gateway', (t) => {
  const world = cluster(firewallRules)
  const inside = addresses.in1 ?? ''
  t.is(open(t, world), 4000)
  t.deepEqual(seen(world, 'up3', back('up3', 4000, synAck, inside)), [
    `h1 in1: ${server}:80 > ${inside}:4000`,
  ])
  t.deepEqual(seen(world, 'up3', back('up3', 4001, synAck, inside), 1000), [])
  t.deepEqual(seen(world, 'up3', back('up3', 4001, syn, inside)), [])
})

test('a packet waits a bounded time for late state', (t) => {
  const world = cluster(snatRules(1024, 65_535))
  world.isBlocked = (_, to, isState) => isState && to === 'h3'
  const port = open(t, world)
  world.delivered.length = 0
  world.send('up3', back('up3', port, synAck))
  world.run(20)
  t.deepEqual(world.delivered, [])
  t.is(world.host('h3').forwarder.status().awaited, 1)
  world.isBlocked = () => false
  world.run(150)
  t.deepEqual(world.delivered.map(describe), [`h1 in1: ${server}:80 > 10.0.0.2:4000`])

  world.isBlocked = (_, to, isState) => isState && to === 'h3'
  const other = open(t, world, 4001)
  t.deepEqual(seen(world, 'up3', back('up3', other, synAck), 400), [])
  t.is(world.host('h3').forwarder.status().awaited, 0)
})

test('the first packet of a connection never waits for state, whatever it looks up', (t) => {
  const world = cluster(snatRules(1024, 65_535))
  t.is(world.exchange('in1', there(4000, syn), 5).length, 1)
  for (const { forwarder } of world.hosts) t.is(forwarder.status().awaited, 0)
  const datagram = { src: addresses.in1 ?? '', dst: server, srcPort: 53, dstPort: 53 } as const
  const out = seen(world, 'in1', frame({ from: 'in1', protocol: 17, ...datagram }), 5)
  t.is(out.length, 1)
})

test('state is sent once per host and change, and is acknowledged', (t) => {
  const world = cluster(snatRules(1024, 65_535))
  const before = world.stateFrames
  const port = open(t, world)
  // Two messages go to the gateway's host and to the other group member. Both are acknowledged.
  t.is(world.stateFrames - before, 4)
  world.exchange('up3', back('up3', port, synAck))
  world.exchange('in1', there(4000, ack))
  // The reply and the end of the handshake are each reported to the other two hosts.
  t.is(world.stateFrames - before, 12)
  world.run(5_000)
  t.is(world.stateFrames - before, 12)
})

test('all hosts learn which side closed a connection', (t) => {
  const world = cluster(snatRules(1024, 65_535))
  const port = open(t, world)
  world.exchange('up3', back('up3', port, synAck))
  world.exchange('in1', there(4000, finAck))
  world.exchange('up3', back('up3', port, finAck))
  world.exchange('in1', there(4000, ack))
  world.run(60_000, 250)
  for (const { forwarder } of world.hosts) t.is(forwarder.status().connections, 0)
})

test('a connection that is active on one host does not expire on the others', (t) => {
  const world = cluster(snatRules(1024, 65_535))
  const datagram = { src: addresses.in1 ?? '', dst: server, srcPort: 53, dstPort: 53 } as const
  const [out] = world.exchange('in1', frame({ from: 'in1', protocol: 17, ...datagram }))
  const port = out === undefined ? 0 : sourceOf(out)
  // The connection is unreplied, so it would expire after 60 s.
  for (let at = 0; at < 30; at++) {
    world.exchange('in1', frame({ from: 'in1', protocol: 17, ...datagram }), 0)
    world.run(10_000, 250)
  }
  const reply = { src: server, dst: publicAddress, srcPort: 53, dstPort: port } as const
  t.deepEqual(seen(world, 'up3', frame({ from: 'up3', protocol: 17, ...reply })), [
    `h1 in1: ${server}:53 > 10.0.0.2:53`,
  ])
  world.run(900_000, 250)
  for (const { forwarder } of world.hosts) t.is(forwarder.status().connections, 0)
})

/** Each step is the host of the client's port, and the idle time after one segment from there. */
const journeys = {
  'the first host, after a segment has reached only the gateway': [
    ['h1', 35_000],
    ['h3', 35_000],
    ['h3', 0],
  ],
  'the gateway, after the client has returned with a newer copy': [
    ['h1', 0],
    ['h3', 35_000],
    ['h3', 35_000],
    ['h1', 0],
  ],
} as const

for (const [holder, steps] of Object.entries(journeys))
  test(`a connection of a moved client does not expire early on ${holder}`, (t) => {
    const world = cluster(snatRules(1024, 65_535))
    open(t, world)
    for (const [host, restMs] of steps) {
      world.bind('in1', host)
      world.run(500)
      world.exchange('in1', there(4000, ack))
      world.run(restMs, 250)
    }
    const counts = () => world.hosts.map(({ forwarder }) => forwarder.status().connections)
    world.run(idleMs.tcpNew - 5_000, 250)
    t.deepEqual(counts(), [1, 1, 1])
    world.run(idleMs.tcpNew, 250)
    t.deepEqual(counts(), [0, 0, 0])
  })

test('the new host of a port asks an earlier host only if the stays in between were brief', (t) => {
  const peers = new StatePeers('h3')
  const bind = (nowMs: number, host?: string) => {
    const value = host === undefined ? undefined : { id: 'p', host, interface: 'p' }
    const change = { kind: 'binding', id: 'p', value, before: undefined } as Change
    return peers.apply([change], nowMs).map(([, from]) => from)
  }
  bind(0, 'h0')
  bind(60_000, 'h1')
  bind(120_000, 'h2')
  bind(121_000)
  t.deepEqual(bind(180_000, 'h3'), ['h2', 'h1'])
  t.deepEqual(bind(181_000, 'h3'), [])
  bind(240_000)
  t.deepEqual(bind(241_000, 'h3'), [])
})

test('a restarted agent requests its state from the other hosts', (t) => {
  const world = cluster(snatRules(1024, 65_535))
  const port = open(t, world)
  world.exchange('up3', back('up3', port, synAck))
  // The flows expire, so the new agent cannot recover any state from them.
  world.run(40_000, 250)
  for (const name of ['h1', 'h3']) {
    world.restart(name)
    world.run(100)
    t.is(world.host(name).forwarder.status().connections, 1)
  }
  t.deepEqual(seen(world, 'in1', there(4000, ack)), [
    `h2 up2: ${publicAddress}:${port} > ${server}:80`,
  ])
  t.deepEqual(seen(world, 'up3', back('up3', port, ack)), [`h1 in1: ${server}:80 > 10.0.0.2:4000`])
})

test('a restarted agent recovers its state from any other host that received it', (t) => {
  const world = cluster(snatRules(1024, 65_535))
  const port = open(t, world)
  world.run(100)
  // Only the ingress host knew which hosts had received the state.
  world.bind('in1', 'h3')
  world.isBlocked = (from, to) => from === 'h1' || to === 'h1'
  world.restart('h3')
  world.run(3_000)
  t.deepEqual(seen(world, 'in1', there(4000, ack), 2_500), [
    `h2 up2: ${publicAddress}:${port} > ${server}:80`,
  ])
})

test('a packet waits until a new agent has recovered its state', (t) => {
  const world = cluster(snatRules(1024, 65_535))
  const port = open(t, world)
  world.exchange('up3', back('up3', port, synAck))
  world.run(40_000, 250)
  world.restart('h1')
  t.deepEqual(seen(world, 'in1', there(4000, ack), 100), [
    `h2 up2: ${publicAddress}:${port} > ${server}:80`,
  ])
})

test('a packet still waits if the end of a transfer arrives before a lost message', (t) => {
  const world = cluster(snatRules(1024, 65_535))
  const ports = Array.from({ length: 100 }, (_, at) => open(t, world, 4000 + at))
  for (const port of ports) world.exchange('up3', back('up3', port, synAck))
  world.run(40_000, 250)
  const hasLost = new Set<string>()
  world.isBlocked = (from, to, isState) =>
    isState && to === 'h3' && hasLost.size < hasLost.add(from).size
  world.restart('h3')
  world.delivered.length = 0
  for (const port of ports) world.send('up3', back('up3', port, ack))
  world.run(200)
  t.is(world.delivered.filter(({ host }) => host === 'h1').length, ports.length)
})

test('the messages that a stopped agent has missed do not delay its next run', (t) => {
  const world = cluster(snatRules(1024, 65_535))
  world.isBlocked = (_, to) => to === 'h3'
  open(t, world)
  world.run(3_500)
  world.isBlocked = () => false
  world.restart('h3')
  world.bind('in1', 'h3')
  t.is(seen(world, 'in1', there(4001, syn), 100).length, 1)
})

test('connections follow a port that moves to another host', (t) => {
  const world = cluster(snatRules(1024, 65_535))
  const port = open(t, world)
  world.exchange('up3', back('up3', port, synAck))
  world.bind('in1', 'h3')
  t.deepEqual(seen(world, 'in1', there(4000, ack), 100), [
    `h2 up2: ${publicAddress}:${port} > ${server}:80`,
  ])
  world.bind('up2', 'h1')
  t.deepEqual(seen(world, 'up2', back('up2', port, ack), 100), [
    `h3 in1: ${server}:80 > 10.0.0.2:4000`,
  ])
})

test('connections follow a gateway that has not seen their packets yet', (t) => {
  const world = cluster(snatRules(1024, 65_535))
  world.bind('up3', 'h2')
  world.run(50)
  const port = open(t, world)
  world.bind('up3', 'h3')
  t.deepEqual(seen(world, 'up3', back('up3', port, synAck), 500), [
    `h1 in1: ${server}:80 > 10.0.0.2:4000`,
  ])
})

/** Each runs `connect` while the client and both gateways are on h1. */
const localHistories: Record<string, (world: Cluster, connect: () => void) => void> = {
  'that stayed on its host': (_, connect) => connect(),
  'that is older than the other hosts': (world, connect) => {
    const others = world.topology.list('zoneMember').filter(({ host }) => host !== 'h1')
    for (const { id } of others) world.remove('zoneMember', id)
    connect()
    world.put(...others.map((member) => put('zoneMember', member)))
  },
  'that is older than its agent': (world, connect) => {
    connect()
    world.restart('h1', undefined, true)
  },
  'that a killed agent had not saved': (world, connect) => {
    connect()
    world.restart('h1')
  },
}

for (const [which, history] of Object.entries(localHistories))
  for (const moved of ['in1', 'up2'])
    test(`a local connection ${which} follows the port ${moved} to another host`, (t) => {
      const world = cluster(snatRules(1024, 65_535))
      for (const gateway of ['up2', 'up3']) world.bind(gateway, 'h1')
      world.run(50)
      let port = 0
      history(world, () => {
        port = open(t, world)
        world.exchange('up2', back('up2', port, synAck))
        world.exchange('in1', there(4000, ack))
      })
      world.run(3_000)
      world.bind(moved, 'h3')
      const placeOf = (id: string) => `${id === moved ? 'h3' : 'h1'} ${id}`
      const request = () =>
        t.deepEqual(seen(world, 'in1', there(4000, ack), 500), [
          `${placeOf('up2')}: ${publicAddress}:${port} > ${server}:80`,
        ])
      const reply = () =>
        t.deepEqual(seen(world, 'up2', back('up2', port, ack), 500), [
          `${placeOf('in1')}: ${server}:80 > 10.0.0.2:4000`,
        ])
      // The moved port sends first, because a packet towards it would take the state along.
      for (const check of moved === 'in1' ? [request, reply] : [reply, request]) check()
    })

for (const which of ['that stayed on its host', 'that is older than its agent'])
  test(`a local connection ${which} does not follow another port`, (t) => {
    const world = cluster(snatRules(1024, 65_535))
    for (const gateway of ['up2', 'up3']) world.bind(gateway, 'h1')
    world.run(50)
    localHistories[which]?.(world, () => open(t, world))
    world.bind('in4', 'h3')
    world.run(500)
    t.deepEqual(
      world.hosts.map(({ forwarder }) => forwarder.status().connections),
      [1, 0, 0],
    )
  })

function moveUnnoticedBy(world: Cluster, host: string): void {
  world.disconnect(host)
  world.bind('in1', 'h3')
  world.run(20)
  world.reconnect(host)
}

const moves: Record<string, (world: Cluster) => void> = {
  directly: (world) => world.bind('in1', 'h3'),
  'after an unbinding': (world) => {
    world.remove('binding', 'in1')
    world.run(500)
    world.put(put('binding', { id: 'in1', host: 'h3', interface: 'in1', tunnelKey: 99 }))
  },
  'before its previous host is notified': (world) => moveUnnoticedBy(world, 'h1'),
  'before its new host is notified': (world) => moveUnnoticedBy(world, 'h3'),
}

for (const [how, move] of Object.entries(moves))
  test(`the connections of a port's chain follow a port that moves ${how}`, (t) => {
    const world = cluster([
      put('chain', { id: 'guard' }),
      put('rule', {
        id: 'own-replies',
        chain: 'guard',
        position: 1,
        condition: { flow: { is: 'return' } },
        action: { kind: 'accept' },
      }),
      put('rule', { id: 'own-refuse', chain: 'guard', position: 2, action: { kind: 'drop' } }),
      put('chain', { id: 'watch' }),
      put('rule', {
        id: 'watch',
        chain: 'watch',
        position: 1,
        condition: { flow: { is: 'forward' } },
        action: { kind: 'accept' },
      }),
    ])
    const port = world.topology.get('port', 'in1')
    if (port !== undefined)
      world.put(put('port', { ...port, inboundChain: 'watch', outboundChain: 'guard' }))
    const inside = addresses.in1 ?? ''
    open(t, world)
    const replyText = `${server}:80 > ${inside}:4000`
    t.deepEqual(seen(world, 'up2', back('up2', 4000, synAck, inside)), [`h1 in1: ${replyText}`])
    t.is(world.host('h2').forwarder.status().connections, 0)
    move(world)
    t.deepEqual(seen(world, 'up2', back('up2', 4000, ack, inside), 100), [`h3 in1: ${replyText}`])
  })

test('a new egress gateway receives the state before the packet', (t) => {
  const world = cluster(snatRules(1024, 65_535))
  const port = open(t, world)
  const group = world.topology.get('portGroup', 'ups')
  if (group !== undefined) world.put(put('portGroup', { ...group, stateful: false }))
  const second = open(t, world, 4001)
  t.is(world.host('h3').forwarder.status().connections, 1)
  world.put(defaultRoute('up3'))
  for (const [srcPort, nat] of [
    [4000, port],
    [4001, second],
  ] as const) {
    const out = [`h3 up3: ${publicAddress}:${nat} > ${server}:80`]
    t.deepEqual(seen(world, 'in1', there(srcPort, ack)), out)
    t.is(seen(world, 'up3', back('up3', nat, ack)).length, 1)
  }
})

test('a VIP connection keeps its member through either gateway', (t) => {
  const world = cluster([
    put('loadBalancer', { id: 'lb', router: 'r', adminUp: true }),
    put('balancerPool', { id: 'pool', loadBalancer: 'lb', adminUp: true }),
    ...(['in1', 'in4'] as const).map((id) =>
      put('poolMember', {
        id,
        pool: 'pool',
        address: addresses[id] ?? '',
        port: 8080,
        weight: 1,
        adminUp: true,
      }),
    ),
    put('vip', {
      id: 'vip',
      pool: 'pool',
      loadBalancer: 'lb',
      address: publicAddress,
      port: 80,
      protocol: 'tcp',
      persistence: 'sourceIp',
      adminUp: true,
    }),
  ])
  const sendRequest = (from: 'up2' | 'up3', srcPort: number, flags: number) =>
    frame({ from, src: server, dst: publicAddress, srcPort, dstPort: 80, flags })
  const [first] = seen(world, 'up2', sendRequest('up2', 7000, syn))
  const member = first?.includes('in1') === true ? 'in1' : 'in4'
  const toMember = `h1 ${member}: ${server}:7000 > ${addresses[member]}:8080`
  t.is(first, toMember)
  t.deepEqual(seen(world, 'up3', sendRequest('up3', 7000, ack)), [toMember])
  const replyText = {
    ...{ from: member, src: addresses[member] ?? '', dst: server },
    ...{ srcPort: 8080, dstPort: 7000, flags: synAck },
  }
  const atClient = [`h2 up2: ${publicAddress}:80 > ${server}:7000`]
  t.deepEqual(seen(world, member, frame(replyText)), atClient)

  // Each restarted agent recovers its state from the datapath and from the other hosts.
  for (const name of ['h1', 'h2', 'h3', 'h1']) {
    world.restart(name)
    t.deepEqual(seen(world, 'up3', sendRequest('up3', 7000, ack), 100), [toMember])
    t.deepEqual(seen(world, member, frame(replyText), 100), atClient)
    world.run(2_000)
    t.deepEqual(seen(world, 'up3', sendRequest('up3', 7000, ack), 100), [toMember])
    t.deepEqual(seen(world, member, frame({ ...replyText, flags: ack }), 100), atClient)
  }

  // New clients now prefer the other member, but this client does not move.
  const better = world.topology.get('poolMember', member === 'in1' ? 'in4' : 'in1')
  if (better !== undefined) world.put(put('poolMember', { ...better, weight: 100 }))
  const [next] = seen(world, 'up3', sendRequest('up3', 7001, syn))
  t.is(next, `h1 ${member}: ${server}:7001 > ${addresses[member]}:8080`)
})

test("among equal routes, a member's reply uses the gateway that received the request", (t) => {
  const member = { id: 'in1', pool: 'pool', address: addresses.in1 ?? '', port: 8080, weight: 1 }
  const world = cluster([
    put('route', { ...defaultRoute('up3').value, id: 'other' } as Route),
    // The MTU is lower than the uplinks' MTU, so flows check the length before any other action.
    put('bridge', { id: 'b', adminUp: true, mtu: 1400 }),
    put('loadBalancer', { id: 'lb', router: 'r', adminUp: true }),
    put('balancerPool', { id: 'pool', loadBalancer: 'lb', adminUp: true }),
    put('poolMember', { ...member, adminUp: true }),
    put('vip', {
      ...{ id: 'vip', pool: 'pool', loadBalancer: 'lb', address: publicAddress, port: 80 },
      ...{ protocol: 'tcp', persistence: 'none', adminUp: true },
    }),
  ])
  for (let srcPort = 7000; srcPort < 7012; srcPort++)
    for (const up of ['up2', 'up3'] as const) {
      const port = srcPort + (up === 'up2' ? 0 : 100)
      const sendRequest = { from: up, src: server, dst: publicAddress, srcPort: port, dstPort: 80 }
      const replyText = {
        from: 'in1',
        src: member.address,
        dst: server,
        srcPort: 8080,
        dstPort: port,
      }
      for (const flags of [syn, ack]) {
        t.is(seen(world, up, frame({ ...sendRequest, flags })).length, 1)
        t.deepEqual(seen(world, 'in1', frame({ ...replyText, flags: synAck })), [
          `h${up.slice(2)} ${up}: ${publicAddress}:80 > ${server}:${port}`,
        ])
      }
    }
})

test('a remote gateway port brings its routes, even if all objects arrive in one batch', (t) => {
  const world = cluster([])
  const up3 = world.topology.get('port', 'up3')
  const uplink = (mac: string) =>
    put('port', {
      ...(up3 as Extract<Port, { kind: 'router' }>),
      id: 'up4',
      addresses: ['100.64.0.1/24'],
      mac,
    })
  world.put(
    uplink('02:00:00:00:00:d4'),
    put('binding', { id: 'up4', host: 'h3', interface: 'up4', tunnelKey: 99 }),
    put('route', { ...defaultRoute('up3').value, id: 'nearer', port: 'up4', weight: 0 } as Route),
  )
  world.run(50)
  const out = [`h3 up4: ${addresses.in1}:4000 > ${server}:80`]
  t.deepEqual(seen(world, 'in1', there(4000, syn)), out)
  // A different MAC address recreates the port.
  world.put(uplink('02:00:00:00:00:d5'))
  t.deepEqual(seen(world, 'in1', there(4000, ack)), out)
})

test('a VIP connection keeps its member after 15 idle minutes', (t) => {
  const member = (id: 'in1' | 'in4', weight: number) =>
    put('poolMember', {
      ...{ id, pool: 'pool', address: addresses[id] ?? '', port: 8080, weight, adminUp: true },
    })
  const world = cluster([
    put('loadBalancer', { id: 'lb', router: 'r', adminUp: true }),
    put('balancerPool', { id: 'pool', loadBalancer: 'lb', adminUp: true }),
    member('in1', 1),
    member('in4', 0),
    put('vip', {
      ...{ id: 'vip', pool: 'pool', loadBalancer: 'lb', address: publicAddress, port: 80 },
      ...{ protocol: 'tcp', persistence: 'none', adminUp: true },
    }),
  ])
  const sendRequest = {
    from: 'up2',
    src: server,
    dst: publicAddress,
    srcPort: 7000,
    dstPort: 80,
  } as const
  const replyText = { from: 'in1', src: addresses.in1 ?? '', dst: server, srcPort: 8080 } as const
  const atMember = [`h1 in1: ${server}:7000 > ${addresses.in1}:8080`]
  t.deepEqual(seen(world, 'up2', frame({ ...sendRequest, flags: syn })), atMember)
  t.is(seen(world, 'in1', frame({ ...replyText, dstPort: 7000, flags: synAck })).length, 1)
  t.deepEqual(seen(world, 'up2', frame({ ...sendRequest, flags: ack })), atMember)
  // New connections now go to the other member.
  world.put(member('in1', 0), member('in4', 1))
  world.run(15 * 60_000 + 20_000, 1_000)
  for (const { datapath } of world.hosts) t.is(datapath.flows.length, 0, 'all flows have expired')
  t.deepEqual(seen(world, 'up2', frame({ ...sendRequest, flags: ack })), atMember)
  const other = frame({ ...sendRequest, srcPort: 7001, flags: syn })
  t.deepEqual(seen(world, 'up2', other), [`h1 in4: ${server}:7001 > ${addresses.in4}:8080`])
})

test('flow state from an unknown sender is ignored', (t) => {
  const world = cluster(snatRules(1024, 65_535))
  open(t, world)
  const { datapath, forwarder } = world.host('h3')
  const message = new Uint8Array(60)
  message.set([0xac, 0xca, 0xba, 0, 0x15, 2, 0xac, 0xca, 0xba, 0, 0x15, 1, 0x88, 0xb5, 1, 1])
  datapath.inject('mt-vxlan', message, { id: 0xff_ffff, src: 0x0102_0304 })
  world.run(50)
  t.is(forwarder.status().stateMessages.strangers, 1)
  datapath.inject('mt-vxlan', message.slice(0, 20), { id: 0xff_ffff, src: 0xac10_0001 })
  world.run(50)
  t.is(forwarder.status().stateMessages.malformed, 1)
})

test('a host receives the full state after a long partition', (t) => {
  const world = cluster(snatRules(1024, 65_535))
  world.isBlocked = (from, to) => from === 'h3' || to === 'h3'
  const ports = [open(t, world, 4000), open(t, world, 4001)]
  world.run(20_000, 50)
  t.is(world.host('h1').forwarder.status().stateMessages.givenUp > 0, true)
  t.is(world.host('h3').forwarder.status().connections, 0)
  world.isBlocked = () => false
  open(t, world, 4002)
  world.run(1_000)
  for (const [at, port] of ports.entries())
    t.deepEqual(seen(world, 'up3', back('up3', port, synAck)), [
      `h1 in1: ${server}:80 > 10.0.0.2:${4000 + at}`,
    ])
  t.true(channelLimits.retries > 0)
})
