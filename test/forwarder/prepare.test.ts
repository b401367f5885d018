/** The number and the lifetime of flows. test/isolation/prepared.ts checks what prepared flows do. */
import test from 'ava'
import { limits } from '../../forwarder/prepare/preparer.ts'
import { SpareAddresses, limits as spareLimits } from '../../forwarder/prepare/spare-addresses.ts'
import { formatIp, formatMac } from '../../packet/address.ts'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import { formatFlow } from '../../packet/text.ts'
import { MemoryDatapath } from '../datapath/memory-datapath.ts'
import { memoryWorld } from '../datapath/memory-world.ts'
import { ip, tcp } from '../isolation/frames.ts'
import { Site } from '../isolation/site.ts'
import { hostile, routed, web } from '../isolation/suite.ts'
import { far, frameOf, Talk } from '../isolation/talk.ts'
import { serverAt, TlsLink } from '../isolation/tls-link.ts'
import { frame } from '../packet/frame.ts'
import { host, put, World, type WorldOptions } from './world.ts'

const macOf = (n: number) => formatMac(2 ** 41 + n)
const ipOf = (n: number) => formatIp(0x0a01_0000 + n)

function attach(world: World, n: number): void {
  const stations = [{ mac: macOf(n), addresses: [ipOf(n)] }]
  world.put(
    put('port', { id: `p${n}`, kind: 'bridge', bridge: 'b', adminUp: true, stations }),
    put('binding', { id: `p${n}`, host, interface: `if${n}` }),
  )
}

function prepare(world: World) {
  while (world.forwarder.prepare());
  return world.forwarder.status()
}

/** Returns a bridge whose workloads are numbered from 1. */
function bridgeOf(count: number, options: WorldOptions = {}): World {
  const world = new World({ guard: true, ...options })
  world.put(put('host', { id: host, name: host }), put('bridge', { id: 'b', adminUp: true }))
  for (let n = 1; n <= count; n++) attach(world, n)
  prepare(world)
  return world
}

function datagram(from: number, to: number, mac = macOf(to)): Uint8Array {
  const addresses = `ipv4(src=${ipOf(from)},dst=${ipOf(to)},proto=17,ttl=64),udp(src=1,dst=2)`
  return frame(`eth(src=${macOf(from)},dst=${mac}),eth_type(0x0800),${addresses}`)
}

function isInKernel(world: World, from: number, to: number): boolean {
  const { upcalls } = world.datapath.counters()
  const sent = world.send(`if${from}`, datagram(from, to))
  return sent[0]?.interface === `if${to}` && world.datapath.counters().upcalls === upcalls
}

test('the status says whether the flows of a change are still missing', (t) => {
  const world = bridgeOf(2)
  t.false(world.forwarder.status().isPreparing)
  attach(world, 3)
  t.true(world.forwarder.status().isPreparing)
  t.false(prepare(world).isPreparing)
  t.true(isInKernel(world, 1, 3))
})

test('only a bounded number of workloads are paired, and the oldest unpaired one takes a free place', (t) => {
  const world = bridgeOf(limits.local + 10)
  const full = prepare(world)
  t.is(full.preparedFlows, prepare(bridgeOf(limits.local)).preparedFlows)
  t.true(isInKernel(world, 1, limits.local))
  attach(world, 1000)
  t.is(prepare(world).installed, full.installed)
  world.remove('binding', 'p1')
  prepare(world)
  t.deepEqual(
    [1, 2].map((n) => isInKernel(world, 2, limits.local + n)),
    [true, false],
  )
})

test('a new workload installs only its own flows, and its removal leaves none of them', (t) => {
  const world = bridgeOf(20)
  const before = prepare(world)
  attach(world, 21)
  const after = prepare(world)
  t.is(after.invalidated, before.invalidated)
  // Each direction of a pair has an ARP request, an ARP probe and IP traffic.
  t.is(after.installed - before.installed, 20 * 2 * 3)
  t.true(isInKernel(world, 21, 1) && isInKernel(world, 1, 21))
  world.remove('binding', 'p21')
  world.remove('port', 'p21')
  t.is(prepare(world).flows, before.flows)
})

test('prepared flows leave half of the table to other traffic, which cannot evict them', (t) => {
  const world = bridgeOf(30, { flowLimit: 1000 })
  const { preparedFlows } = prepare(world)
  t.true(preparedFlows > 400 && preparedFlows <= 500, `${preparedFlows} flows`)
  for (let n = 0; n < 2000; n++) world.send('if3', datagram(3, 4, macOf(5000 + n)))
  t.like(prepare(world), { flows: 1000, preparedFlows })
  t.true(isInKernel(world, 1, 2))
})

test('a flow that forwards does not expire', (t) => {
  const world = bridgeOf(2, { guard: false })
  t.false(isInKernel(world, 1, 2))
  world.wait(3_600_000, 1_000)
  t.true(isInKernel(world, 1, 2))
})

