/** Tests of BGP with two gateway hosts and a third host that uses their routes. */
import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { isLong } from '../../effort.ts'
import {
  bindGateway,
  closeGateways,
  gateways,
  isUsedByPeer,
  openGateways,
  outside,
  pingDuring,
  shared,
  signalFrr,
  waitForGateways,
  world,
} from '../../lab/gateway/bgp-gateways.ts'
import {
  closingNotification,
  droppedSessions,
  learnedBy,
  statusOf,
} from '../../lab/gateway/bgp-world.ts'
import { type Hosts, hostName } from '../../lab/hosts.ts'
import { assertEchoes, Sockets, type Talk } from '../../lab/traffic/sockets.ts'
import { eventually } from '../../wait.ts'

/** The probability that a single gateway gets all of these connections is 2^-23. */
const connections = 24
let hosts: Hosts
const client = new Sockets('/run/netns/hs-a')
const server = new Sockets('/run/netns/hs-o')

const [one, two] = gateways
const first = `${world} via 10.0.1.2`
const second = `${world} via 10.0.2.2`
const both = `${first}, ${second}`

test.before(async () => {
  hosts = await openGateways('patient')
  await server.serve(7000)
})

test.after.always(async (t) => {
  if (hosts === undefined) return
  server.close()
  t.is(await closeGateways(hosts), '')
})

/** Returns the routes on the third host, which is not a gateway. */
const learned = () => learnedBy(hosts.stage(2))

/** Waits until both gateways are in use, and opens connections from endpoint a to the external server. */
async function connect(t: ExecutionContext): Promise<readonly Talk[]> {
  await waitForGateways(hosts, 'up')
  t.teardown(() => client.close())
  const sockets = await Promise.all(
    Array.from({ length: connections }, () => client.connect(outside, 7000)),
  )
  for (const { seenAs } of sockets) t.regex(seenAs, /^203\.0\.113\.10:/)
  await assertEchoes(t, sockets)
  return sockets
}

/** Returns the number of bytes that an upstream router has received from the virtual router. */
async function received(name: string): Promise<number> {
  const path = '/sys/class/net/eth0/statistics/rx_bytes'
  return Number(await shared.sh(`ip netns exec hs-${name} cat ${path}`))
}

test.serial(
  'a third host uses the routes of two gateways, and replies return through one gateway',
  async (t) => {
    const sockets = await connect(t)
    const before = await Promise.all(gateways.map(({ name }) => received(name)))
    await assertEchoes(t, sockets)
    for (const [index, { name }] of gateways.entries()) {
      const bytes = (await received(name)) - (before[index] ?? 0)
      t.true(bytes >= 20_000, `${bytes} bytes by ${name}`)
    }
  },
)

test.serial('unbinding a gateway notifies its peer and loses no packet', async (t) => {
  const sockets = await connect(t)
  t.teardown(() => bindGateway(hosts, one))
  // The request goes to a host that is not the gateway.
  const unbind = () => hosts.stage(2).ask('DELETE', `/v1/binding/${one.port}`)
  const pings = await pingDuring(hosts, unbind)
  await pings.assertNoLoss(t)
  t.is(await closingNotification(shared, 'hs-r1', '10.0.1.1'), 'Cease/Administrative Shutdown')
  t.false(await isUsedByPeer(one))
  t.is(await learned(), second)
  await assertEchoes(t, sockets)
})

test.serial('a gateway whose agent was stopped can lose power without a lost packet', async (t) => {
  const sockets = await connect(t)
  const link = (state: string) => shared.sh(`ip -n ${hostName(0)} link set ${one.port} ${state}`)
  const pings = await pingDuring(hosts, async () => {
    await hosts.stage(0).stopAgent('TERM')
    t.false(await isUsedByPeer(one))
    await link('down')
  })
  await link('up')
  await hosts.stage(0).startAgent()
  await pings.assertNoLoss(t)
  await waitForGateways(hosts, 'up')
  await assertEchoes(t, sockets)
})

if (isLong)
  test.serial(
    "when a gateway's agent and daemons die, its routes are withdrawn and connections survive",
    async (t) => {
      const sockets = await connect(t)
      const gateway = hosts.stage(1)
      await gateway.stopAgent('KILL')
      // The agent is dead, so the daemons are not restarted.
      await signalFrr(hosts, two, 'KILL')
      await eventually(t, () => isUsedByPeer(two), false, 90_000)
      await eventually(t, learned, first, 60_000)
      await assertEchoes(t, sockets)
      await gateway.startAgent()
      await eventually(t, learned, both, 60_000)
      await eventually(t, () => isUsedByPeer(two), true, 90_000)
    },
  )

if (isLong)
  test.serial(
    'when only the agent dies, peers see no change and the next agent adopts the daemons',
    async (t) => {
      const sockets = await connect(t)
      const before = await droppedSessions(shared, 'hs-r2')
      await hosts.stage(1).stopAgent('KILL')
      await assertEchoes(t, sockets).finally(() => hosts.stage(1).startAgent())
      await eventually(t, learned, both)
      await assertEchoes(t, sockets)
      t.is(await droppedSessions(shared, 'hs-r2'), before)
    },
  )

if (isLong)
  test.serial(
    'a gateway that loses the store and all tunnels stops attracting traffic',
    async (t) => {
      const sockets = await connect(t)
      await shared.sh(`ip -n hs-net link set ${hostName(1)} down`)
      await eventually(t, learned, first, 90_000)
      await eventually(t, () => isUsedByPeer(two), false, 90_000)
      t.regex(await statusOf(hosts.stage(1)), /BGP networks are withdrawn/)
      await assertEchoes(t, sockets)
      await shared.sh(`ip -n hs-net link set ${hostName(1)} up`)
      await connect(t)
    },
  )

if (isLong)
  test.serial('no packet is lost when a stalled etcd lets all leases expire', async (t) => {
    const sockets = await connect(t)
    const creations = (): readonly number[] => {
      const listed = hosts.etcd.ctl('get', '--prefix', '/midonet/v1/hostAlive/', '-w', 'json')
      const { kvs = [] } = JSON.parse(listed)
      return kvs.map((entry: { create_revision: number }) => entry.create_revision)
    }
    const latest = Math.max(...creations())
    const signalGateways = (signal: string) => {
      const files = gateways.map(({ host }) => `${hosts.stage(host).dir}/run/agent.pid`)
      return shared.sh(`for file in ${files.join(' ')}; do kill -${signal} $(cat $file); done`)
    }
    const pings = await pingDuring(hosts, async () => {
      hosts.etcd.signal(0, 'SIGSTOP')
      // A lease lives for 10 s.
      await sleep(12_000)
      // Idle gateways could otherwise restore their routes between two pings.
      await signalGateways('STOP')
      hosts.etcd.signal(0, 'SIGCONT')
      await eventually(t, learned, '').finally(() => signalGateways('CONT'))
      await eventually(t, () => creations().filter((revision) => revision > latest).length, 3)
      await eventually(t, learned, both)
    })
    await pings.assertNoLoss(t)
    await assertEchoes(t, sockets)
  })
