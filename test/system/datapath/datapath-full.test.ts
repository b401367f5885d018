/** The sharing of the eBPF connection table between busy servers, their clients and their neighbors. */
import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { openedBy, streamAfterMs } from '../../../packet/connection-life.ts'
import { tcpSyn } from '../../../packet/tcp.ts'
import { Clients } from '../../datapath/busy-server.ts'
import { some } from '../../datapath/net.ts'
import { CtNet } from '../../datapath/suite-ct.ts'
import { TrackedNet, tcp, turned, udp } from '../../datapath/suite-track.ts'
import { stayOnOneCpu } from '../../lab/datapath/cpu-affinity.ts'
import { enterFreshNetwork, TapPort } from '../../lab/datapath/tap-port.ts'
import { openTapWorld } from '../../lab/datapath/tap-world.ts'

enterFreshNetwork()
const taps = ['mda', 'mdb', 'mdc'].map((name) => new TapPort(name))
const size = 2_048
const share = size / 4
const ends = { src: '44.0.0.1', dst: '10.0.0.2', srcPort: 1, dstPort: 2 }

function open(t: ExecutionContext, hasSoftLimits = true) {
  t.timeout(600_000)
  stayOnOneCpu(t)
  const { world, connections } = openTapWorld(t, taps, { connections: size, hasSoftLimits })
  const container = () => {
    const tracked = new TrackedNet(world)
    connections.limit(tracked.zone, share)
    const [inbound, outbound] = [Clients.of(tracked, 'peer'), Clients.of(tracked, 'workload')]
    return { tracked, inbound, outbound, use: () => connections.use(tracked.zone) }
  }
  return { world, connections, container }
}

/** A CPU reports its entries in batches of 16. */
const isAbout = (count: number, expected: number) => Math.abs(count - expected) <= 32

test.serial(
  'a server exceeds its share until a quarter is left, and nothing evicts its clients',
  (t) => {
    const { container } = open(t)
    const [server, neighbor] = [container(), container()]
    t.is(server.inbound.hold(2 * share), 2 * share)
    t.like(server.use(), { refused: 0, isFull: false, lacksRoom: false })
    const held = 2 * share + server.inbound.hold(size)
    t.true(isAbout(held, 3 * share), `${held} clients`)
    t.like(server.use(), { lacksRoom: true })
    for (const clients of [server.inbound, server.outbound]) t.is(clients.ask(size), size)
    t.is(neighbor.inbound.floodSyns(size), size)
    for (const clients of [neighbor.inbound, server.outbound, neighbor.outbound])
      t.is(clients.hold(100), 100)
    t.is(server.inbound.alive(), held)
    t.like(neighbor.use(), { refused: 0, lacksRoom: false })
    server.inbound.reset()
    t.is(server.inbound.hold(2 * share), 2 * share)
  },
)

test.serial('the clients of many servers leave room for outbound connections', (t) => {
  const { container, world, connections } = open(t)
  const servers = Array.from({ length: 5 }, container)
  const held = servers.map(({ inbound }) => inbound.hold(2 * share))
  t.false(connections.isFull)
  t.true(Clients.of(new TrackedNet(world), 'peer').hold(share) < share)
  t.true(connections.isFull, 'a refusal without a port is reported too')
  for (const { outbound } of servers) t.is(outbound.hold(30), 30)
  t.deepEqual(
    servers.map(({ inbound }) => inbound.alive()),
    held,
  )
})

test.serial(
  'no flood takes the answer from a quiet container, and none from outside from a busy one',
  (t) => {
    const { container } = open(t)
    const [busy, quiet] = [container(), container()]
    t.is(
      quiet.outbound.ask(2, () => busy.outbound.ask(size)),
      2,
    )
    t.is(
      busy.outbound.ask(1, () => busy.inbound.ask(size) + busy.inbound.floodSyns(size)),
      1,
    )
  },
)

test.serial('a stream of datagrams outlasts a flood, also behind NAT', async (t) => {
  const { container, world } = open(t)
  const { tracked, inbound } = container()
  const ct = new CtNet(world)
  const reply = udp(turned({ ...ends, dst: '10.0.9.9' }))
  const clear = () => {
    for (const { id } of [...world.datapath.flows()]) world.datapath.remove(id)
  }
  const replies = () => {
    clear()
    const state = ct.through('nat', reply)?.state
    clear()
    tracked.allow(openedBy.peer)
    return [state, tracked.passes('back', udp(turned(ends)))]
  }
  tracked.allow(openedBy.peer)
  tracked.passes('there', udp(ends))
  clear()
  ct.through('commit,nat(dst=10.0.9.9)', udp(ends))
  replies()
  await sleep(streamAfterMs + 200)
  replies()
  inbound.ask(size)
  t.deepEqual(replies(), ['established reply srcNat', true])
  clear()
  t.is(ct.through('nat', udp(ends))?.state, 'established dstNat')
})

test.serial('a hard limit holds in each direction, and spares the queries from outside', (t) => {
  const { inbound, outbound, use } = open(t, false).container()
  t.deepEqual(
    [inbound.ask(size), inbound.hold(share + 9), outbound.hold(share + 9)],
    [size, share, share],
  )
  t.like(use(), { live: 2 * share, refused: 18, isFull: true })
})

test.serial('a connection between two containers with lists counts once', (t) => {
  const { container } = open(t, false)
  const [proxy, backend] = [container(), container()]
  const { net, zone } = proxy.tracked
  const atBackend = `track(zone=${backend.tracked.zone},mark=${openedBy.peer},owner=${zone})`
  const actions = `track(zone=${zone},mark=${openedBy.workload}),${atBackend},$c`
  net.install(some(udp(ends), net.port(0), ['inPort']), net.actions(actions))
  for (let srcPort = 1; srcPort <= share + 1; srcPort++)
    t.is(proxy.tracked.passes('there', tcp({ ...ends, srcPort }, tcpSyn)), srcPort <= share)
  t.deepEqual([proxy.use()?.live, backend.use()?.live], [share, 0])
})