test('the uplink stops answering solicitations from a gateway address that the router has lost', (t) => {
  const world = new World({ guard: true })
  const station = { mac: macOf(2), addresses: [], addresses6: ['fd00::2'] }
  const onRouter = {
    kind: 'router',
    router: 'r',
    adminUp: true,
    addresses: [] as string[],
  } as const
  const gateway = (cidr: string) =>
    put('port', { ...onRouter, id: 'r-b', peer: 'b-r', mac: macOf(1), addresses6: [cidr] })
  const neighbors6 = [{ address: 'fd6d::1', mac: macOf(9) }]
  const addresses = { addresses: ['10.9.0.2/30'], addresses6: ['fd6d::2/64'] }
  const route = { router: 'r', action: 'port', port: 'up', weight: 1 } as const
  world.put(
    put('host', { id: host, name: host }),
    put('router', { id: 'r', adminUp: true }),
    put('bridge', { id: 'b', adminUp: true }),
    put('port', { id: 'b-r', kind: 'bridge', bridge: 'b', adminUp: true, peer: 'r-b' }),
    gateway('fd00::1/64'),
    put('port', { ...onRouter, id: 'up', mac: macOf(8), ...addresses, neighbors6 }),
    put('route', { ...route, id: 'out', src: '0.0.0.0/0', dst: '0.0.0.0/0', gateway: '10.9.0.1' }),
    put('route', { ...route, id: 'out6', src: '::/0', dst: '::/0', gateway: 'fd6d::1' }),
    put('port', { id: 'p2', kind: 'bridge', bridge: 'b', adminUp: true, stations: [station] }),
    put('binding', { id: 'p2', host, interface: 'if2' }),
    put('binding', { id: 'up', host, interface: 'up' }),
  )
  const answersTo = (source: string) => {
    prepare(world)
    const flows = [...world.datapath.flows()].map((flow) => formatFlow(flow, flow.actions ?? []))
    return flows.some((text) => text.includes(`ipv6(src=${source},`) && text.includes('advertise('))
  }
  t.true(answersTo('fd00::1'))
  world.put(gateway('fd00::9/64'))
  t.deepEqual(['fd00::1', 'fd00::9'].map(answersTo), [false, true])
})

test('a new agent keeps the prepared flows that are still correct', (t) => {
  const world = new World({ guard: true })
  const station = { mac: macOf(2), addresses: [ipOf(2)], addresses6: ['fd00::2'] }
  const onRouter = { kind: 'router', router: 'r', adminUp: true } as const
  const route = { router: 'r', src: '0.0.0.0/0', action: 'port', weight: 1 } as const
  world.put(
    put('host', { id: host, name: host }),
    put('router', { id: 'r', adminUp: true }),
    put('bridge', { id: 'b', adminUp: true }),
    put('port', { id: 'b-r', kind: 'bridge', bridge: 'b', adminUp: true, peer: 'r-b' }),
    put('port', {
      ...onRouter,
      id: 'r-b',
      peer: 'b-r',
      mac: macOf(1),
      addresses: ['10.1.0.1/24'],
      addresses6: ['fd00::1/64'],
    }),
    put('port', {
      ...onRouter,
      id: 'up',
      mac: macOf(8),
      addresses: ['169.254.0.2/30'],
      neighbors: [{ address: '169.254.0.1', mac: macOf(9) }],
    }),
    put('route', { ...route, id: 'in', dst: '10.1.0.0/24', port: 'r-b' }),
    put('route', { ...route, id: 'out', dst: '0.0.0.0/0', port: 'up', gateway: '169.254.0.1' }),
    put('port', { id: 'p2', kind: 'bridge', bridge: 'b', adminUp: true, stations: [station] }),
    put('binding', { id: 'p2', host, interface: 'if2' }),
    put('binding', { id: 'up', host, interface: 'up' }),
  )
  const { flows } = prepare(world)
  const leaves = () => world.send('if2', datagram(2, 0x2_0000, macOf(1))).length === 1
  t.true([...world.datapath.flows()].some(({ guard }) => guard !== undefined))
  world.restart()
  t.like(world.forwarder.status(), { flows, installed: 0 })
  t.true(leaves())
  t.like(prepare(world), { flows, preparedFlows: flows, upcalls: 0 })
  world.restart(() =>
    world.put(put('route', { ...route, id: 'hole', dst: '10.3.0.0/24', action: 'blackhole' })),
  )
  t.false(leaves())
})

test.serial(
  'a resolved address without room for its flows is reported until it expires',
  async (t) => {
    const { resolvedShare } = limits
    Object.assign(limits, { resolvedShare: 0 })
    t.teardown(() => Object.assign(limits, { resolvedShare }))
    const site = await Site.open(
      (plan) => {
        plan.network(1)
        plan.uplink()
        plan.container(hostile, { policy: { egress: ['a.example:443'] } })
      },
      memoryWorld(new MemoryDatapath({ guard: true })),
    )
    const problems = () => {
      while (site.forwarder.prepare());
      return site.forwarder.status().problems
    }
    t.deepEqual(problems(), [])
    site.setResolved(hostile, 'a.example', [serverAt.ip])
    t.true(new TlsLink(site).connect())
    await site.change(({ draft }) => {
      const port = draft.get('port', hostile.id)
      if (port !== undefined) draft.put('port', { ...port, portGroups: [] })
    })
    t.deepEqual(problems(), [{ code: 'flows-unprepared', bound: 'flows', ports: [hostile.id] }])
    site.setResolved(hostile, 'a.example', [serverAt.ip], false)
    t.deepEqual(problems(), [])
  },
)

