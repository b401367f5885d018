/** Load balancing by the datapaths of several hosts. */
import test, { type ExecutionContext } from 'ava'
import { keyOfFrame } from '../../datapath/connection-lookup.ts'
import { divideSlots } from '../../forwarder/balance/slots.ts'
import { tupleOf } from '../../forwarder/observe/one-way.ts'
import { seedOf } from '../../simulator/device/balancer.ts'
import { icmp } from '../isolation/frames.ts'
import { type Packet, replyTo } from './translating-world.ts'
import { addressOf, hosts, payloadOf, VipCluster } from './vip-cluster.ts'
import { put } from './world.ts'

const places = { 'c1-2': 'h1', 'c2-2': 'h1', 'c2-3': 'h1', 'c2-4': 'h2', 'c2-5': 'h2' }
const members = ['c2-3', 'c2-4']
/** Another network, the members' network, a member itself, and hosts with and without a container. */
const clients = ['c1-2', 'c2-2', 'c2-3', 'up-h1', 'up-h2', 'up-h3']
const protocols = ['tcp', 'udp'] as const
const range = (length: number, first = 0) => Array.from({ length }, (_, at) => first + at)

type Connection = readonly [request: Packet, arrived: Packet]

/** Opens connections of all clients. Unless they are `apart`, those behind the uplinks have equal tuples. */
function openAll(
  cluster: VipCluster,
  firstPort: number,
  apart = true,
  some = clients,
): Connection[] {
  return some
    .flatMap((at, client) =>
      range(8, firstPort).flatMap((port) =>
        protocols.map((protocol) => cluster.request(at, protocol, port, apart ? client : 1)),
      ),
    )
    .map((request) => [request, cluster.open(request)])
}

function assertIntact(
  t: ExecutionContext,
  cluster: VipCluster,
  all: readonly Connection[],
  when: string,
) {
  // The reply is sent first, because a request could recreate a lost entry.
  const got = all.map(([request, arrived]) => [
    cluster.carry(replyTo(arrived)),
    cluster.carry(request),
  ])
  t.deepEqual(
    got,
    all.map(([request, arrived]) => [replyTo(request), arrived]),
    when,
  )
}

const causesOf = (cluster: VipCluster) =>
  cluster.hosts.map(({ forwarder }) => forwarder.status().balancedByAgents.r?.code)

