/** Runs in a guest (test/vm): a Docker Engine and our agent on the kernel module's datapath. */

import test, { type ExecutionContext } from 'ava'
import { captureDuring } from '../lab/docker/capture.ts'
import { Engine, outsideAddress } from '../lab/engine.ts'
import { Pings } from '../lab/traffic/pings.ts'

let engine: Engine

test.before(async () => {
  engine = await Engine.start([], { MIDONET_DATAPATH: 'auto' })
  for (const [name, subnet] of [
    ['red', '10.1.0.0/24'],
    ['blue', '10.2.0.0/24'],
  ] as const) {
    const create = ['network', 'create', '-d', 'midonet', '--subnet', subnet]
    await engine.mustDocker(...create, '-o', 'org.midonet.router=shared', name)
  }
  await engine.sleeper('red1', 'red')
  await engine.sleeper('red2', 'red')
  await engine.sleeper('blue1', 'blue')
})

test.after.always('shut down the host', async () => {
  await engine?.close()
})

test.afterEach.always('print the agent log', (t) => {
  if (!t.passed) t.log(engine?.log())
})

test.serial('Docker’s containers are ports of the kernel module', async (t) => {
  const { stdout } = await engine.midonet('status', '--verbose')
  t.regex(stdout, /^datapath ovs: the kernel has the Open vSwitch module$/m)
  const ports = (await engine.midonet('dpctl', 'dump-ports')).stdout
  t.true((ports.match(/: mn/g) ?? []).length >= 3, ports)
})

test.serial(
  'containers reach each other by name, across the router, and the outside',
  async (t) => {
    t.true(await engine.reaches('red1', 'red2'))
    t.true(await engine.reaches('red1', await engine.address('blue1', 'blue')))
    t.true(await engine.reaches('blue1', await engine.address('red2', 'red')))
    t.true(await engine.reaches('red1', outsideAddress))
  },
)

test.serial('a capture has both directions', async (t) => {
  const peer = await engine.address('red2', 'red')
  const { packets } = await captureDuring(engine, { words: 'red1 -c 20', filter: 'icmp' }, () =>
    engine.exec('red1', 'ping', '-c', '10', '-i', '0.2', peer),
  )
  t.regex(packets, new RegExp(`> ${peer}: ICMP echo request`))
  t.regex(packets, new RegExp(`${peer} > .*: ICMP echo reply`))
})

test.serial(
  'no packet is lost when the agent is killed, and the next agent adopts its flows',
  async (t) => {
    const [red2, blue1] = [
      await engine.address('red2', 'red'),
      await engine.address('blue1', 'blue'),
    ]
    await longNeighbours()
    const pings = [
      await startPing(t, 'red1', red2),
      await startPing(t, 'red1', blue1),
      await startPing(t, 'red2', outsideAddress),
    ]
    const replies = (count: number) => Promise.all(pings.map((ping) => ping.waitForReplies(count)))
    // Eight seconds of traffic: neighbour probes that were already scheduled are over by then.
    await replies(40)
    await engine.stopAgent('KILL')
    await replies(10)
    await engine.startAgent()
    await replies(10)
    for (const ping of pings) await ping.assertNoLoss(t)
    t.true(await engine.reaches('blue1', red2))
    t.true(await engine.reaches('red2', outsideAddress))
  },
)

/** Without an agent the module cannot reply to ARP, so neighbor entries must not expire during the test. */
async function longNeighbours(): Promise<void> {
  const script = `for file in /proc/sys/net/ipv4/neigh/*; do
  echo 600000 > $file/base_reachable_time_ms; echo 600 > $file/delay_first_probe_time
done`
  await engine.run('sh', '-c', script)
  for (const container of ['red1', 'red2', 'blue1'])
    await engine.run('nsenter', '-t', await pidOf(container), '-n', 'sh', '-c', script)
}

function pidOf(container: string): Promise<string> {
  return engine.mustDocker('inspect', '-f', '{{.State.Pid}}', container)
}

/** Five packets a second until the test ends. */
async function startPing(t: ExecutionContext, from: string, address: string): Promise<Pings> {
  const ping = `busybox ping -i 0.2 -c 5000 -W 5 ${address}`
  const script = `${ping} & read -r _; kill $!`
  const inside = ['-t', await pidOf(from), '-n', '--', 'sh', '-c', script]
  const child = engine.spawn('nsenter', ...inside)
  t.teardown(() => child.stdin?.end())
  return new Pings(child)
}