test('a lookup narrows the prepared flows, and rarely needs a new search', async (t) => {
  const datapath = new MemoryDatapath({ guard: true })
  const site = await Site.open((plan) => {
    plan.network(1)
    plan.uplink()
    plan.container(hostile, { policy: { egress: ['*.example:1-50000', '198.51.100.9:22'] } })
  }, memoryWorld(datapath))
  const [client, server] = [far('9.9.9.9'), far('198.51.100.9')]
  const isSent = (dst: string) => {
    const syn = ip(hostile.ip, dst, 6, tcp(40_000, 80, tcpSyn))
    return site
      .inject(hostile, frameOf(hostile, far(dst), syn))
      .some(({ name }) => name === client.id)
  }
  const talk = new Talk(site, client, hostile, 8080)
  t.true(talk.opens())
  let searches = 0
  for (let at = 1; at <= 140; at++) {
    const subnet = 0x4000_0000 + ((at * 648_055) % 2 ** 21) * 256
    const before = site.forwarder.status()
    site.setResolved(hostile, '*.example', [formatIp(subnet + 1)])
    const after = site.forwarder.status()
    // The flows that remain before any preparation are those that a killed agent would leave.
    t.is(after.flows, before.flows)
    if (after.invalidated > before.invalidated) searches++
    t.deepEqual([isSent(formatIp(subnet + 1)), isSent(formatIp(subnet + 2))], [true, false])
    t.true(talk.continues() && new Talk(site, hostile, server, 22).opens())
  }
  t.true(searches > 0 && searches <= 3, `${searches} searches`)
})

test('a search ends during a stream of lookups, and its flows leave their addresses out', async (t) => {
  const site = await Site.open(
    (plan) => {
      plan.network(1)
      plan.uplink()
      plan.container(hostile, { policy: { egress: ['*.example:1-50000'] } })
    },
    memoryWorld(new MemoryDatapath({ guard: true })),
  )
  const resolved: string[] = []
  do {
    resolved.push(formatIp(0x4000_0001 + 512 * resolved.length))
    site.setResolved(hostile, '*.example', resolved.slice(-1))
    site.forwarder.preparation.step()
  } while (site.forwarder.status().preparedFlows === 0 && resolved.length < 50)
  t.true(resolved.length > 1 && resolved.length < 50, `${resolved.length} lookups`)
  for (const [at, dst] of resolved.entries())
    for (const flags of [tcpSyn, tcpAck]) {
      const segment = ip(hostile.ip, dst, 6, tcp(40_000 + at, 80, flags))
      t.like(
        site.inject(hostile, frameOf(hostile, far(dst), segment)),
        [{ name: far(dst).id }],
        dst,
      )
    }
})

test('the further addresses of an answer wait for a pause, a second or a stop', (t) => {
  let nowMs = 0
  const spare = new SpareAddresses(() => nowMs)
  const answer = ['44.1.0.1', '44.1.0.2', 'fd00::1'].map((address) => ({
    port: 'p',
    group: 'g',
    address,
  }))
  t.deepEqual([...spare.add(answer)], [answer[0], answer[2]])
  t.false(spare.isDue)
  nowMs += spareLimits.pauseMs
  t.deepEqual([spare.isDue, spare.take(), spare.isWaiting], [true, [answer[1]], false])
  const startMs = nowMs
  for (; !spare.isDue && nowMs < 10_000; nowMs += 10) spare.add(answer)
  t.is(nowMs - startMs, spareLimits.mostMs)
  spare.take()
  spare.add(answer)
  spare.hurry()
  t.true(spare.isDue)
})

const senders = {
  'without a policy': undefined,
  'with an ingress list': { ingress: ['internet:80'] },
  'in observe mode': { ingress: ['internet:80'], observes: true },
} as const

for (const [kind, policy] of Object.entries(senders))
  for (const isMember of [false, true])
    test(`no prepared flow hides a denied connection of a ${isMember ? 'pool member' : 'container'} ${kind}`, async (t) => {
      const site = await Site.open(
        (plan) => {
          for (const number of [1, 2]) plan.network(number)
          plan.container(hostile, { policy })
          for (const endpoint of [web, routed])
            plan.container(endpoint, { policy: { ingress: [] } })
          if (isMember) plan.vip('10.200.0.1', hostile, 80)
        },
        memoryWorld(new MemoryDatapath({ guard: true })),
      )
      for (const to of [web, routed])
        t.deepEqual(
          site.inject(
            hostile,
            frameOf(hostile, to, ip(hostile.ip, to.ip, 6, tcp(40_000, 81, tcpSyn))),
          ),
          [],
        )
      t.deepEqual(
        site.forwarder.takeDenials().map(({ dst }) => dst),
        [web.ip, routed.ip],
      )
    })