for (const family of [4, 6] as const) {
  for (const [vipPort, memberPort] of [
    [80, 8080],
    [0, 0],
  ] as const)
    test(`all clients reach all members without agents: IPv${family}, port ${vipPort}`, (t) => {
      const cluster = new VipCluster(family, places, vipPort)
      cluster.addMembers(members, memberPort)
      cluster.stopAgents()
      const direct = members.flatMap((member) =>
        protocols.flatMap((protocol) =>
          range(8, 40_000).map((port) => ({
            ...cluster.request('c1-2', protocol, port),
            dst: addressOf(member, family),
            dstPort: memberPort || 80,
          })),
        ),
      )
      const openDirect = (parity: number) =>
        direct
          .filter(({ srcPort }) => srcPort % 2 === parity)
          .map((request): Connection => [request, cluster.open(request)])
      const earlier = openDirect(0)
      const all = openAll(cluster, 40_000, false)
      assertIntact(t, cluster, [...earlier, ...all, ...openDirect(1)], 'with shared source ports')
      t.is(
        new Set(all.map(([request, arrived]) => `${request.at} ${arrived.at}`)).size,
        2 * clients.length,
      )
      for (const [request, arrived] of all)
        t.is(arrived.src, request.at.startsWith('c2') ? addressOf('c2-1', family) : request.src)
    })

  test(`ICMP errors pass in both directions without agents: IPv${family}`, (t) => {
    const cluster = new VipCluster(family, places)
    cluster.addMembers(members)
    cluster.stopAgents()
    for (const [request, arrived] of openAll(cluster, 40_000).filter(
      ([{ protocol }]) => protocol === 'udp',
    ))
      for (const [got, sent] of [
        [arrived, request],
        [replyTo(request), replyTo(arrived)],
      ] as const) {
        const [type, code] = family === 4 ? [3, 3] : [1, 4]
        const [etherType, bytes] = icmp(got.dst, got.src, type, [0, 0, 0, 0, ...payloadOf(got)[1]])
        const error = cluster.route(got.at, [etherType, bytes.with(family === 4 ? 21 : 41, code)])
        t.is(error?.interface, sent.at)
        t.like(error && tupleOf(keyOfFrame(error.frame)), { src: sent.dst, dst: sent.src })
      }
  })

  test(`connections survive changes, also of the balancing method: IPv${family}`, (t) => {
    const cluster = new VipCluster(family, places)
    setBalances(cluster, false, ...hosts)
    cluster.addMembers(members)
    const all: Connection[] = []
    const events: Record<string, () => void> = {
      'two hosts change to eBPF': () => setBalances(cluster, true, 'h1', 'h3'),
      'the last host changes to eBPF': () =>
        cluster.restart('h2', () => setBalances(cluster, true, 'h2'), true),
      'a member is added': () => cluster.addMembers(['c2-5']),
      'a member is drained': () => cluster.addMembers(['c2-4'], 8080, 0),
      'an agent is killed': () => cluster.restart('h1'),
      'a member moves': () => cluster.bind('c2-3', 'h3'),
      'a client moves': () => cluster.bind('c2-2', 'h2'),
      'a host returns to Open vSwitch': () => setBalances(cluster, false, 'h3'),
    }
    for (const [at, [name, event]] of Object.entries(events).entries()) {
      all.push(...openAll(cluster, 40_000 + 10 * at))
      event()
      cluster.run(100)
      assertIntact(t, cluster, all, name)
      t.deepEqual(
        causesOf(cluster),
        hosts.map(() => (at === 0 || at === 7 ? 'datapath' : undefined)),
        name,
      )
    }
  })

  for (const balances of [false, true])
    test(`direct connections outlast the membership of their server: IPv${family}, in ${balances ? 'the datapath' : 'the agents'}`, (t) => {
      const cluster = new VipCluster(family, places)
      setBalances(cluster, balances, ...hosts)
      cluster.addMembers(['c2-4'])
      const direct = protocols.map((protocol): Connection => {
        const balanced = cluster.request('c1-2', protocol, 40_000)
        cluster.open(balanced)
        const request = { ...balanced, dst: addressOf('c2-4', family), dstPort: 8080 }
        return [request, cluster.open(request)]
      })
      for (const [request, arrived] of direct) t.not(arrived.srcPort, request.srcPort)
      cluster.remove('poolMember', 'c2-4')
      cluster.run(100)
      assertIntact(t, cluster, direct, 'after the removal')
      if (!balances) return
      cluster.restart('h2')
      cluster.stopAgents()
      assertIntact(t, cluster, direct, 'without agents')
    })

  test(`a client keeps its member on all hosts, and when a member is added: IPv${family}`, (t) => {
    const cluster = new VipCluster(family, places, 80, 'sourceIp')
    cluster.addMembers(members)
    const place = (at: string, port: number, first = 1) =>
      range(40, first).map((client) => cluster.open(cluster.request(at, 'tcp', port, client)).at)
    const before = place('up-h1', 40_000)
    t.deepEqual(place('up-h3', 40_001), before)
    cluster.addMembers(['c2-5'])
    cluster.stopAgents()
    t.deepEqual(place('up-h1', 40_002), before)
    t.is(new Set(place('up-h1', 40_000, 100)).size, 3)
  })
}

function setBalances(cluster: VipCluster, balances: boolean, ...ids: readonly string[]): void {
  cluster.put(...ids.map((id) => put('host', { id, name: id, balances })))
}

test('a stopped agent keeps the old method only if it has not announced its datapath', (t) => {
  const cluster = new VipCluster(4, places)
  cluster.remove('hostAlive', 'h3')
  t.is(causesOf(cluster)[0], 'version')
  cluster.put(put('host', { id: 'h3', name: 'h3', balances: true }))
  t.is(causesOf(cluster)[0], undefined)
  cluster.put(put('host', { id: 'h3', name: 'h3', balances: false }))
  t.is(causesOf(cluster)[0], 'datapath')
})

test('the clients of a host share the flows to 1,000 members', (t) => {
  const pool = range(1_000, 2).map((number) => `c2-${number}`)
  const own = range(8, 2).map((number) => `c1-${number}`)
  const cluster = new VipCluster(
    4,
    Object.fromEntries([...pool.map((id) => [id, 'h2']), ...own.map((id) => [id, 'h1'])]),
  )
  cluster.addMembers(pool)
  cluster.stopAgents(['h1'])
  const reached = own.flatMap((at) =>
    range(25, 40_000).map((port) => cluster.open(cluster.request(at, 'tcp', port)).at),
  )
  t.true(new Set(reached).size > 160)
  const shared = [...cluster.host('h1').datapath.flows()].filter(({ mask }) => mask[0] === 0)
  // Two networks of clients, with a flow for TCP, for UDP, and for fragments and errors.
  t.is(shared.length, 2 * 3 * 1_000)
})

test('slots follow the weights, and a new member moves few slots of the others', (t) => {
  const pool = [1, 1, 2, 4, 2].map((share, at) => ({ seed: seedOf(`m${at}`), share }))
  const [before, after] = [divideSlots(pool.slice(0, 4), 10), divideSlots(pool, 10)]
  t.deepEqual(
    pool.map(({ seed }) => before.filter((slot) => slot === seed >>> 0).length),
    [128, 128, 256, 512, 0],
  )
  t.true(after.filter((slot, at) => slot !== before[at]).length < 1024 * 0.25)
})
